//! One-way partitions, in which a node receives packets but cannot send any.

use std::thread::sleep;
use std::time::Duration;

use crate::cluster::{Cluster, PATIENCE};
use crate::turn::Turn;

/// How long the one-way partition between two nodes lasts. It exceeds the failure detection time.
const HOLD: Duration = Duration::from_secs(20);

/// Drops all packets from control node 3 until the others declare it dead and `also` succeeds, then heals the
/// network. Returns the `down` events of control nodes 1 and 2.
fn mute_and_heal(also: impl Fn(&Cluster) -> Result<(), String>) -> Vec<Vec<String>> {
    let mut cluster = Cluster::start(&[(3, 2)]);
    let before = cluster.before();
    let mute = cluster.control_host(3);
    let others = cluster.others(&mute);
    mute.mute(&others);
    let known = cluster.until("the muted node is declared dead", PATIENCE, |cluster| {
        cluster.sees("control-1", &["control-3"], "down")?;
        cluster.sees("control-2", &["control-3"], "down")?;
        also(cluster)
    });
    mute.unmute(&others);
    let healed = cluster.healed(&before);
    println!("one-way partition from all nodes: detected after {:.1} s, {healed}", known.as_secs_f64());
    ["control-1", "control-2"].map(|who| cluster.told(&before, who, &["down"])).to_vec()
}

#[test]
fn a_node_that_cannot_answer_knows_that_it_is_alone_and_harms_nobody_when_it_is_back() {
    let _turn = Turn::take();
    let told = mute_and_heal(|cluster| {
        let status = cluster.agent("control-3").status().ok_or("control-3 does not respond")?;
        if status.majority { Err(format!("control-3 still sees {:?}", status.members)) } else { Ok(()) }
    });
    for told in told {
        assert_eq!(told, ["down control-3"], "only the muted node should be declared dead");
    }
}

#[test]
#[ignore = "takes a minute"]
fn a_node_that_cannot_answer_one_other_stays() {
    let _turn = Turn::take();
    let mut cluster = Cluster::start(&[(3, 2)]);
    let before = cluster.before();
    let mute = cluster.control_host(3);
    let other = [cluster.control_host(1).ip];
    mute.mute(&other);
    // The only way to check that nothing happens is to wait.
    sleep(HOLD);
    for who in ["control-1", "control-2", "control-3"] {
        assert_eq!(
            cluster.told(&before, who, &["down"]),
            [""; 0],
            "indirect probes through the third node should succeed"
        );
    }
    mute.unmute(&other);
    println!("one-way partition from one node: no node was declared dead, {}", cluster.healed(&before));
}
