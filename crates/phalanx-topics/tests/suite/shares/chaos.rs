//! Property tests with random event sequences: lost requests, members that connect and disconnect, partitions
//! and restarts.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_topics::Qos;
use proptest::prelude::*;

use crate::shares::cluster::Cluster;

#[derive(Debug, Clone)]
enum Step {
    Window(usize, u64, Option<usize>),
    Acknowledge(usize, u64),
    Publish(usize, bool),
    Deliver(Vec<(bool, bool)>),
    Advance(u64),
    Partition(usize, bool),
    Restart(usize),
}

fn steps(has_faults: bool) -> impl Strategy<Value = Vec<Step>> {
    let member = || (0..3usize, (1..3u64).prop_map(|who| who * 2));
    let faults = u32::from(has_faults);
    let step = prop_oneof![
        4 => (member(), prop::option::weighted(0.7, 0..5usize)).prop_map(|((at, who), window)| Step::Window(at, who, window)),
        6 => member().prop_map(|(at, who)| Step::Acknowledge(at, who)),
        8 => (0..3usize, any::<bool>()).prop_map(|(at, is_once)| Step::Publish(at, is_once)),
        8 => prop::collection::vec(any::<(bool, bool)>(), 3).prop_map(Step::Deliver),
        2 => (1..600u64).prop_map(Step::Advance),
        faults => (0..3usize, any::<bool>()).prop_map(|(at, is_cut)| Step::Partition(at, is_cut)),
        faults => (0..3usize).prop_map(Step::Restart),
    ];
    prop::collection::vec(step, 1..80)
}

impl Cluster {
    /// Runs the steps, then heals all network partitions and lets the share group's members consume all
    /// messages. Returns only the payloads published since the last node restart, because a restart can lose
    /// earlier ones.
    fn run(&mut self, steps: Vec<Step>) -> BTreeSet<String> {
        let mut published = BTreeSet::new();
        for at in 0..3 {
            self.set_window(at, 2, None);
        }
        self.settle();
        for (number, step) in steps.into_iter().enumerate() {
            match step {
                Step::Window(at, who, window) => self.set_window(at, who, window),
                Step::Acknowledge(at, who) => drop(self.acknowledge(at, who)),
                Step::Publish(at, is_once) => {
                    let payload = format!("{number:03}{}", if is_once { " once" } else { "" });
                    let qos = if is_once { Qos::ExactlyOnce } else { Qos::AtLeastOnce };
                    self.publish_as(at, &payload, qos);
                    published.insert(payload);
                }
                Step::Deliver(losses) => {
                    let mut losses = losses.into_iter();
                    self.deliver_requests(|| losses.next().unwrap_or_default());
                }
                Step::Advance(ms) => self.advance_clock(Duration::from_millis(ms)),
                Step::Partition(at, is_cut) => {
                    self.is_partitioned[at] = is_cut;
                    self.notify_membership();
                }
                Step::Restart(at) => {
                    self.restart(at);
                    self.set_window(at, 2, None);
                    published.clear();
                }
            }
        }
        self.is_partitioned = vec![false; 3];
        self.notify_membership();
        for at in 0..3 {
            self.set_window(at, 2, Some(2));
        }
        self.settle();
        while (0..3).any(|at| [2, 4].iter().any(|who| self.acknowledge(at, *who))) {
            self.settle();
        }
        published
    }

    fn done(&self) -> Vec<String> {
        let members = self.nodes.iter().flat_map(|node| node.members.values());
        members.flat_map(|member| member.done.iter().cloned()).collect()
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    /// A share group must process each message exactly once, even if requests and responses are lost while
    /// its members connect, disconnect and read slowly.
    #[test]
    fn group_processes_each_message_once(steps in steps(false)) {
        let mut cluster = Cluster::new(3);
        let published = cluster.run(steps);
        let mut done = cluster.done();
        done.sort();
        prop_assert_eq!(done, published.into_iter().collect::<Vec<_>>());
    }

    /// A share group must lose no message when requests and responses are lost, the network is partitioned
    /// and nodes restart. The only exception is that a restarting node loses the messages that it holds.
    /// Processing a message twice is allowed.
    #[test]
    fn group_loses_no_message_unless_a_node_restarts(steps in steps(true)) {
        let mut cluster = Cluster::new(3);
        let published = cluster.run(steps);
        let done: BTreeSet<String> = cluster.done().into_iter().collect();
        prop_assert!(published.is_subset(&done), "{:?}", published.difference(&done));
    }
}
