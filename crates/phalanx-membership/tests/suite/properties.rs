//! Property tests: for any faults and operations, no core panics, no queue or table exceeds its limit, and
//! the running nodes converge once the faults stop.

use std::time::Duration;

use phalanx_base::{AddressList, Boot, Generation};
use phalanx_membership::{
    Config, DATAGRAM_BYTES_MAX, DATAGRAMS_QUEUED_MAX, EVENTS_MAX, LinkLoss, LocalMember, MEMBERS_MAX,
    Membership, ROSTER_NODES_MAX, RosterSnapshot, SYNC_BYTES_MAX,
};
use proptest::prelude::*;

use crate::common::{Cluster, Faults, NO_FAULTS, id};

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// A fault or operation that is applied to the cluster.
#[derive(Debug, Clone)]
enum Step {
    Faults {
        loss_percent: u64,
        repeat_percent: u64,
        latency_ms_max: u64,
    },
    Kill(usize),
    /// Starts a stopped node, with or without its stored roster.
    Start {
        node: usize,
        stored: bool,
    },
    Drain(usize),
    /// Suspends a node for `ms` milliseconds.
    Suspend {
        node: usize,
        ms: u64,
        kept: usize,
    },
    /// Gives the node `at` evidence, true or false, that the process of `about` has exited.
    Evidence {
        at: usize,
        about: usize,
    },
    /// An operator removes a node and stops it.
    Remove {
        by: usize,
        node: usize,
    },
    Leave(usize),
    /// Splits the network in two. Bit `n` of the mask determines which side node `n` is on.
    Partition(u8),
    Heal,
    Wait(u64),
}

fn step() -> impl Strategy<Value = Step> {
    let node = 0..NAMES.len();
    prop_oneof![
        (0..40_u64, 0..20_u64, 1..150_u64).prop_map(|(loss_percent, repeat_percent, latency_ms_max)| {
            Step::Faults { loss_percent, repeat_percent, latency_ms_max }
        }),
        node.clone().prop_map(Step::Kill),
        (node.clone(), any::<bool>()).prop_map(|(node, stored)| Step::Start { node, stored }),
        node.clone().prop_map(Step::Drain),
        (node.clone(), 500..25_000_u64, 0..200_usize).prop_map(|(node, ms, kept)| Step::Suspend {
            node,
            ms,
            kept
        }),
        (node.clone(), node.clone()).prop_map(|(at, about)| Step::Evidence { at, about }),
        (node.clone(), node.clone()).prop_map(|(by, node)| Step::Remove { by, node }),
        node.prop_map(Step::Leave),
        any::<u8>().prop_map(Step::Partition),
        Just(Step::Heal),
        (100..40_000_u64).prop_map(Step::Wait),
        (100..4_000_u64).prop_map(Step::Wait),
    ]
}

/// The cluster, and the roster that each node would have on disk.
struct World {
    cluster: Cluster,
    running: [bool; NAMES.len()],
    generation: u64,
    stored: [RosterSnapshot; NAMES.len()],
}

impl World {
    fn new(seed: u64) -> Self {
        let mut cluster = Cluster::new(Config::lan(), seed);
        NAMES.iter().for_each(|name| cluster.start(name, 1));
        NAMES[1..].iter().for_each(|name| cluster.link("a", name));
        Self { cluster, running: [true; NAMES.len()], generation: 1, stored: Default::default() }
    }

    fn apply(&mut self, step: &Step) {
        match *step {
            Step::Faults { loss_percent, repeat_percent, latency_ms_max } => {
                self.cluster.faults = Faults { loss_percent, repeat_percent, latency_ms_max };
            }
            Step::Kill(node) => self.stop(node),
            Step::Start { node, stored } => self.start(node, stored),
            Step::Drain(node) if self.running[node] => {
                self.cluster.with(NAMES[node], |core, now| core.drain(now));
            }
            Step::Suspend { node, ms, kept } if self.running[node] => {
                self.cluster.suspend(NAMES[node]);
                self.cluster.run_for(Duration::from_millis(ms));
                self.cluster.wake(NAMES[node], kept);
            }
            Step::Evidence { at, about } if at != about && self.running[at] => {
                self.cluster.lose_link(NAMES[at], NAMES[about], LinkLoss::ProcessGone);
            }
            Step::Remove { by, node } if self.running[by] => {
                let removed = self.cluster.with(NAMES[by], |core, now| core.remove(now, &id(NAMES[node])));
                if removed.is_ok() {
                    self.stop(node);
                }
            }
            Step::Leave(node) if self.running[node] => {
                self.cluster.with(NAMES[node], |core, now| core.leave(now));
                self.cluster.run_for(Duration::from_secs(1));
                self.stop(node);
            }
            Step::Partition(mask) => {
                let side = |bit| NAMES.iter().enumerate().filter(move |(at, _)| mask >> at & 1 == bit);
                let names = |bit| side(bit).map(|(_, name)| *name).collect::<Vec<_>>();
                self.cluster.partition(&names(0), &names(1));
            }
            Step::Heal => self.cluster.heal(),
            Step::Wait(ms) => self.cluster.run_for(Duration::from_millis(ms)),
            Step::Drain(_)
            | Step::Leave(_)
            | Step::Suspend { .. }
            | Step::Evidence { .. }
            | Step::Remove { .. } => {}
        }
    }

