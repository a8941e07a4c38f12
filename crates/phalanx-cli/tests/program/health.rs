//! Tests how a job's health check gates a rolling update, and what happens to a task that fails the check.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::spawn;

use serde_json::Value;

use crate::agents::{TestEnv, eventually, unique_seconds};
use crate::workers::Cluster;

/// A job whose health check passes if the file named by `$FILE` exists. Each check appends a line to
/// `looks-$FILE`.
const JOB: &str = r#"
name = "web"
count = 2
restart = { when = "never" }
update = { healthy-after = "100ms" }

[health]
command = ["sh", "-c", "echo look >> looks-$FILE; test -e $FILE || { echo no $FILE; exit 4; }"]
every = "100ms"
timeout = "1m"
failures-max = 2
start-period = "1h"

[process]
program = "sleep"
arguments = ["600"]
environment = { FILE = "one" }
"#;

/// Returns `JOB` with one instance, a different health check, and no start period.
fn job_with(check: &str) -> String {
    let (head, rest) = JOB.split_once("command = ").unwrap();
    let (_, rest) = rest.split_once('\n').unwrap();
    let rest = rest.replace("\"1h\"", "\"0s\"");
    format!("{head}{check}\n{rest}").replace("count = 2", "count = 1")
}

fn apply(env: &TestEnv, cluster: &Cluster, job: &str) {
    fs::write(env.path("web.toml"), job).unwrap();
    cluster.cli(&["job", "apply", "web.toml"]).exits_with(0);
}

fn described(cluster: &Cluster) -> Value {
    cluster.cli(&["job", "describe", "web", "-o", "json"]).json()
}

/// Returns the number of instances that are running this task version.
fn running(job: &Value, task_version: u64) -> usize {
    let runs = |one: &&Value| one["state"] == "running" && one["task_version"] == task_version;
    job["instances"].as_array().unwrap().iter().filter(runs).count()
}

/// Waits until an instance has failed, and returns the reason.
fn wait_for_failure(cluster: &Cluster) -> String {
    eventually("a task fails its check", || {
        let job = described(cluster);
        let mut instances = job["instances"].as_array().unwrap().iter();
        let failed = instances.find(|instance| instance["state"] == "failed")?;
        Some(failed["ended"].as_array().unwrap().last().unwrap()["reason"].as_str().unwrap().to_owned())
    })
}

#[test]
fn update_continues_once_the_new_task_passes_its_check() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    fs::write(env.path("work/one"), "").unwrap();
    fs::write(env.path("web.toml"), JOB).unwrap();
    let applied = cluster.cli(&["job", "apply", "web.toml", "--wait=1m"]).exits_with(0);
    assert_eq!(running(&described(&cluster), 1), 2, "{applied:?}");
    let shown = cluster.cli(&["job", "describe", "web"]).exits_with(0).out;
    assert!(shown.contains("\nhealth    sh -c echo look") && !shown.contains("\nwhere"), "{shown}");
    assert!(shown.contains("running (healthy)"), "{shown}");
    let file = cluster.cli(&["job", "show", "web"]).exits_with(0);
    assert!(file.err.is_empty() && file.out.contains("\n[health]\ncommand = "), "{file:?}");

    apply(&env, &cluster, &JOB.replace("\"one\"", "\"two\""));
    eventually("the new task has been checked five times", || {
        let checks = fs::read_to_string(env.path("work/looks-two")).unwrap_or_default();
        (checks.lines().count() >= 5).then_some(())
    });
    let job = described(&cluster);
    assert_eq!((running(&job, 1), running(&job, 2)), (1, 1), "{job:#}");
    let reader = crate::permissions::login(&env, &cluster, "read");
    eventually("a reader sees the failing check, without its command", || {
        let shown = reader("job describe web").exits_with(0).out;
        assert!(shown.contains("\nhealth    hidden\n"), "{shown}");
        shown.contains("running (unhealthy)").then_some(())
    });
    cluster.cli(&["job", "apply", "web.toml", "--wait=1s"]).exits_with(1);
    fs::write(env.path("work/two"), "").unwrap();
    eventually("the other instance is updated", || (running(&described(&cluster), 2) == 2).then_some(()));

    // Without a start period, the first new task fails, and the other instance is not replaced.
    apply(&env, &cluster, &JOB.replace("\"one\"", "\"three\"").replace("\"1h\"", "\"0s\""));
    let why = wait_for_failure(&cluster);
    assert_eq!(why, "its health check command has failed 2 times in a row");
    assert!(cluster.cli(&["job", "describe", "web"]).out.contains("exit code 4: no three"));
    assert_eq!(running(&described(&cluster), 2), 1);
}

