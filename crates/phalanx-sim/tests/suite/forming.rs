//! Tests that a cluster forms although discovery results are partial, late, shuffled or missing. The nodes
//! start together, or in two groups that know nothing of each other for 30 seconds.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use phalanx::{
    Candidate, Candidates, ClusterEvent, Discover, DiscoverContext, DiscoverError, Formation, Liveness,
    MemberEvent, NodeId, NodeStatus,
};
use phalanx_sim as sim;
use phalanx_sim::{Cluster, Effect, Fault, Sim};
use tokio::time::{Instant, sleep};

/// The number of control nodes.
const CONTROLS: usize = 5;

/// The size of the first of two groups of control nodes. The nodes numbered up to this value belong to it.
const FIRST_GROUP: usize = 3;

/// How long the two groups of nodes stay apart: the second group either starts this much later, or is hidden
/// from the first for this long.
const APART: Duration = Duration::from_secs(30);

/// The time within which the two groups of nodes must form one cluster, counted from when they can first
/// discover each other.
const ONE_CLUSTER_WITHIN: Duration = Duration::from_secs(30);

/// The time within which every worker must have an owner. It is long because in these tests only one
/// discovery lookup in three finds a control node, and a worker backs off after failures.
const WORKERS_WITHIN: Duration = Duration::from_secs(300);

/// The order in which nodes start and discover each other in one simulation run. The run's seed chooses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Race {
    /// All nodes start at once.
    AtOnce,
    /// The second group of control nodes starts later than the first.
    OneGroupLater,
    /// All nodes start at once, but for a while discovery returns only nodes of the same group.
    TwoGroups,
}

impl Race {
    fn of(seed: u64) -> Self {
        [Self::AtOnce, Self::OneGroupLater, Self::TwoGroups][(seed % 3) as usize]
    }

    /// Returns how many control nodes must be present before a node starts serving: all of them in half of
    /// the runs, and one in the others.
    fn expected(seed: u64) -> usize {
        if (seed / 3).is_multiple_of(2) { CONTROLS } else { 1 }
    }
}

/// Whether discovery has returned a node of one test group to a control node of the other group yet.
#[derive(Clone, Default)]
struct Meeting(Arc<Mutex<bool>>);

/// A discovery strategy whose results are partial, late, shuffled or missing.
struct FlakyDiscovery {
    /// The group of the control node that uses this strategy. `None` on a worker.
    group: Option<usize>,
    race: Race,
    begin: Instant,
    meeting: Meeting,
}

fn group(number: usize) -> usize {
    usize::from(number > FIRST_GROUP)
}

fn number(node: &str) -> usize {
    node.rsplit('-').next().unwrap().parse().unwrap()
}

impl Discover for FlakyDiscovery {
    async fn find(&self, context: &DiscoverContext) -> Result<Candidates, DiscoverError> {
        let draw = |below: u64| context.entropy.bits64() % below;
        sleep(Duration::from_millis(draw(8_000))).await;
        if draw(4) == 0 {
            return Err(DiscoverError::other("the discovery source is unavailable"));
        }
        let apart = self.race != Race::AtOnce && self.begin.elapsed() < APART;
        let mut found: Vec<usize> =
            (1..=CONTROLS).filter(|number| !apart || group(*number) == self.group.unwrap_or(0)).collect();
        for at in (1..found.len()).rev() {
            found.swap(at, draw(at as u64 + 1) as usize);
        }
        found.truncate(draw(CONTROLS as u64) as usize);
        if self.group.is_some_and(|own| found.iter().any(|number| group(*number) != own)) {
            *self.meeting.0.lock().unwrap() = true;
        }
        let candidate = |number: usize| {
            let socket = SocketAddr::from(([10, 0, 0, number as u8], 7_000));
            Candidate { address: socket.into(), socket }
        };
        Ok(found.into_iter().map(candidate).collect())
    }
}

/// Returns a simulation in which each node finds the others only through its own flaky discovery strategy.
fn race(meetings: &Arc<Mutex<BTreeMap<u64, Meeting>>>) -> Sim {
    let meeting = {
        let meetings = meetings.clone();
        move |seed| meetings.lock().unwrap().entry(seed).or_default().clone()
    };
    let discovery = move |node: &str, seed| FlakyDiscovery {
        group: node.starts_with("control").then(|| group(number(node))),
        race: Race::of(seed),
        begin: Instant::now()
            - if Race::of(seed) == Race::OneGroupLater { start(node, seed) } else { Duration::ZERO },
        meeting: meeting(seed),
    };
    let worker_discovery = discovery.clone();
    sim::cluster()
        .controls(CONTROLS)
        .workers(2)
        .strangers()
        .starts(start)
        .control(move |builder, seams| {
            builder.discover(discovery(&seams.name, seams.seed)).expected_controls(Race::expected(seams.seed))
        })
        .worker(move |builder, seams| builder.discover(worker_discovery(&seams.name, seams.seed)))
}

