//! Log maintenance: taking over orphaned records, rewriting restored ones, correcting timestamps, and
//! compaction.

use std::cmp::Ordering;
use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, planted};

use super::Metadata;
use crate::Key;
use crate::clock::WRITE_AHEAD_MS_MAX;
use crate::config::Rule;
use crate::origins::Retention;
use crate::peer_clocks::ClockStatus;
use crate::random::pick;
use crate::record::{Content, Order, Record, Stamp};
use crate::recovery::{Decision, REMOVAL_KEPT_MS};

/// The interval between checks of the metadata logs of nodes that have restarted or were removed.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// The interval at which the local log is compacted. Compaction scans the whole log and is not urgent.
pub(super) const COMPACT_INTERVAL: Duration = Duration::from_secs(60);
/// After a log's writer has restarted or been removed, this node waits this long before it copies the log's
/// records into its own log. The delay lets the writer's last records spread from the peers that received
/// them.
const TAKE_OVER_AFTER: Duration = Duration::from_secs(5);
/// How long a record in this node's log must have been superseded by a record in another log before a vacant
/// placeholder replaces it. By then the winning record has reached every node, so no node is left with
/// neither record.
const VACATE_AFTER: Duration = Duration::from_secs(600);

impl Metadata {
    /// Copies the records from the logs of restarted or removed nodes into this node's own log. Also drops
    /// the logs whose retention has expired.
    pub(super) fn sweep(&mut self) {
        for origin in self.replica.logs().keys().cloned().collect::<Vec<_>>() {
            match self.origins.retention(self.now, &origin) {
                Retention::Present => {}
                Retention::Orphan { since, .. } if self.now < since + TAKE_OVER_AFTER => {}
                Retention::Orphan { .. } => self.take_over(&origin, false),
                Retention::Gone | Retention::Unknown => {
                    self.take_over(&origin, true);
                    self.replica.drop_log(&origin);
                }
            }
        }
        self.origins.forget(self.now);
        self.peers.retain_refused(|origin| self.origins.retention(self.now, origin) == Retention::Present);
    }

    /// Copies records from the orphaned log of `origin` into the local log, with their original timestamps. A
    /// last-writer-wins record is copied only if it is the winner for its key and no current node's log has
    /// it.
    ///
    /// Normally this node copies only the keys that are assigned to it. With `is_expiring`, it copies all
    /// keys, because other nodes may never have received the orphaned log.
    fn take_over(&mut self, origin: &Boot, is_expiring: bool) {
        let Some(log) = self.replica.logs().get(origin) else { return };
        let mut taken = Vec::new();
        for (key, record) in log.records() {
            if self.is_worth_keeping(key, record)
                && self.is_winner(origin, key, record)
                && !self.is_kept_by_others(origin, key, record)
                && (is_expiring || self.is_assigned_here(key))
            {
                taken.push((key.clone(), record.clone()));
            }
        }
        self.append_all(taken);
    }

    fn is_worth_keeping(&self, key: &Key, record: &Record) -> bool {
        let alone = self.replica.holders(key).len() <= 1;
        self.replica.rule(key.table()) == Some(Rule::LastWriter)
            && !record.is_vacant()
            && !(record.is_dead() && self.is_expired(record) && alone)
    }

    fn is_winner(&self, origin: &Boot, key: &Key, record: &Record) -> bool {
        let winner = self.replica.winner(key);
        winner.and_then(|winner| self.replica.compare(key, (origin, record), winner)) == Some(Ordering::Equal)
    }

    fn is_kept_by_others(&self, origin: &Boot, key: &Key, record: &Record) -> bool {
        self.replica.holders(key).iter().any(|holder| {
            let other = self.replica.logs().get(holder).and_then(|log| log.record(key));
            let order = other.and_then(|other| self.replica.compare(key, (holder, other), (origin, record)));
            order.is_some_and(Ordering::is_ge)
                && self.origins.retention(self.now, holder) == Retention::Present
        })
    }

    fn is_assigned_here(&self, key: &Key) -> bool {
        pick(key, self.origins.live()) == Some(&self.boot.node)
    }

