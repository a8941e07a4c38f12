//! A log replica converges to the origin's log when it applies deltas in any order and from any replica.

use proptest::prelude::*;

use super::*;
use crate::Table;
use crate::record::{Content, Order, Stamp};
use phalanx_base::{Generation, NodeId};

fn origin() -> Boot {
    Boot { node: NodeId::new("a").unwrap(), generation: Generation::from_u64(1) }
}

fn key(n: u8) -> Key {
    Key::new(Table::new("t").unwrap(), &format!("k{n}")).unwrap()
}

fn record(value: Option<u8>) -> Record {
    let content = value.map_or(Content::Removed, |value| Content::Value(vec![value].into()));
    let timestamp = Stamp { unix_ms: 0, counter: 0, writer: origin().node };
    Record { timestamp, order: Order::default(), content }
}

#[derive(Debug, Clone)]
enum Step {
    Write(u8, Option<u8>),
    /// Raises the log's watermark, the version up to which tombstones are discarded, to an arbitrary version.
    Raise(prop::sample::Index),
    /// One replica builds a small delta of the log for another replica. The delta is applied immediately,
    /// later or never.
    Send {
        from: usize,
        to: usize,
        budget: usize,
        delay: u8,
    },
    /// Delivers a delayed delta.
    Deliver(prop::sample::Index),
}

const REPLICAS: usize = 3;

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0..6_u8, any::<Option<u8>>()).prop_map(|(key, value)| Step::Write(key, value)),
        1 => any::<prop::sample::Index>().prop_map(Step::Raise),
        6 => (0..=REPLICAS, 0..=REPLICAS, 0..4_usize, 0..3_u8)
            .prop_map(|(from, to, budget, delay)| Step::Send { from, to, budget, delay }),
        2 => any::<prop::sample::Index>().prop_map(Step::Deliver),
    ]
}

/// The state of the test: several replicas of one log, and the deltas whose delivery is delayed. The last
/// replica belongs to the node that writes the log.
struct World {
    logs: Vec<Log>,
    delayed: Vec<(usize, Delta)>,
}

fn budget(records: usize) -> usize {
    Delta::bytes_empty() + (records + 1) * WireRecord::bytes_max(&key(0), &record(Some(0)))
}

impl World {
    fn delta(&self, from: usize, to: usize, records: usize) -> Option<Delta> {
        let (sender, receiver) = (&self.logs[from], &self.logs[to]);
        if sender.is_resyncing() {
            return None;
        }
        let start = if sender.watermark() > receiver.base() { 0 } else { receiver.known() };
        sender.delta(&origin(), start, sender.known(), &mut budget(records))
    }

    fn apply(&mut self, to: usize, delta: &Delta) {
        if to < REPLICAS {
            let _ = self.logs[to].apply(delta, usize::MAX, &Limits::default());
        }
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Write(n, value) => self.logs[REPLICAS].append(key(*n), record(*value)),
            Step::Raise(index) => {
                let own = &mut self.logs[REPLICAS];
                let watermark = index.index(own.known() as usize + 1) as u64;
                if watermark > own.watermark() {
                    own.raise_watermark(watermark);
                }
            }
            Step::Send { from, to, budget, delay } => {
                if let Some(delta) = self.delta(*from, *to, *budget) {
                    match delay {
                        0 => self.apply(*to, &delta),
                        1 => self.delayed.push((*to, delta)),
                        _ => {}
                    }
                }
            }
            Step::Deliver(index) => {
                if !self.delayed.is_empty() {
                    let (to, delta) = self.delayed[index.index(self.delayed.len())].clone();
                    self.apply(to, &delta);
                }
            }
        }
    }
}

