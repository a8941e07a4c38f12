//! Rate-limited reports of refused clients, refused packets and dropped messages, for the node's log.

use std::collections::VecDeque;
use std::fmt::Display;
use std::time::{Duration, Instant};

use phalanx_base::sorted::SortedMap;
use phalanx_topics::Now;

use super::Clients;
use crate::codec::Reason;

/// The period in which a client is reported at most once for each reason.
const PERIOD: Duration = Duration::from_secs(60);

/// The number of clients that are named per reason and period. Further occurrences are only counted.
const NAMED_MAX: usize = 10;

/// The maximum number of reports that wait for [`Clients::poll_refusal`].
const REPORTS_MAX: usize = 1_024;

pub(super) const QUEUE_FULL: &str = "dropped the oldest messages because the client's queue is full; raise \
                                     mqtt-queue-messages-max or mqtt-queue-bytes-max";
pub(super) const OVERSIZED: &str = "dropped a message that exceeds the client's Maximum Packet Size";
pub(super) const EXPIRED: &str = "dropped a message that expired before it could be sent";
pub(super) const PUBLISH_DENIED: &str =
    "refused a message that the access rules do not allow; see `phalanx topic rules`";
pub(super) const PUBLISH_REFUSED: &str = "refused a message that the cluster cannot accept";
pub(super) const MALFORMED: &str = "closed a connection because of an invalid packet";

/// A report of a refusal or of a dropped message.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    /// The first occurrence for a client in a minute.
    First {
        /// A description of the refusal and its cause.
        reason: &'static str,
        /// The client ID, or the IP address of a client that has not sent one.
        client: String,
        /// The topic, filter, address or error concerned. May be empty.
        detail: String,
    },
    /// The occurrences in the past minute that were not reported individually.
    Repeated {
        /// A description of the refusal and its cause.
        reason: &'static str,
        /// The number of occurrences.
        count: u64,
    },
}

#[derive(Debug)]
struct Period {
    until: Instant,
    named: Vec<String>,
    repeated: u64,
}

#[derive(Debug, Default)]
pub(super) struct Refusals {
    periods: SortedMap<&'static str, Period>,
    /// The earliest end of a period that has unreported occurrences.
    due: Option<Instant>,
    reports: VecDeque<Refusal>,
    /// The number of messages that share groups are known to have dropped.
    group_overflows: u64,
}

impl Refusals {
    /// Records an occurrence. `detail` is formatted only if the occurrence is reported.
    pub(super) fn record(&mut self, now: Now, reason: &'static str, client: &str, detail: &dyn Display) {
        if self.periods.get(reason).is_some_and(|period| period.until <= now.at) {
            self.handle_timeout(now);
        }
        let begin = || Period { until: now.at + PERIOD, named: Vec::new(), repeated: 0 };
        let period = self.periods.entry(reason).or_insert_with(begin);
        let has_capacity = period.named.len() < NAMED_MAX && self.reports.len() < REPORTS_MAX;
        if has_capacity && period.named.iter().all(|named| named != client) {
            period.named.push(client.to_owned());
            let (client, detail) = (client.to_owned(), detail.to_string());
            self.reports.push_back(Refusal::First { reason, client, detail });
        } else {
            period.repeated += 1;
            self.due = Some(self.due.map_or(period.until, |due| due.min(period.until)));
        }
    }

    /// Records the messages that share groups have dropped, given their total.
    pub(super) fn record_group_overflows(&mut self, now: Now, total: u64) {
        for _ in std::mem::replace(&mut self.group_overflows, total)..total {
            self.record(now, "dropped a message because the queue of a shared subscription is full", "", &"");
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.due
    }

    /// Ends the periods that are over, and reports their counts.
    pub(super) fn handle_timeout(&mut self, now: Now) {
        self.periods.retain(|reason, period| {
            if period.until <= now.at && period.repeated > 0 && self.reports.len() < REPORTS_MAX {
                self.reports.push_back(Refusal::Repeated { reason, count: period.repeated });
            }
            period.until > now.at
        });
        self.due = self.periods.values().filter(|period| period.repeated > 0).map(|it| it.until).min();
    }
}

impl Clients {
    /// Adds a refusal by the listener to the reports, under the same rate limit.
    pub fn record_refusal(&mut self, now: Now, reason: &'static str, client: &str, detail: &str) {
        self.refusals.record(now, reason, client, &detail);
    }

    /// Returns the next report to log.
    pub fn poll_refusal(&mut self) -> Option<Refusal> {
        self.refusals.reports.pop_front()
    }
}

/// Describes why the server closes a connection. Returns `None` for a reason that is routine, or that
/// the caller reports.
pub(super) fn of_disconnect(reason: Reason) -> Option<&'static str> {
    Some(match reason {
        Reason::SESSION_TAKEN_OVER
        | Reason::SERVER_SHUTTING_DOWN
        | Reason::ADMINISTRATIVE_ACTION
        | Reason::UNSPECIFIED => return None,
        Reason::KEEP_ALIVE_TIMEOUT => "disconnected a client that sent nothing for 1.5 times its Keep Alive",
        Reason::RECEIVE_MAXIMUM_EXCEEDED => {
            "disconnected a client with too many messages in flight; raise mqtt-in-flight-max"
        }
        Reason::QUOTA_EXCEEDED => "disconnected a client that sends faster than it or the cluster reads",
        Reason::SERVER_BUSY => "disconnected a client because the cluster did not confirm its packet in time",
        Reason::NOT_AUTHORIZED => "disconnected a client that has been revoked",
        Reason::PROTOCOL_ERROR | Reason::TOPIC_ALIAS_NOT_VALID => {
            "disconnected a client that violated the MQTT protocol"
        }
        _ => "disconnected a client",
    })
}
