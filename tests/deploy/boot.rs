//! Starts the shipped units under a real systemd.

use std::fs;

use tests::until;

use crate::files::deploy;
use crate::machine::{Machine, Parts};

/// The configuration of a worker that looks for a control node on loopback.
const WORKER: &str = "cluster = \"media\"\nrole = \"worker\"\ndiscover = [\"phalanx://127.0.0.1:7000\"]\n";

#[tokio::test]
async fn a_machine_starts_while_the_control_nodes_are_away() {
    let parts = Parts::new();
    parts.config("worker.toml", WORKER);
    parts.shipped("phalanx-worker@.service");
    let machine = parts.start(&["phalanx-worker@1"]);
    machine.has_started().await;
    let worker = "phalanx-worker@1";
    assert_eq!(machine.property(worker, "ActiveState"), "active");
    let status = machine.property(worker, "StatusText");
    assert!(status.contains("looking for a control node"), "{status:?}");
}

/// Runs a program on a worker through the machine's control node. Returns its output, or `None` if it fails.
async fn exec(machine: &Machine, worker: &str, program: &[&str]) -> Option<String> {
    let ask = ["/run/machine/phalanx", "--", "--socket", "/run/phalanx/control/control.sock"];
    let [phalanx, end, socket, path] = ask;
    let command = [&[phalanx, "exec", "--no-stdin", socket, path, worker, end], program].concat();
    machine.run(&command)
}

/// The unit's sandbox is designed for the agent alone and blocks JIT compilers. Node.js stands for all of
/// them here.
#[tokio::test]
async fn programs_that_compile_while_they_run_need_the_drop_in() {
    let parts = Parts::new();
    parts.config("control.toml", "cluster = \"media\"\nrole = \"control\"\nlisten = \"127.0.0.1:7000\"\n");
    let allowed = "[drivers.process]\nprograms = [\"node\"]\nroots = [\"/usr\"]\n";
    parts.config("worker.toml", &format!("{WORKER}{allowed}"));
    parts.shipped("phalanx-control.service");
    parts.shipped("phalanx-worker@.service");
    let drop_in =
        fs::read_to_string(deploy().join("systemd/phalanx-worker@.service.d/drivers.conf")).unwrap();
    parts.unit("phalanx-worker@open.service.d/drivers.conf", &drop_in);
    let machine = parts.start(&["phalanx-control", "phalanx-worker@open", "phalanx-worker@closed"]);
    machine.has_started().await;
    let name = machine.run(&["uname", "-n"]).unwrap();
    let name = name.split('.').next().unwrap();
    let [open, closed] = ["open", "closed"].map(|worker| format!("{name}-{worker}"));
    let script = ["node", "-p", "'it is ' + 6 * 7"];
    until("Node.js runs on the worker with the drop-in", async || {
        exec(&machine, &open, &script).await.as_deref() == Some("it is 42")
    })
    .await;
    let is_hosted = async || machine.property("phalanx-worker@closed", "StatusText").contains("hosted by");
    until("the worker without the drop-in has an owner", is_hosted).await;
    assert_eq!(exec(&machine, &closed, &script).await, None, "Node.js should fail without the drop-in");
}
