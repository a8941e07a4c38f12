//! Runs the built-in publishers and subscribers on all control nodes of small clusters.

use std::time::Duration;

use phalanx_sim as sim;
use phalanx_sim::{Fault, Faults};

const SECOND: Duration = Duration::from_secs(1);

/// Runs the topic workload on three control nodes under the given faults, and asserts that all properties
/// hold.
fn assert_topics_work(seed: u64, faults: Faults) {
    let sim = sim::cluster().controls(3).topics().fault_time(40 * SECOND).faults(faults);
    let report = sim.run_seed(seed, async |cluster| {
        cluster.sleep(40 * SECOND).await;
        let counts = cluster.history().topic_counts();
        assert!(counts.confirmed > 300 && counts.got > counts.confirmed, "{counts:?}");
    });
    assert!(report.is_good(), "{}", sim::explain(&report));
}

#[test]
fn messages_arrive_once_and_in_order_under_every_fault_class() {
    for seed in [1, 7] {
        assert_topics_work(seed, Faults::all().episodes_per_minute(26.0));
    }
}

/// One control node is cut off until the others declare it dead. After the partition heals, messages that
/// were exchanged before it must not be delivered again.
#[test]
#[ignore = "slow: a long simulation"]
fn evicted_control_node_receives_no_message_twice() {
    let cut = Fault::Network {
        effect: sim::Effect::Cut,
        from: vec!["control-1".to_owned()],
        to: vec!["control-2".to_owned(), "control-3".to_owned()],
        both_ways: true,
    };
    assert_topics_work(1, Faults::none().episode(5 * SECOND, 50 * SECOND, cut));
}

#[test]
#[ignore = "slow: a long simulation"]
fn node_confirms_messages_as_soon_as_it_resumes_from_a_long_pause() {
    const STATE: phalanx::Topic<u32> = phalanx::Topic::json("state");
    let report = sim::cluster().controls(3).run_seed(1, async |cluster| {
        cluster.formed().await;
        // A retained message waits for every live node. Returns the longest wait in twelve seconds.
        let publish = async |number| {
            let (control, mut longest) =
                (cluster.control(number).expect("the node should run"), Duration::ZERO);
            for value in 0..48 {
                let begin = cluster.elapsed();
                control
                    .topics()
                    .publish("state", &STATE, &value)
                    .retain()
                    .await
                    .expect("publishing should work");
                longest = longest.max(cluster.elapsed().saturating_sub(begin));
                cluster.sleep(SECOND / 4).await;
            }
            longest
        };
        publish(1).await;
        let mut waits = Vec::new();
        for (number, seconds) in [(1, 16), (2, 20), (3, 25), (1, 45)] {
            cluster.during(Fault::Pause { node: format!("control-{number}") }, seconds * SECOND).await;
            waits.extend(futures_util::future::join_all([1, 2, 3].map(&publish)).await);
        }
        assert!(waits.iter().all(|wait| *wait < 2 * SECOND), "{waits:?}");
    });
    assert!(report.is_good(), "{}", sim::explain(&report));
}

/// A node that starts on a full disk cannot read the durable sessions, so it must not acknowledge messages.
#[test]
fn node_that_started_on_a_full_disk_publishes_in_order_as_soon_as_it_has_space() {
    const COUNT: phalanx::Topic<u32> = phalanx::Topic::json("count");
    let report = sim::cluster().controls(3).run_seed(1, async |cluster| {
        cluster.formed().await;
        let write = phalanx::Transaction::new().put("key", "value");
        cluster.control(2).unwrap().consensus().commit(write).await.unwrap();
        let node = || "control-2".to_owned();
        cluster.fault(Fault::Crash { node: node(), silent: false, wipe: false }, 2 * SECOND);
        let refused = async {
            cluster.sleep(3 * SECOND).await;
            let topics = cluster.control(2).unwrap().topics();
            let messages = topics.subscribe(&COUNT).await.unwrap();
            // The first use has started the topics service, which refuses messages after eight seconds.
            cluster.sleep(9 * SECOND).await;
            topics.publish("count", &COUNT, &0).await.expect_err("the disk is still full");
            (topics, messages)
        };
        let full = cluster.during(Fault::DiskFull { node: node() }, 19 * SECOND + SECOND / 2);
        let ((topics, mut messages), ()) = futures_util::future::join(refused, full).await;
        let publish = async |value| topics.publish("count", &COUNT, &value).await.unwrap();
        futures_util::future::join_all([1, 2, 3].map(&publish)).await;
        for expected in ["1", "2", "3"] {
            assert_eq!(&messages.next().await.unwrap().payload()[..], expected.as_bytes());
        }
    });
    assert!(report.is_good(), "{}", sim::explain(&report));
}
