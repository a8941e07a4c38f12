//! Tests a job while its cluster is restarted: one worker at a time with and without a drain, and then all
//! nodes at once.
//!
//! Running instances are counted in the OS process table, independently of what the cluster reports.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::agents::{Agent, TestEnv, unique_seconds, within};

const CONTROLS: [&str; 3] = ["control-1", "control-2", "control-3"];
const WORKERS: [&str; 5] = ["worker-1", "worker-2", "worker-3", "worker-4", "worker-5"];

/// The job's number of instances, of which `MAX_PARALLEL` may move at a time.
const COUNT: usize = 8;
const MAX_PARALLEL: usize = 1;

/// How long an instance may be missing after its worker has shut down gracefully.
const RESCHEDULE_TIMEOUT: Duration = Duration::from_secs(15);

/// A job with the default `on-lost` policy: an instance is replaced only when its task is known to have
/// ended.
const JOB: &str = r#"
name = "web"
count = COUNT
update = { max-parallel = MAX_PARALLEL, healthy-after = "500ms" }

[process]
program = "sleep"
arguments = ["SECONDS"]
"#;

const WORKER: &str = r#"
cluster = "media"
role = "worker"
worker-credential-file = "worker"

[drivers.process]
programs = ["sleep"]
roots = ["PLACE/work"]
"#;

/// Continuously counts the job's running processes in a background thread.
struct ProcessCounter {
    seconds: String,
    fewest: Arc<AtomicUsize>,
    should_stop: Arc<AtomicBool>,
    watch: Option<JoinHandle<()>>,
}

impl ProcessCounter {
    /// Starts counting. The argument of `sleep` is unique, so other tests do not interfere.
    fn new() -> Self {
        let seconds = unique_seconds();
        let (fewest, should_stop) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
        let watched = (seconds.clone(), fewest.clone(), should_stop.clone());
        let watch = spawn(move || {
            let (seconds, fewest, should_stop) = watched;
            while !should_stop.load(Ordering::Relaxed) {
                fewest.fetch_min(programs(&seconds), Ordering::Relaxed);
                // The sampling interval.
                sleep(Duration::from_millis(20));
            }
        });
        Self { seconds, fewest, should_stop, watch: Some(watch) }
    }

    fn now(&self) -> usize {
        programs(&self.seconds)
    }

    /// Runs `action`, and returns the lowest number of processes seen meanwhile.
    fn fewest_while(&self, action: impl FnOnce()) -> usize {
        self.fewest.store(self.now(), Ordering::Relaxed);
        action();
        self.fewest.load(Ordering::Relaxed).min(self.now())
    }
}

impl Drop for ProcessCounter {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
        // If the thread panicked, its message has already been printed.
        let _ = self.watch.take().map(JoinHandle::join);
    }
}

/// Returns the number of `sleep` processes that have this argument.
fn programs(seconds: &str) -> usize {
    let matches = |entry: &fs::DirEntry| {
        // A process may exit while its entry is being read.
        let line = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let mut args = line.split(|byte| *byte == 0);
        args.next().is_some_and(|program| program.ends_with(b"sleep"))
            && args.next() == Some(seconds.as_bytes())
    };
    fs::read_dir("/proc").unwrap().flatten().filter(matches).count()
}

fn control(env: &TestEnv, node: &str) -> Agent {
    env.agent(node, &["--expected-controls", "3", "--discover", &registry(env)])
}

fn worker(env: &TestEnv, node: &str) -> Agent {
    env.agent(node, &["--role", "worker", "--config", "worker.toml", "--discover", &registry(env)])
}

/// Returns the discovery address of a registry directory. Nodes need it because their ports change with every
/// start.
fn registry(env: &TestEnv) -> String {
    format!("phalanx://{};discover=registry", env.path("nodes").display())
}

fn job(control: &Agent) -> Value {
    control.cli(&["job", "describe", "web", "-o", "json"]).json()
}

/// Waits until every instance is running, according to both the process table and the control node.
fn wait_until_placed(control: &Agent, count: &ProcessCounter) {
    within(RESCHEDULE_TIMEOUT, "each instance runs once", || {
        let output = control.cli(&["job", "describe", "web", "-o", "json"]);
        let is_placed = output.code == 0 && output.json()["status"] == "placed";
        (is_placed && count.now() == COUNT).then_some(())
    });
}