    /// Decides the fate of the records that were loaded from disk after a restart: they are discarded or
    /// written to this node's log again. Does nothing until the peers have reported or the wait for them has
    /// timed out.
    pub(super) fn advance_recovery(&mut self) {
        let has_synced_all = self.recovery.is_listening() && self.has_synced_all();
        let alone = self.origins.is_alone();
        if self.recovery.is_fresh(self.now) && self.is_synced_with_majority() {
            self.recovery.hurry(self.now);
        }
        match self.recovery.decide(self.now, self.unix_ms, alone, has_synced_all) {
            Decision::Wait => {}
            Decision::Discard => self.replica.set_restored(SortedMap::new()),
            Decision::Rewrite { all } => self.rewrite_restored(all),
        }
        if std::mem::replace(&mut self.had_unconfirmed, self.replica.has_unconfirmed())
            && !self.had_unconfirmed
        {
            // Peers are waiting for this before they consider themselves in sync.
            self.is_announce_due = true;
            self.flush_soon();
        }
        self.update_sync_status();
    }

    /// Appends to this node's log the records that were loaded from disk and are missing from every log.
    /// Unless `all` is set, it appends only the keys that are assigned to this node, and the keys for which
    /// some log has an older record.
    fn rewrite_restored(&mut self, all: bool) {
        // Hold back timestamps far in the future while the time is unconfirmed. Peers would reject this
        // node's log, and an operator may yet set the clock.
        let is_certain = self.origins.is_alone() || self.is_time_confirmed();
        let is_in_future = |record: &Record| !is_certain && self.is_ahead(record.timestamp.unix_ms);
        let (mut written, mut waiting) = (Vec::new(), SortedMap::new());
        for (key, record) in self.replica.restored() {
            if !self.replica.is_unconfirmed(key) || !self.is_worth_keeping(key, record) {
                continue;
            }
            let is_mine = all || self.is_assigned_here(key) || !self.replica.holders(key).is_empty();
            if is_mine && !is_in_future(record) {
                written.push((key.clone(), record.clone()));
            } else {
                waiting.insert(key.clone(), record.clone());
            }
        }
        if waiting.is_empty() {
            self.recovery.finish();
        }
        // Append before dropping the restored copies, so that readers never see a record disappear.
        self.append_all(written);
        if waiting.len() < self.replica.restored().len() {
            self.replica.set_restored(waiting);
        }
    }

    fn append_all(&mut self, records: Vec<(Key, Record)>) {
        for (key, record) in records {
            if !self.replica.has_capacity(&key, &record) {
                self.records_dropped += 1;
                continue;
            }
            self.clock.observe(self.timestamp_ms, &record.timestamp);
            self.append(&key, record);
        }
    }

    /// Appends a record to the local log, and schedules a push.
    pub(super) fn append(&mut self, key: &Key, record: Record) {
        if self.replica.rule(key.table()) == Some(Rule::LastWriter) {
            self.latest_unix_ms = self.latest_unix_ms.max(record.timestamp.unix_ms);
        }
        self.replica.append(key, record);
        self.flush_soon();
    }

    /// Returns whether a timestamp is so far in the future that peers may reject it.
    fn is_ahead(&self, unix_ms: u64) -> bool {
        unix_ms > self.timestamp_ms.saturating_add(WRITE_AHEAD_MS_MAX)
    }

    /// Returns whether other clocks have confirmed the time that this node uses.
    #[doc(hidden)]
    #[must_use]
    pub fn is_time_confirmed(&self) -> bool {
        self.clocks.status(self.now, self.wall_unix_ms) != ClockStatus::Unknown
    }

    /// Corrects the timestamps of records that were written while this node's clock was far ahead. Otherwise,
    /// until real time reached those timestamps, peers would reject this node's log and no node could
    /// overwrite the records.
    pub(super) fn correct_timestamps(&mut self) {
        if self.has_followed_peer && self.is_time_confirmed() {
            self.has_followed_peer = false;
            self.adopt_future_logs();
        }
        if !self.is_ahead(self.latest_unix_ms) || !self.is_time_confirmed() || planted!("own-clock-only") {
            return;
        }
        // For records from before a restart, the skew is at least the distance of the latest timestamp from
        // now.
        let set_back_ms = self.origin_ms_max.abs_diff(self.origin_ms).max(self.latest_unix_ms - self.unix_ms);
        let is_last_writer = |key: &Key| self.replica.rule(key.table()) == Some(Rule::LastWriter);
        let records = self.replica.own_log().records();
        let future =
            records.filter(|(key, record)| is_last_writer(key) && self.is_ahead(record.timestamp.unix_ms));
        let future: Vec<(Key, Record)> = future.map(|(key, record)| (key.clone(), record.clone())).collect();
        for (key, mut record) in future {
            record.timestamp.unix_ms = record.timestamp.unix_ms.saturating_sub(set_back_ms).min(self.unix_ms);
            self.replica.append(&key, record);
        }
        self.flush_soon();
        self.clock.rewind(self.unix_ms);
        self.origin_ms_max = self.origin_ms;
        self.latest_unix_ms = self.unix_ms.saturating_add(WRITE_AHEAD_MS_MAX);
    }