    fn stop(&mut self, node: usize) {
        if std::mem::take(&mut self.running[node]) {
            self.stored[node] = self.cluster.core(NAMES[node]).snapshot();
            self.cluster.kill(NAMES[node]);
        }
    }

    /// Starts a node, and links it to every reachable node as discovery would.
    fn start(&mut self, node: usize, stored: bool) {
        if !std::mem::replace(&mut self.running[node], true) {
            self.generation += 1;
            let stored = if stored { self.stored[node].clone() } else { RosterSnapshot::default() };
            self.cluster.start_stored(NAMES[node], self.generation, stored);
            self.introduce();
        }
    }

    fn introduce(&mut self) {
        for (at, a) in NAMES.iter().enumerate().filter(|(at, _)| self.running[*at]) {
            for b in NAMES[at + 1..].iter().zip(&self.running[at + 1..]).filter(|(_, runs)| **runs) {
                self.cluster.link_if_possible(a, b.0);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn running_nodes_converge_once_the_faults_stop(
        seed: u64,
        steps in proptest::collection::vec(step(), 0..16),
    ) {
        let mut world = World::new(seed);
        steps.iter().for_each(|step| world.apply(step));
        world.cluster.faults = NO_FAULTS;
        world.cluster.heal();
        world.introduce();
        let settled = world.cluster.run_until(Duration::from_secs(30), Cluster::agrees);
        prop_assert!(settled.is_some(), "{}", world.cluster.describe());
        world.cluster.run_for(Duration::from_secs(40));
        prop_assert!(world.cluster.agrees(), "later: {}", world.cluster.describe());
        for core in world.cluster.cores() {
            let counters = core.counters();
            prop_assert_eq!((counters.complaints, counters.transmits_dropped, counters.records_refused), (0, 0, 0));
        }
    }
}

/// Returns valid messages captured from a small cluster, as input for corruption.
fn valid_messages(seed: u64) -> Vec<Vec<u8>> {
    let mut cluster = Cluster::new(Config::lan(), seed);
    cluster.faults.loss_percent = 20;
    let captured = cluster.capture();
    NAMES.iter().for_each(|name| cluster.start(name, 1));
    NAMES[1..].iter().for_each(|name| cluster.link("a", name));
    cluster.run_for(Duration::from_secs(8));
    captured.take()
}

fn core(now: std::time::Instant) -> Membership {
    let boot = Boot { node: id("b"), generation: Generation::from_u64(1) };
    Membership::new(Config::lan(), LocalMember::new(boot, AddressList::default()), 1, now).unwrap()
}

#[derive(Debug, Clone)]
enum Junk {
    Bytes(Vec<u8>),
    /// A valid message with some bytes flipped.
    Damaged {
        which: prop::sample::Index,
        flips: Vec<(prop::sample::Index, u8)>,
    },
    /// Advances the clock by this many milliseconds.
    Wait(u64),
}

fn junk() -> impl Strategy<Value = Junk> {
    let flips = prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4);
    prop_oneof![
        1 => prop::collection::vec(any::<u8>(), 0..200).prop_map(Junk::Bytes),
        8 => (any::<prop::sample::Index>(), flips).prop_map(|(which, flips)| Junk::Damaged { which, flips }),
        1 => (0..5_000_u64).prop_map(Junk::Wait),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn arbitrary_bytes_cause_no_panic_or_unbounded_growth(
        seed in 0..4_u64,
        from in prop::sample::select(vec!["a", "b", "c", "d"]),
        junk in prop::collection::vec(junk(), 1..150),
    ) {
        let valid = valid_messages(seed);
        let mut now = Cluster::new(Config::lan(), 1).now();
        let mut core = core(now);
        core.handle_peer_reachable(now, Boot { node: id("a"), generation: Generation::from_u64(1) }, None);
        for junk in junk {
            let bytes = match junk {
                Junk::Bytes(bytes) => bytes,
                Junk::Damaged { which, flips } => {
                    let mut bytes = which.get(&valid).clone();
                    for (at, with) in flips {
                        let at = at.index(bytes.len());
                        bytes[at] ^= with;
                    }
                    bytes
                }
                Junk::Wait(ms) => {
                    now += Duration::from_millis(ms);
                    core.handle_timeout(now);
                    continue;
                }
            };
            // Only the effect of the message matters here, not whether it is rejected.
            let _ = core.handle_datagram(now, &id(from), &bytes);
            let _ = core.handle_sync(now, &id(from), &bytes);
            prop_assert!(core.poll_timeout().is_some());
        }
        prop_assert!(core.members().len() <= MEMBERS_MAX + ROSTER_NODES_MAX);
        prop_assert!(core.roster().entries().len() <= ROSTER_NODES_MAX);
        prop_assert!(core.roster().entry(&id("b")).is_some(), "the local record must never be dropped");
        let events = std::iter::from_fn(|| core.poll_event()).count();
        prop_assert!(events <= EVENTS_MAX + 1);
        let transmits: Vec<_> = std::iter::from_fn(|| core.poll_transmit()).collect();
        prop_assert!(transmits.len() <= DATAGRAMS_QUEUED_MAX * 2);
        for transmit in transmits {
            prop_assert!(transmit.payload.len() <= DATAGRAM_BYTES_MAX.max(SYNC_BYTES_MAX));
        }
    }
}