/// Returns the number of instances on a worker, according to the control node.
fn instances_on(control: &Agent, node: &str) -> usize {
    let job = job(control);
    job["instances"].as_array().unwrap().iter().filter(|instance| instance["node"] == node).count()
}

#[test]
fn job_keeps_its_count_while_every_node_is_restarted() {
    let env = TestEnv::new();
    fs::create_dir(env.path("work")).unwrap();
    let dir = env.path("");
    let dir = dir.to_str().unwrap().trim_end_matches('/');
    fs::write(env.path("worker.toml"), WORKER.replace("PLACE", dir)).unwrap();
    let count = ProcessCounter::new();
    let text = JOB.replace("COUNT", &COUNT.to_string()).replace("MAX_PARALLEL", &MAX_PARALLEL.to_string());
    fs::write(env.path("web.toml"), text.replace("SECONDS", &count.seconds)).unwrap();

    let mut controls = CONTROLS.map(|node| control(&env, node));
    let mut workers = WORKERS.map(|node| worker(&env, node));
    controls.iter().chain(&workers).for_each(Agent::wait_until_ready);
    controls[0].cli(&["job", "apply", "web.toml", "--wait=30s"]).exits_with(0);
    wait_until_placed(&controls[0], &count);

    restart_with_drain(&env, &controls[1], &mut workers, &count);
    restart_without_drain(&env, &controls[2], &mut workers, &count);

    controls.iter().chain(&workers).for_each(|agent| agent.signal(Signal::TERM));
    controls.iter_mut().chain(&mut workers).for_each(|agent| agent.exits_with(0));
    assert_eq!(count.now(), 0, "programs must end with their worker");
    let controls = CONTROLS.map(|node| control(&env, node));
    let workers = WORKERS.map(|node| worker(&env, node));
    controls[0].wait_until_ready();
    assert_eq!(job(&controls[0])["count"], COUNT, "a ready node must know its jobs");
    wait_until_placed(&controls[0], &count);
    drop(workers);
}

/// Drains, stops and restarts each worker in turn, and checks that its tasks move away first.
fn restart_with_drain(env: &TestEnv, control: &Agent, workers: &mut [Agent; 5], count: &ProcessCounter) {
    for (agent, node) in workers.iter_mut().zip(WORKERS) {
        let fewest = count.fewest_while(|| {
            control.cli(&["node", "drain", node, "--deadline", "30s"]).exits_with(0);
            agent.signal(Signal::TERM);
            agent.exits_with(0);
            *agent = worker(env, node);
            agent.wait_until_ready();
            wait_until_placed(control, count);
        });
        assert!(
            fewest >= COUNT - MAX_PARALLEL,
            "{fewest} ran while {node} was restarted: {:#}",
            job(control)
        );
    }
    check_end_reasons(&job(control));
}

/// Stops each worker in turn with SIGTERM and restarts it, and checks that only its own tasks are briefly
/// missing.
fn restart_without_drain(env: &TestEnv, control: &Agent, workers: &mut [Agent; 5], count: &ProcessCounter) {
    for (agent, node) in workers.iter_mut().zip(WORKERS) {
        let hosted = instances_on(control, node);
        let fewest = count.fewest_while(|| {
            agent.signal(Signal::TERM);
            agent.exits_with(0);
            wait_until_placed(control, count);
        });
        assert!(fewest >= COUNT - hosted, "{node} had {hosted}, and {fewest} were left: {:#}", job(control));
        *agent = worker(env, node);
        agent.wait_until_ready();
    }
    check_end_reasons(&job(control));
}

/// Asserts that every ended attempt was killed or was refused by a departing worker, and that its reason
/// mentions the worker.
fn check_end_reasons(job: &Value) {
    let instances = job["instances"].as_array().unwrap();
    let ended: Vec<&Value> = instances.iter().flat_map(|one| one["ended"].as_array().unwrap()).collect();
    assert!(!ended.is_empty(), "{job:#}");
    for end in ended {
        let reason = end["reason"].as_str().unwrap();
        let was_refused = end["state"] == "failed" && reason.contains("was not executed");
        assert!(end["state"] == "killed" || was_refused, "{job:#}");
        assert!(reason.contains("worker"), "{job:#}");
    }
}