fn start(node: &str, seed: u64) -> Duration {
    let is_late =
        Race::of(seed) == Race::OneGroupLater && node.starts_with("control") && group(number(node)) == 1;
    if is_late { APART } else { Duration::ZERO }
}

/// Returns the number of control nodes that each one sees alive, or 0 for one that is down.
fn seen(cluster: &Cluster) -> Vec<usize> {
    let count = |number| match cluster.control(number) {
        Some(control) => {
            let view = control.cluster().borrow().clone();
            view.members.iter().filter(|member| member.liveness.is_alive()).count()
        }
        None => 0,
    };
    (1..=CONTROLS).map(count).collect()
}

fn run_races(seeds: u64, first: u64) {
    let meetings = Arc::default();
    race(&meetings).seeds(seeds).first_seed(first).run(|cluster| {
        let meetings = meetings.clone();
        async move {
            // The groups count as having met only once every control node sees at least one other.
            let discovered = || meetings.lock().unwrap().values().any(|meeting| *meeting.0.lock().unwrap());
            let met = || discovered() && seen(&cluster).iter().all(|seen| *seen > 1);
            cluster.wait_for("the groups meet", Duration::from_secs(180), met).await;
            let one = || seen(&cluster).iter().all(|seen| *seen == CONTROLS);
            cluster.wait_for("the groups form one cluster", ONE_CLUSTER_WITHIN, one).await;
            let formed = || {
                (1..=CONTROLS).all(|n| cluster.control(n).is_some_and(|c| c.formation().borrow().is_formed()))
            };
            cluster.wait_for("every control node is serving", Duration::from_secs(5), formed).await;
            let ready =
                || (1..=2).all(|n| cluster.worker(n).is_some_and(|w| w.status() == NodeStatus::Ready));
            cluster.wait_for("every worker has an owner", WORKERS_WITHIN, ready).await;
            cluster.formed().await;
            meetings.lock().unwrap().clear();
        }
    });
}

#[test]
#[ignore = "slow: simulates many clusters"]
fn nodes_that_start_together_or_apart_form_one_cluster() {
    run_races(12, 1);
}

#[test]
#[ignore = "by hand: a hundred races take minutes even with --release"]
fn hundred_races_end_in_one_cluster() {
    run_races(100, 1);
}

fn crash(node: &str) -> Fault {
    Fault::Crash { node: node.to_owned(), silent: false, wipe: false }
}

/// Returns a simulation with three expected control nodes, the last of which starts late or never.
fn three(last_comes_after: Option<Duration>) -> Sim {
    sim::cluster()
        .controls(3)
        .workers(1)
        .starts(move |node, _| match (node, last_comes_after) {
            ("control-3", Some(after)) => after,
            ("control-3", None) => Duration::from_secs(3_600),
            _ => Duration::ZERO,
        })
        .control(|builder, _| builder.form_deadline(Duration::from_secs(20)))
}

#[test]
fn formation_reports_its_progress_and_gives_up_at_the_deadline() {
    three(None).run(|cluster| async move {
        let (one, two) = (cluster.control(1).unwrap(), cluster.control(2).unwrap());
        let seen = |formation: &Formation| match formation {
            Formation::Forming { seen, .. } | Formation::GaveUp { seen, .. } => *seen,
            Formation::Formed => 0,
        };
        let both = || seen(&one.formation().borrow()) == 2 && seen(&two.formation().borrow()) == 2;
        cluster.wait_for("both report two of three control nodes", Duration::from_secs(10), both).await;
        assert!(one.formation().borrow().to_string().contains("2 of 3"));
        cluster.sleep(Duration::from_secs(5)).await;
        assert!(
            one.workers().await.iter().all(|worker| worker.hosted.is_none()),
            "no control node should host a worker yet"
        );
        let gave_up = || matches!(*two.formation().borrow(), Formation::GaveUp { seen: 2, expected: 3 });
        cluster.wait_for("formation times out", Duration::from_secs(20), gave_up).await;
        // A control node that joins after the deadline still completes the formation.
        cluster.during(crash("control-3"), Duration::from_secs(1)).await;
        let formed = || one.formation().borrow().is_formed() && two.formation().borrow().is_formed();
        cluster.wait_for("the cluster forms", Duration::from_secs(15), formed).await;
        cluster.formed().await;
    });
}

