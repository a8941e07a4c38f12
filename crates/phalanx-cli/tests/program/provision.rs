//! Tests of on-demand provisioning: a script starts the workers that a job needs, and they are stopped
//! afterwards.

use std::fs;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use test_kit::write_executable;

use crate::agents::{Agent, TestEnv, within};

/// The timeout for five agents to start or stop. It allows for a busy machine and for the provisioner's
/// five-second polling interval.
const PROVISION_TIMEOUT: Duration = Duration::from_secs(90);

/// The script that starts a worker. Each worker runs one program at a time, so a job with five instances
/// needs five workers.
const START: &str = r#"#!/bin/sh
cd 'PLACE' || exit 1
PROGRAM agent --worker-credential-file worker --discover "$(cat listen)" --preset local --listen 127.0.0.1:0 \
    --socket "$PHALANX_NODE.sock" --data-dir "$PHALANX_NODE.data" \
    --drivers.process.programs sleep --drivers.process.roots 'PLACE' --drivers.process.programs-max 1 \
    > "$PHALANX_NODE.log" 2>&1 &
echo $! > "$PHALANX_NODE.pid"
"#;

const STOP: &str = "#!/bin/sh\nkill \"$(cat 'PLACE'/\"$PHALANX_NODE\".pid)\"\n";

const JOB: &str = "name = \"five\"\ncount = 5\nupdate.healthy-after = '0s'\n\
    [process]\nprogram = \"sleep\"\narguments = [\"600\"]\n";

/// Returns the number of provisioned workers that are connected.
fn workers(control: &Agent) -> usize {
    let nodes = control.cli(&["node", "ls", "-o", "json"]).json();
    let nodes = nodes["nodes"].as_array().unwrap().iter();
    nodes
        .filter(|node| node["node"].as_str().unwrap().starts_with("auto-") && !node["worker"].is_null())
        .count()
}

/// A guard that kills, on drop, any provisioned workers that a failed test leaves behind.
struct Workers<'a>(&'a TestEnv);

impl Drop for Workers<'_> {
    fn drop(&mut self) {
        for entry in fs::read_dir(self.0.path("")).unwrap().flatten() {
            if entry.path().extension().is_some_and(|end| end == "pid") {
                let pid = fs::read_to_string(entry.path()).unwrap().trim().to_owned();
                // Most workers have already exited, and their PID may have been reused.
                let is_ours = fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|at| at == self.0.path(""));
                if let Some(pid) = pid.parse().ok().and_then(Pid::from_raw).filter(|_| is_ours) {
                    let _ = kill_process(pid, Signal::KILL);
                }
            }
        }
    }
}

/// Starts a control node that provisions workers with these scripts.
fn control(env: &TestEnv, [start, stop]: [&str; 2], flags: &[&str]) -> Agent {
    let dir = env.path("");
    let dir = dir.to_str().unwrap().trim_end_matches('/');
    let [start, stop] = [("start", start), ("stop", stop)].map(|(name, script)| {
        let script = script.replace("PLACE", dir).replace("PROGRAM", env!("CARGO_BIN_EXE_phalanx"));
        write_executable(env.path(name), script);
        env.path(name).to_str().unwrap().to_owned()
    });
    let programs = ["--provision.start", &start, "--provision.stop", &stop];
    let control = env.agent("control-1", &[&programs, flags].concat());
    control.wait_until_ready();
    fs::write(env.path("listen"), control.listen()).unwrap();
    control
}

#[test]
fn workers_are_provisioned_for_a_job_and_stopped_afterwards() {
    let env = TestEnv::new();
    let _workers = Workers(&env);
    let control = control(&env, [START, STOP], &["--provision.idle", "5s"]);
    fs::write(env.path("five.toml"), JOB).unwrap();
    control.cli(&["job", "apply", "five.toml", "--wait=90s"]).exits_with(0);
    assert_eq!(workers(&control), 5);
    control.cli(&["job", "rm", "five"]).exits_with(0);
    within(PROVISION_TIMEOUT, "the workers are stopped", || (workers(&control) == 0).then_some(()));
    assert!(control.cli(&["events"]).out.contains("phalanx.provision"));
}