    /// Replaces the logs that this node has accepted by a peer's wrong clock with copies of their winning records.
    /// Otherwise their older records would beat this node's corrected ones. A peer that still runs corrects its
    /// log itself.
    fn adopt_future_logs(&mut self) {
        let is_future = |(key, record): (&Key, &Record)| {
            self.replica.rule(key.table()) == Some(Rule::LastWriter)
                && self.is_ahead(record.timestamp.unix_ms)
        };
        let others = self.replica.logs().iter().filter(|(origin, _)| **origin != self.boot);
        let future = others.filter(|(_, log)| log.records().any(is_future));
        for origin in future.map(|(origin, _)| origin.clone()).collect::<Vec<_>>() {
            let is_running = self.origins.live().contains(&origin.node)
                && self.origins.retention(self.now, &origin) == Retention::Present;
            if is_running {
                self.has_followed_peer = true;
            } else {
                self.take_over(&origin, true);
                self.replica.drop_log(&origin);
            }
        }
        // The hybrid clock needs a correction even if this node has written nothing.
        self.latest_unix_ms = self.latest_unix_ms.max(self.clock.last().0);
    }

    /// Compacts the local log.
    pub(super) fn compact(&mut self) {
        self.vacate();
        // With a wrong clock, any tombstone could seem to have expired.
        if self.clock_ahead_ms().is_none() {
            self.discard_tombstones();
        }
    }

    /// Withdraws the records in this node's log that another node's log has overridden for a long time. Each
    /// is replaced with a vacant record, a placeholder that never wins a conflict.
    fn vacate(&mut self) {
        let mut losing = SortedMap::new();
        for (key, record) in self.replica.own_log().records() {
            let lost = self.replica.winner(key).is_some_and(|(origin, _)| {
                *origin != self.boot && self.origins.retention(self.now, origin) == Retention::Present
            });
            if lost && !record.is_vacant() && self.replica.rule(key.table()) != Some(Rule::Single) {
                let since = self.losing.get(key).copied().unwrap_or(self.now);
                losing.insert(key.clone(), since);
            }
        }
        let now = self.now;
        let old: Vec<Key> =
            losing.extract_if(|_, since| now >= *since + VACATE_AFTER).map(|(key, _)| key).collect();
        self.losing = losing;
        for key in old {
            let timestamp = Stamp { unix_ms: self.unix_ms, counter: 0, writer: self.boot.node.clone() };
            let content = Content::Vacant;
            self.replica.append(&key, Record { timestamp, order: Order::default(), content });
            self.flush_soon();
        }
    }

    /// Discards expired tombstones by raising the watermark of this node's log past them. A tombstone is
    /// still needed if it hides a record in another node's log, so such a tombstone is written again above
    /// the watermark.
    fn discard_tombstones(&mut self) {
        let (mut watermark, mut needed) = (0, Vec::new());
        for (version, key, record) in self.replica.own_log().dead() {
            if !self.is_expired(record) {
                break;
            }
            let hides = self.replica.holders(key).iter().any(|holder| *holder != self.boot);
            if hides && !record.is_vacant() {
                needed.push((version, key.clone(), record.clone()));
            } else {
                watermark = version;
            }
        }
        if watermark == 0 {
            return;
        }
        for (version, key, record) in needed {
            if version < watermark {
                self.replica.append(&key, record);
            }
        }
        self.replica.with_own(|log| log.raise_watermark(watermark));
        self.flush_soon();
    }

    fn is_expired(&self, record: &Record) -> bool {
        record.timestamp.unix_ms.saturating_add(REMOVAL_KEPT_MS) <= self.unix_ms
    }
}