#[test]
fn restarted_nodes_wait_only_briefly_for_a_missing_peer() {
    three(Some(Duration::from_secs(2))).run(|cluster| async move {
        cluster.formed().await;
        for node in ["control-1", "control-2"] {
            cluster.fault(crash(node), Duration::from_secs(5));
        }
        cluster.during(crash("control-3"), Duration::from_secs(60)).await;
        let serves =
            |number: usize| cluster.control(number).is_some_and(|c| c.formation().borrow().is_formed());
        assert!(
            serves(1) && serves(2),
            "two control nodes that have served before should serve without the third"
        );
        cluster.formed().await;
    });
}

/// Returns how many network partitions a node has reported as occurred and as healed.
fn partitions(events: &Arc<Mutex<Vec<ClusterEvent>>>) -> (usize, usize) {
    let events = events.lock().unwrap();
    let count = |wanted: MemberEvent| {
        events.iter().filter(|event| **event == ClusterEvent::Member(wanted.clone())).count()
    };
    (count(MemberEvent::PartitionOccurred), count(MemberEvent::PartitionHealed))
}

#[test]
#[ignore = "slow: simulates many clusters"]
fn partitions_of_every_shape_heal_repeatedly() {
    sim::cluster().controls(CONTROLS).workers(3).probed().run(|cluster| async move {
        cluster.formed().await;
        let generations: Vec<_> =
            (1..=CONTROLS).map(|n| cluster.control(n).unwrap().boot().clone()).collect();
        let events: Vec<Arc<Mutex<Vec<ClusterEvent>>>> = (1..=CONTROLS).map(|_| Arc::default()).collect();
        for (number, received) in (1..=CONTROLS).zip(&events) {
            let (mut reader, received) = (cluster.control(number).unwrap().subscribe(), received.clone());
            tokio::spawn(async move {
                while let Some(event) = reader.next().await {
                    received.lock().unwrap().push(event);
                }
            });
        }
        let side = |numbers: &[usize]| -> Vec<String> {
            numbers.iter().map(|number| format!("control-{number}")).collect()
        };
        for round in 0..3 {
            // Split into two sides, split into three sides, and cut one link.
            for cut in [
                vec![(side(&[1, 2, 3]), side(&[4, 5]))],
                vec![
                    (side(&[1, 2]), side(&[3, 4])),
                    (side(&[1, 2]), side(&[5])),
                    (side(&[3, 4]), side(&[5])),
                ],
                vec![(side(&[1]), side(&[2]))],
            ] {
                for (from, to) in cut {
                    let cut = Fault::Network { effect: Effect::Cut, from, to, both_ways: true };
                    cluster.fault(cut, Duration::from_secs(20));
                }
                cluster.sleep(Duration::from_secs(20)).await;
                let healed = || seen(&cluster).iter().all(|seen| *seen == CONTROLS);
                cluster.wait_for("all views agree again", Duration::from_secs(30), healed).await;
            }
            let (occurred, healed) = partitions(&events[4]);
            assert!(
                occurred > round && healed > round,
                "control-5 should report each partition: {occurred} occurred, {healed} healed"
            );
            let larger_side = events[0].lock().unwrap();
            let away = ["control-4", "control-5"].map(|name| NodeId::new(name).unwrap()).to_vec();
            let suspected = ClusterEvent::PartitionSuspected { away };
            let reported = larger_side.iter().filter(|event| **event == suspected);
            assert!(
                reported.count() > round,
                "the larger side should report the partition too: {larger_side:?}"
            );
            let ended = larger_side.iter().filter(|event| **event == ClusterEvent::PartitionEnded);
            assert!(ended.count() > round, "the larger side should report the end of the partition");
        }
        let now: Vec<_> = (1..=CONTROLS).map(|n| cluster.control(n).unwrap().boot().clone()).collect();
        assert_eq!(generations, now, "no control node should have restarted");
        let view = cluster.any_control().cluster().borrow().clone();
        assert!(view.members.iter().all(|member| member.liveness == Liveness::Alive));
    });
}
