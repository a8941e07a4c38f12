//! Network partitions: two-way, three-way and repeated.

use crate::namespaces::cluster::{Cluster, SERVED_IN, TIMEOUT};
use crate::namespaces::test_lock::TestLock;

const OCCURRED: &str = "partition-occurred";
const HEALED: &str = "partition-healed";
const SUSPECTED: &str = "partition-suspected";
const ENDED: &str = "partition-ended";

/// Partitions control nodes 1 to 3 from 4 and 5 until both sides notice, then heals the partition.
fn split_and_heal(cluster: &mut Cluster) {
    let (many, few) = (["control-1", "control-2", "control-3"], ["control-4", "control-5"]);
    let before = cluster.snapshot();
    assert!(
        cluster.served_locally().is_err(),
        "some worker should have its owner across the partition, or the test proves little"
    );
    cluster.net.cut(0).unwrap();
    let known = cluster.until("each side declares the other dead", TIMEOUT, |cluster| {
        many.iter().try_for_each(|who| cluster.sees(who, &few, "down"))?;
        few.iter().try_for_each(|who| cluster.sees(who, &many, "down"))?;
        let unaware = few.iter().find(|who| cluster.events_since(&before, who, &[OCCURRED]).is_empty());
        unaware.map_or(Ok(()), |who| Err(format!("{who} has not reported a partition")))
    });
    // During the partition, two control nodes may both consider themselves a worker's owner.
    let local =
        known + cluster.until("every worker has an owner on its side", SERVED_IN, Cluster::served_locally);
    cluster.net.heal(0).unwrap();
    let healed = cluster.healed(&before);
    let (known, local) = (known.as_secs_f64(), local.as_secs_f64());
    let settled = cluster.settled(&before);
    println!(
        "partition 3/2: detected after {known:.1} s, every worker had an owner on its side after \
         {local:.1} s; {healed}, {settled}"
    );
    for who in many.iter().chain(&few) {
        let events = cluster.events_since(&before, who, &[SUSPECTED, ENDED]);
        assert_eq!(
            events,
            [SUSPECTED, ENDED],
            "{who} lost several peers at once and should suspect a partition"
        );
    }
    for who in few {
        let events = cluster.events_since(&before, who, &[OCCURRED, HEALED]);
        assert_eq!(events, [OCCURRED, HEALED], "{who} was in the minority and should report a partition");
    }
    for who in many {
        let events = cluster.events_since(&before, who, &[OCCURRED, HEALED]);
        assert_eq!(events, [""; 0], "{who} kept its majority and should not report a partition");
        for other in few {
            let events = cluster.events_since(&before, who, &["down", "up", "joined"]);
            assert!(events.contains(&format!("down {other}")), "{who} reported {events:?}");
        }
    }
}

#[test]
#[ignore = "needs: network namespaces"]
fn partitioned_cluster_heals() {
    let _lock = TestLock::acquire();
    let mut cluster = Cluster::start(&[(3, 3), (2, 2)]);
    split_and_heal(&mut cluster);
}

#[test]
#[ignore = "slow: takes minutes; needs: network namespaces"]
fn cluster_heals_after_repeated_partitions() {
    let _lock = TestLock::acquire();
    let mut cluster = Cluster::start(&[(3, 3), (2, 2)]);
    for _ in 0..5 {
        split_and_heal(&mut cluster);
    }
}

#[test]
#[ignore = "slow: takes a minute; needs: network namespaces"]
fn three_way_partition_heals() {
    let _lock = TestLock::acquire();
    let mut cluster = Cluster::start(&[(2, 2), (2, 2), (1, 1)]);
    let sides: [&[&str]; 3] = [&["control-1", "control-2"], &["control-3", "control-4"], &["control-5"]];
    let before = cluster.snapshot();
    cluster.net.cut(0).unwrap();
    cluster.net.cut(1).unwrap();
    let known =
        cluster.until("each side declares the others dead and reports a partition", TIMEOUT, |cluster| {
            for (index, side) in sides.iter().enumerate() {
                for who in *side {
                    let others = sides.iter().enumerate().filter(|(other, _)| *other != index);
                    others
                        .map(|(_, others)| others)
                        .try_for_each(|others| cluster.sees(who, others, "down"))?;
                    if cluster.events_since(&before, who, &[OCCURRED]).is_empty() {
                        return Err(format!("{who} has not reported a partition"));
                    }
                }
            }
            Ok(())
        });
    let local =
        known + cluster.until("every worker has an owner on its side", SERVED_IN, Cluster::served_locally);
    cluster.net.heal(0).unwrap();
    cluster.net.heal(1).unwrap();
    let healed = cluster.healed(&before);
    let (known, local) = (known.as_secs_f64(), local.as_secs_f64());
    let settled = cluster.settled(&before);
    println!(
        "partition 2/2/1: detected after {known:.1} s, every worker had an owner on its side after \
         {local:.1} s; {healed}, {settled}"
    );
    for who in sides.iter().copied().flatten() {
        assert_eq!(cluster.events_since(&before, who, &[OCCURRED, HEALED]), [OCCURRED, HEALED], "{who}");
    }
}
