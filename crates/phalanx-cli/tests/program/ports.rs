//! Tests the named ports of jobs, and the automatic rollback of a failed update.

use std::fs;

use rustix::process::Signal;
use test_kit::free_port;

use crate::agents::{Agent, TestEnv, eventually};
use crate::workers::Cluster;

/// A job whose tasks append their port to `ports-NAME`, once from the variable and once from the placeholder.
const HOLDER: &str = r#"
name = "NAME"
count = 1
where = "narrow"
ports = ["http"]

[process]
program = "sh"
arguments = ["-c", "echo $PHALANX_PORT_HTTP {port.http} >> ports-NAME; while test -e ports-NAME; do sleep 1; done"]
keep = true
"#;

/// Starts a worker whose range has only `port`.
fn narrow_worker(env: &TestEnv, cluster: &Cluster, node: &str, port: &str) -> Agent {
    let config = ["--role", "worker", "--config", "worker.toml", "--discover", &cluster.listen];
    let worker =
        env.agent(node, &[&config[..], &["--labels", "narrow", "--drivers.port-range", port]].concat());
    worker.wait_until_ready();
    worker
}

#[test]
fn a_kept_program_holds_its_port_and_the_next_job_waits_for_another_worker() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let apply = |name: &str| {
        fs::write(env.path("job.toml"), HOLDER.replace("NAME", name)).unwrap();
        cluster.cli(&["job", "apply", "job.toml"]).exits_with(0);
    };
    let has_port = |name: &str, port: &str| {
        let read = || fs::read_to_string(env.path(&format!("work/ports-{name}"))).ok();
        let written = eventually("the task has started", || read().filter(|text| text.ends_with('\n')));
        assert_eq!(written, format!("{port} {port}\n"));
    };
    let (first, second) = (free_port().to_string(), free_port().to_string());
    let mut worker = narrow_worker(&env, &cluster, "worker-2", &first);
    apply("one");
    has_port("one", &first);

    worker.signal(Signal::KILL);
    worker.wait();
    let _restarted = narrow_worker(&env, &cluster, "worker-2", &first);
    apply("two");
    eventually("the job says why it waits", || {
        let shown = cluster.cli(&["job", "describe", "two"]).out;
        if shown.contains("enough free ports (drivers.port-range)") { Ok(()) } else { Err(shown) }
    });
    let _other = narrow_worker(&env, &cluster, "worker-3", &second);
    has_port("two", &second);
    has_port("one", &first);
    ["work/ports-one", "work/ports-two"]
        .into_iter()
        .for_each(|file| fs::remove_file(env.path(file)).unwrap());
}

/// A job whose task starts, and becomes healthy, only if the file `FILE` exists.
const REVERTING: &str = r#"
name = "web"
count = 1
update = { healthy-after = "100ms", auto-revert = true }
health = { command = ["sh", "-c", "test -e FILE"], every = "100ms", timeout = "1m", failures-max = 99999 }

[process]
program = "sh"
arguments = ["-c", "test -e FILE && exec sleep 600"]
"#;

#[test]
fn a_failed_update_is_reverted_once() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let apply = |file: &str| {
        fs::write(env.path("web.toml"), REVERTING.replace("FILE", file)).unwrap();
        cluster.cli(&["job", "apply", "web.toml", "--wait=1m"])
    };
    let changes = || {
        let history = cluster.cli(&["job", "history", "web", "-o", "json"]).json();
        let entries = history.as_array().unwrap().iter().rev();
        entries.map(|entry| entry["change"].as_str().unwrap()).collect::<Vec<_>>().join(" ")
    };
    fs::write(env.path("work/good"), "").unwrap();
    apply("good").exits_with(0);
    let reverted = apply("bad").exits_with(1).err;
    assert!(reverted.contains("was reverted") && reverted.contains("is running"), "{reverted}");
    // The only other definition is known to fail.
    cluster.cli(&["job", "rollback", "web"]).exits_with(3);
    assert_eq!(changes(), "created new-task reverted");

    // A task that fails in the restored version too pauses the update.
    fs::remove_file(env.path("work/good")).unwrap();
    apply("bad").exits_with(1);
    eventually("the restored version has paused", || {
        let job = cluster.cli(&["job", "describe", "web"]).out;
        if job.contains("paused") && !job.contains("reverting") { Ok(()) } else { Err(job) }
    });
    assert_eq!(changes(), "created new-task reverted new-task reverted");
}
