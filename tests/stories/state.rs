//! An acknowledged write to the cluster state survives when all control nodes are killed right after it.

use phalanx::{Secret, SystemEntropy};
use test_kit::{eventually, free_port};

use crate::stories::node::Node;

#[test]
fn acknowledged_write_survives_sigkill_of_all_control_nodes() {
    let directory = tempfile::tempdir().unwrap();
    let secret = Secret::generate(&SystemEntropy::new()).expose();
    let addresses = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let peers = addresses.join(",");
    let start = || {
        [0, 1, 2].map(|number| {
            let name = format!("control-{number}");
            Node::start("durable", &name, &addresses[number], (&secret, &peers), directory.path())
        })
    };

    let mut nodes = start();
    eventually("all nodes vote", || {
        nodes.iter_mut().all(|node| node.execute("voters").is_ok_and(|voters| voters == "3"))
    });
    for writer in 0..nodes.len() {
        let value = format!("round-{writer}");
        eventually("the write is committed", || nodes[writer].execute(&format!("put key {value}")));
        drop(nodes);

        nodes = start();
        for node in &mut nodes {
            assert_eq!(eventually("the read succeeds", || node.execute("get key")), value);
        }
    }
}