/// Returns the number of processes that have this command-line argument.
fn processes_with(wanted: &str) -> usize {
    let matches = |entry: &fs::DirEntry| {
        // A process may exit while its entry is being read.
        let line = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        line.split(|byte| *byte == 0).any(|argument| argument == wanted.as_bytes())
    };
    fs::read_dir("/proc").unwrap().flatten().filter(matches).count()
}

#[test]
fn hanging_or_flooding_check_is_killed_with_its_children() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let seconds = unique_seconds();
    for command in [format!("sleep {seconds} & sleep {seconds}"), format!("sleep {seconds} & cat /dev/zero")]
    {
        let check = format!("command = [\"sh\", \"-c\", \"{command}\"]");
        apply(&env, &cluster, &job_with(&check).replace("\"1m\"", "\"300ms\""));
        assert!(wait_for_failure(&cluster).starts_with("its health check command has failed"));
        assert!(cluster.cli(&["job", "describe", "web"]).out.contains("no response within 300ms"));
        eventually("all processes of the check have exited", || {
            (processes_with(&seconds) == 0).then_some(())
        });
        cluster.cli(&["job", "rm", "web", "--wait=1m"]).exits_with(0);
    }
    apply(&env, &cluster, &job_with("command = [\"nothing\"]"));
    let why = wait_for_failure(&cluster);
    assert!(why.contains("not started") && why.contains("does not allow the program \"nothing\""), "{why}");
}

/// Starts an HTTP server that reports healthy until the returned flag is cleared. Also returns its port.
fn server() -> (u16, Arc<AtomicBool>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (port, is_healthy) = (listener.local_addr().unwrap().port(), Arc::new(AtomicBool::new(true)));
    let flag = is_healthy.clone();
    spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let mut line = String::new();
            // A client that only probes the port sends no request.
            let _ = BufReader::new(stream.try_clone().unwrap()).read_line(&mut line);
            let is_healthy = flag.load(Ordering::Relaxed) && line.starts_with("GET /health HTTP/1.1");
            let status = if is_healthy { "200 OK" } else { "503 Service Unavailable" };
            let _ = write!(stream, "HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n");
        }
    });
    (port, is_healthy)
}

#[test]
fn task_fails_when_its_http_check_starts_failing() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let (port, is_healthy) = server();
    let check = job_with(&format!("http = \"{port}/health\"")).replace("\"1m\"", "\"30s\"");
    apply(&env, &cluster, &check);
    eventually("the task is running", || (running(&described(&cluster), 1) == 1).then_some(()));
    is_healthy.store(false, Ordering::Relaxed);
    let why = wait_for_failure(&cluster);
    let expected = format!(
        "its health check (http {port}/health) has failed 2 times in a row: HTTP/1.1 503 Service Unavailable"
    );
    assert_eq!(why, expected);
}

#[test]
fn health_check_of_a_kept_program_resumes_after_an_agent_restart() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    fs::write(env.path("work/one"), "").unwrap();
    apply(
        &env,
        &cluster,
        &JOB.replace("count = 2", "count = 1").replace("[process]", "[process]\nkeep = true"),
    );
    let checks = || fs::read_to_string(env.path("work/looks-one")).unwrap_or_default().lines().count();
    eventually("the check has run", || (checks() > 0).then_some(()));
    cluster.restart_worker(&env);
    let before = checks();
    eventually("the check runs again", || (checks() > before + 1).then_some(()));
    fs::remove_file(env.path("work/one")).unwrap();
    let why = wait_for_failure(&cluster);
    assert!(why.starts_with("its health check command has failed"), "{why}");
}
