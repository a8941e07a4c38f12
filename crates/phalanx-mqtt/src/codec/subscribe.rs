//! Decoding of SUBSCRIBE and UNSUBSCRIBE packets.

use phalanx_topics::Filter;

use super::connect::qos;
use super::malformed::{Fault, Parsed, forbidden, malformed};
use super::properties::{self, once, pair};
use super::reader::Reader;
use super::{Reason, RetainHandling, Subscribe, Unsubscribe, Version, Wanted};

/// The maximum number of topic filters in one packet. It is limited because a filter costs far more to
/// process than its size suggests.
pub const FILTERS_MAX: usize = 1_000;

pub(super) fn read(version: Version, reader: &mut Reader<'_>) -> Parsed<Subscribe> {
    let id = reader.packet_id()?;
    let mut subscription_id = None;
    if version == Version::V5 {
        properties::read(reader, |id, reader| match id {
            0x0B => once(&mut subscription_id, reader.variable()?),
            0x26 => pair(reader).map(|_| true),
            _ => Ok(false),
        })?;
    }
    if subscription_id == Some(0) {
        return forbidden("the Subscription Identifier is 0");
    }
    let mut filters = Vec::new();
    while !reader.is_empty() {
        add(&mut filters, read_subscription(version, reader)?)?;
    }
    if filters.is_empty() {
        return forbidden("a SUBSCRIBE has no topic filter");
    }
    Ok(Subscribe { id, subscription_id, filters })
}

fn read_subscription(version: Version, reader: &mut Reader<'_>) -> Parsed<Wanted> {
    let (text, options) = (reader.text()?, reader.u8()?);
    let reserved = if version == Version::V5 { 0xC0 } else { 0xFC };
    let Some(qos) = qos(options).filter(|_| options & reserved == 0) else {
        return malformed("the subscription options have reserved bits set or request QoS 3");
    };
    let retain_handling = match options >> 4 {
        0 => RetainHandling::Always,
        1 => RetainHandling::WhenNew,
        2 => RetainHandling::Never,
        _ => return forbidden("the Retain Handling option is 3"),
    };
    let (filter, no_local) = (filter(text), options & 0x04 != 0);
    if no_local && is_shared(text) {
        return forbidden("No Local must not be set on a shared subscription");
    }
    Ok(Wanted { filter, qos, no_local, retain_as_published: options & 0x08 != 0, retain_handling })
}

fn add<T>(filters: &mut Vec<T>, filter: T) -> Parsed<()> {
    if filters.len() == FILTERS_MAX {
        return Err(Fault {
            reason: Reason::QUOTA_EXCEEDED,
            what: "the packet has more than 1,000 topic filters",
        });
    }
    filters.push(filter);
    Ok(())
}

fn filter(text: &str) -> Result<Filter, Reason> {
    let filter = Filter::new(text).map_err(|_| Reason::FILTER_NOT_VALID)?;
    if is_shared(text) && filter.shared().is_none() { Err(Reason::FILTER_NOT_VALID) } else { Ok(filter) }
}

fn is_shared(text: &str) -> bool {
    text == "$share" || text.starts_with("$share/")
}

pub(super) fn read_unsubscribe(version: Version, reader: &mut Reader<'_>) -> Parsed<Unsubscribe> {
    let id = reader.packet_id()?;
    if version == Version::V5 {
        properties::read(reader, |id, reader| Ok(id == 0x26 && pair(reader).map(|_| true)?))?;
    }
    let mut filters = Vec::new();
    while !reader.is_empty() {
        add(&mut filters, filter(reader.text()?))?;
    }
    if filters.is_empty() {
        forbidden("an UNSUBSCRIBE has no topic filter")
    } else {
        Ok(Unsubscribe { id, filters })
    }
}