fn check(log: &Log) {
    let bytes: usize = log.records().map(|(key, record)| record.bytes(key)).sum();
    assert_eq!((log.bytes, log.by_version.len()), (bytes, log.records.len()));
    for (version, key) in &log.by_version {
        assert_eq!(log.records[key].0, *version);
        assert_eq!(log.records[key].1.is_dead(), log.dead.contains(version));
    }
    assert!(log.is_resyncing() || log.stale.is_empty());
    assert!(log.is_resyncing() || log.dead.iter().all(|version| *version > log.watermark));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn replicas_converge_to_the_origin(steps in prop::collection::vec(step(), 0..120)) {
        let mut world = World { logs: std::iter::repeat_with(Log::default).take(REPLICAS + 1).collect(), delayed: vec![] };
        // A complete replica shows the records that the origin had at that version.
        let mut seen: SortedMap<u64, Vec<(Key, Record)>> = SortedMap::new();
        let living = |log: &Log| -> Vec<(Key, Record)> {
            let living = log.records().filter(|(_, record)| !record.is_dead());
            living.map(|(key, record)| (key.clone(), record.clone())).collect()
        };
        for step in &steps {
            world.step(step);
            let own = &world.logs[REPLICAS];
            seen.insert(own.known(), living(own));
            world.logs.iter().for_each(check);
        }
        for to in 0..REPLICAS {
            for _ in 0..200 {
                let Some(delta) = world.delta(REPLICAS, to, 0) else { break };
                world.apply(to, &delta);
                check(&world.logs[to]);
            }
            let (replica, own) = (&world.logs[to], &world.logs[REPLICAS]);
            prop_assert_eq!(replica.known(), own.known());
            prop_assert!(!replica.is_resyncing());
            prop_assert_eq!(&living(replica), &seen.get(&own.known()).cloned().unwrap_or_default());
            prop_assert!(replica.records().eq(own.records()) || replica.watermark() < own.watermark());
        }
    }
}

#[test]
fn replica_behind_the_watermark_keeps_its_records_until_the_resync_completes() {
    let (mut own, mut replica) = (Log::default(), Log::default());
    let limits = Limits::default();
    own.append(key(1), record(Some(1)));
    own.append(key(2), record(Some(1)));
    let all = own.delta(&origin(), 0, 2, &mut budget(9)).unwrap();
    replica.apply(&all, usize::MAX, &limits).unwrap();
    own.append(key(1), record(None));
    own.append(key(3), record(Some(1)));
    own.append(key(2), record(Some(2)));
    assert_eq!(own.raise_watermark(3), [key(1)]);
    let late = own.delta(&origin(), 2, 6, &mut budget(9)).unwrap();
    assert_eq!(replica.apply(&late, usize::MAX, &limits), Err(DeltaError::Gap));
    let first = own.delta(&origin(), 0, 6, &mut budget(0)).unwrap();
    assert_eq!((first.from, first.to), (0, 4));
    assert_eq!(replica.apply(&first, usize::MAX, &limits), Ok(vec![key(3)]));
    assert!(replica.is_resyncing() && replica.record(&key(1)).is_some() && replica.record(&key(2)).is_some());
    let rest = own.delta(&origin(), 4, 6, &mut budget(9)).unwrap();
    let changed = replica.apply(&rest, usize::MAX, &limits).unwrap();
    assert_eq!(changed, [key(2), key(1)]);
    assert!(replica.records().eq(own.records()));
    assert_eq!(replica.apply(&rest, usize::MAX, &limits), Err(DeltaError::Old));
}

#[test]
fn delta_over_the_limits_changes_nothing() {
    let mut own = Log::default();
    (0..4).for_each(|n| own.append(key(n), record(Some(n))));
    let all = own.delta(&origin(), 0, 4, &mut budget(9)).unwrap();
    let one = record(Some(0)).bytes(&key(0));
    for (records, bytes, free) in
        [(3, usize::MAX, usize::MAX), (9, 3 * one, usize::MAX), (9, usize::MAX, 3 * one)]
    {
        let limits = Limits { log_records_max: records, log_bytes_max: bytes, total_bytes_max: 0 };
        let mut replica = Log::default();
        assert_eq!(replica.apply(&all, free, &limits), Err(DeltaError::TooLarge));
        assert_eq!((replica.known(), replica.len(), replica.bytes()), (0, 0, 0));
        assert!(!own.has_capacity(&key(4), &record(Some(4)), free.min(one - 1), &limits));
    }
}

#[test]
fn forged_records_are_dropped_when_the_log_restarts() {
    let (mut own, mut forged, mut replica) = (Log::default(), Log::default(), Log::default());
    own.append(key(1), record(Some(1)));
    (0..9).for_each(|n| forged.append(key(n % 3), record(Some(99))));
    let forged_delta = forged.delta(&origin(), 0, 9, &mut budget(9)).unwrap();
    replica.apply(&forged_delta, usize::MAX, &Limits::default()).unwrap();
    own.restart_above(replica.base());
    let resync = own.delta(&origin(), 0, own.known(), &mut budget(9)).unwrap();
    replica.apply(&resync, usize::MAX, &Limits::default()).unwrap();
    assert!(replica.records().eq(own.records()));
    check(&replica);
}
