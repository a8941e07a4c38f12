//! Starts the shipped units under a real systemd.

use std::fs;

use tests::until;

use crate::deploy::files::deploy;
use crate::deploy::machine::{Machine, MachineSetup};

/// The configuration of a worker that looks for a control node on loopback.
const WORKER: &str = "cluster = \"media\"\nrole = \"worker\"\ndiscover = [\"phalanx://127.0.0.1:7000\"]\n";

#[tokio::test]
#[ignore = "needs: systemd as init"]
async fn machine_boots_while_control_nodes_are_down() {
    let setup = MachineSetup::new();
    setup.config("worker.toml", WORKER);
    setup.shipped_unit("phalanx-worker@.service");
    let machine = setup.start(&["phalanx-worker@1"]);
    machine.wait_started().await;
    let worker = "phalanx-worker@1";
    assert_eq!(machine.property(worker, "ActiveState"), "active");
    let status = machine.property(worker, "StatusText");
    assert!(status.contains("looking for a control node"), "{status:?}");
}

/// Runs a program on a worker through the machine's control node. Returns its output, or `None` if it fails.
async fn exec(machine: &Machine, worker: &str, program: &[&str]) -> Option<String> {
    let arguments = ["/run/machine/phalanx", "--", "--socket", "/run/phalanx/control/control.sock"];
    let [phalanx, end, socket, path] = arguments;
    let command = [&[phalanx, "exec", "--no-stdin", socket, path, worker, end], program].concat();
    machine.run(&command)
}

/// A program with a JIT compiler, here Node.js, runs only on the worker whose systemd unit has the
/// `drivers.conf` drop-in file. The unit's default sandbox is designed for the agent alone and blocks JIT
/// compilers.
#[tokio::test]
#[ignore = "needs: systemd as init, node"]
async fn programs_that_compile_at_run_time_need_the_drop_in() {
    let setup = MachineSetup::new();
    setup.config("control.toml", "cluster = \"media\"\nrole = \"control\"\nlisten = \"127.0.0.1:7000\"\n");
    let allowed = "[drivers.process]\nprograms = [\"node\"]\nroots = [\"/usr\"]\n";
    setup.config("worker.toml", &format!("{WORKER}{allowed}"));
    setup.shipped_unit("phalanx-control.service");
    setup.shipped_unit("phalanx-worker@.service");
    let drop_in =
        fs::read_to_string(deploy().join("systemd/phalanx-worker@.service.d/drivers.conf")).unwrap();
    setup.unit("phalanx-worker@open.service.d/drivers.conf", &drop_in);
    let machine = setup.start(&["phalanx-control", "phalanx-worker@open", "phalanx-worker@closed"]);
    machine.wait_started().await;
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

/// The script that gives the machine its own `/etc` and `/usr/local/bin`, for `phalanx init` to write to.
const PRIVATE_DIRECTORIES: &str = "set -e
    cp -a /etc /run/etc
    rm -rf /run/etc/phalanx
    mount --bind /run/etc /etc
    mount --bind /run/machine/units /etc/systemd/system
    mount -t tmpfs -o mode=755 tmpfs /usr/local/bin";

#[tokio::test]
#[ignore = "needs: systemd as init"]
async fn init_starts_a_control_node_and_a_worker_as_services() {
    let machine = MachineSetup::new().start(&[]);
    machine.wait_started().await;
    machine.run(&["sh", "-c", PRIVATE_DIRECTORIES]).unwrap();
    let phalanx = |arguments: &str| {
        let line =
            format!("env -i PATH=/usr/bin:/bin /run/machine/phalanx {arguments} 2>&1; echo \"code $?\"");
        let printed = machine.run(&["sh", "-c", &line]).unwrap();
        assert!(printed.ends_with("code 0"), "{arguments}: {printed}");
        printed
    };
    let first = phalanx("init --systemd --node first --advertise 127.0.0.1:7000");
    assert!(first.contains("runs no programs") && first.contains("loopback address"), "{first}");
    let line = first.lines().find_map(|line| line.strip_prefix("  sudo phalanx ")).unwrap();
    let line = format!("{line} --node second --allow-programs echo");
    assert!(phalanx(&line).contains("has joined"));
    assert!(!phalanx(&line).contains("wrote"), "a repetition must change nothing");
    assert!(phalanx("batch run -- echo item ::: 7").contains("item 7"));
    for unit in ["phalanx-control.service", "phalanx-worker@main.service"] {
        assert!(
            machine
                .run(&["test", "-L", &format!("/etc/systemd/system/multi-user.target.wants/{unit}")])
                .is_some()
        );
        let verify = format!("SYSTEMD_UNIT_PATH=/run/machine/units systemd-analyze verify {unit} 2>&1");
        assert_eq!(machine.run(&["sh", "-c", &verify]).as_deref(), Some(""), "{unit}");
    }
}