#[test]
fn scale_down_moves_replicas_first_and_ignores_per_node_jobs() {
    let env = TestEnv::new();
    let _workers = Workers(&env);
    let data = "--drivers.data.folder \"PLACE/$PHALANX_NODE.disk\" --drivers.data.bytes-max 100MiB";
    let start = START.replace("--drivers.process.programs-max 1", data);
    // Like a cloud provider, the stop script deletes the worker's disk.
    let stop = format!("{STOP}rm -rf 'PLACE'/\"$PHALANX_NODE\".disk\ntouch 'PLACE'/stopped\n");
    let control = control(&env, [&start, &stop], &["--provision.idle", "1s"]);
    fs::write(env.path("one.toml"), JOB.replace("count = 5", "count = 1")).unwrap();
    let each = JOB.replace("five", "each").replace("count = 5", "count = \"per-node\"");
    fs::write(env.path("each.toml"), each).unwrap();
    control.cli(&["job", "apply", "each.toml"]).exits_with(0);
    control.cli(&["job", "apply", "one.toml"]).exits_with(0);
    within(PROVISION_TIMEOUT, "the worker is connected", || (workers(&control) == 1).then_some(()));
    control.cli(&["data", "create", "results", "--copies", "1"]).exits_with(0);
    control.cli(&["data", "put", "results/one", "one.toml"]).exits_with(0);

    let role = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &control.listen()];
    let dir = env.path("disk");
    let disk = ["--drivers.data.folder", dir.to_str().unwrap(), "--drivers.data.bytes-max", "100MiB"];
    let permanent = env.agent("permanent", &[&role[..], &disk].concat());
    permanent.wait_until_ready();
    control.cli(&["job", "rm", "five"]).exits_with(0);
    within(PROVISION_TIMEOUT, "the machine is stopped", || env.path("stopped").exists().then_some(()));
    let read = control.cli(&["data", "get", "results/one"]).exits_with(0);
    assert_eq!(read.out, fs::read_to_string(env.path("one.toml")).unwrap());
}

#[test]
fn a_batch_that_only_a_future_worker_fits_waits_with_the_reason_of_the_provider() {
    let env = TestEnv::new();
    let status = env.path("status");
    write_executable(&status, "#!/bin/sh\ncat \"${0%/*}\"/machines\n");
    let start = "#!/bin/sh\necho $PHALANX_NODE pending sold out >> 'PLACE'/machines\n";
    let root = env.path("");
    let small = ["--drivers.process.programs", "echo", "--drivers.process.roots", root.to_str().unwrap()];
    let flags = ["--resources", "cores=1", "--provision.status", status.to_str().unwrap()];
    let control = control(&env, [start, STOP], &[small, flags].concat());
    control
        .cli(&["batch", "run", "-d", "--name=b", "--cores=8", "--range=1..2", "--", "echo", "{}"])
        .exits_with(0);
    within(PROVISION_TIMEOUT, "the reason is shown", || {
        control.cli(&["batch", "describe", "b"]).out.contains("sold out").then_some(())
    });
}

#[test]
fn the_output_of_a_failed_start_is_shown_and_the_machine_is_cleaned_up() {
    let env = TestEnv::new();
    let start = "#!/bin/sh\nyes noise | head -c 300000\nprintf 'the \\033quota is used up\\n' >&2\nexit 7\n";
    let control = control(&env, [start, "#!/bin/sh\ntouch 'PLACE'/stopped\n"], &["--provision.min", "1"]);
    let notice = within(PROVISION_TIMEOUT, "the status has a notice", || {
        control.status()["notices"][0]["text"].as_str().map(str::to_owned)
    });
    assert!(notice.contains("exit status: 7") && notice.ends_with("the quota is used up"), "{notice}");
    assert!(notice.len() < 1_200, "{notice}");
    assert!(env.path("stopped").exists());
    assert!(control.cli(&["doctor"]).exits_with(1).out.contains("quota"));
    assert!(
        !control.cli(&["events"]).out.contains("quota"),
        "events reach every worker, so they must not contain the output"
    );
}
