//! Local writes and removals.

use std::cmp::Ordering;
use std::time::Instant;

use bytes::Bytes;

use super::Metadata;
use crate::Key;
use crate::config::Rule;
use crate::error::WriteError;
use crate::record::{Content, Order, Record, Stamp};
use crate::wire::VALUE_BYTES_MAX;

impl Metadata {
    /// Writes a value to a [`Rule::Single`] or [`Rule::LastWriter`] table, and returns its timestamp. Local
    /// readers see it at once, and it is pushed to peers within [`BATCH`](crate::BATCH).
    ///
    /// # Errors
    /// Returns [`WriteError`], and changes nothing, if the write is not allowed or does not fit.
    pub fn set(&mut self, now: Instant, unix_ms: u64, key: &Key, value: Bytes) -> Result<Stamp, WriteError> {
        self.tick(now, unix_ms);
        self.write(key, None, Content::Value(value))
    }

    /// Writes a value with an order to a [`Rule::Greatest`] table, and returns its timestamp.
    ///
    /// # Errors
    /// Returns [`WriteError::Outranked`] if a record with a greater order is known, or another [`WriteError`]
    /// if the write is not allowed or does not fit. Nothing is changed.
    pub fn set_ordered(
        &mut self,
        now: Instant,
        unix_ms: u64,
        key: &Key,
        order: Order,
        value: Bytes,
    ) -> Result<Stamp, WriteError> {
        self.tick(now, unix_ms);
        self.write(key, Some(order), Content::Value(value))
    }

    /// Removes a key by writing a tombstone: any key of a [`Rule::LastWriter`] table, or one of this node's
    /// keys in a [`Rule::Single`] table. Returns the tombstone's timestamp, or `None` if the key had no
    /// value. Shortly after a start, a last-writer-wins tombstone is always written, because peers may hold
    /// restored records that are not visible here yet.
    ///
    /// # Errors
    /// Returns [`WriteError`], and changes nothing, if the removal is not allowed or does not fit.
    pub fn remove(&mut self, now: Instant, unix_ms: u64, key: &Key) -> Result<Option<Stamp>, WriteError> {
        self.tick(now, unix_ms);
        self.write_tombstone(key, None)
    }

    /// Removes a key from a [`Rule::Greatest`] table, unless its record has a greater order. Returns the
    /// tombstone's timestamp, or `None` if the key had no value.
    ///
    /// # Errors
    /// Returns [`WriteError`], and changes nothing, if the removal is outranked, is not allowed or does not
    /// fit.
    pub fn remove_ordered(
        &mut self,
        now: Instant,
        unix_ms: u64,
        key: &Key,
        order: Order,
    ) -> Result<Option<Stamp>, WriteError> {
        self.tick(now, unix_ms);
        self.write_tombstone(key, Some(order))
    }

    fn write_tombstone(&mut self, key: &Key, order: Option<Order>) -> Result<Option<Stamp>, WriteError> {
        let rule = self.check_write(key, order, &Content::Removed)?;
        let may_be_restored = rule == Rule::LastWriter && self.recovery.is_fresh(self.now);
        if self.replica.entry(key).is_none() && !may_be_restored {
            return Ok(None);
        }
        self.write(key, order, Content::Removed).map(Some)
    }

    fn write(&mut self, key: &Key, order: Option<Order>, content: Content) -> Result<Stamp, WriteError> {
        let rule = self.check_write(key, order, &content)?;
        if let Some((_, winner)) = self.replica.winner(key) {
            self.clock.observe(self.unix_ms, &winner.timestamp);
        }
        let timestamp = self.clock.tick(self.unix_ms);
        let record = Record { timestamp: timestamp.clone(), order: order.unwrap_or_default(), content };
        let beaten = self.replica.winner(key).is_some_and(|(origin, winner)| {
            record.compare(&self.boot, winner, origin, rule) == Ordering::Less
        });
        match rule {
            Rule::LastWriter if beaten => return Err(WriteError::ClockBehind),
            Rule::Greatest if beaten => return Err(WriteError::Outranked { key: key.clone() }),
            _ if !self.replica.has_capacity(key, &record) => return Err(WriteError::Full),
            _ => {}
        }
        self.append(key, record);
        Ok(timestamp)
    }

    fn check_write(&self, key: &Key, order: Option<Order>, content: &Content) -> Result<Rule, WriteError> {
        let table = key.table();
        let rule =
            self.replica.rule(table).ok_or_else(|| WriteError::UnknownTable { table: table.clone() })?;
        let needs_order = rule == Rule::Greatest;
        if needs_order != order.is_some() {
            return Err(WriteError::WrongRule { table: table.clone(), needs_order });
        }
        if rule == Rule::Single && !key.belongs_to(&self.boot.node) {
            return Err(WriteError::NotOwnKey { key: key.clone() });
        }
        match content {
            Content::Value(value) if value.len() > VALUE_BYTES_MAX => {
                Err(WriteError::ValueTooLarge { bytes: value.len() })
            }
            _ => Ok(rule),
        }
    }
}
