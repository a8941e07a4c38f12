//! A test cluster of one control node and one worker with the key-value, file and process drivers enabled.

use std::fs;

use rustix::process::Signal;

use crate::agents::{Agent, CommandOutput, TestEnv, eventually};

/// The worker's configuration. `PLACE` stands for the test's directory.
const DRIVERS: &str = r#"
cluster = "media"
role = "worker"
worker-credential-file = "worker"
labels = "core;group=a"

[drivers.kv]
enabled = true

[drivers.files]
read-write = ["box=PLACE/box"]
read = ["shelf=PLACE/shelf"]

[drivers.process]
programs = ["sh", "sleep", "cat"]
roots = ["PLACE/work"]
programs-max = 200
keep = true
"#;

/// A cluster of `control-1` and `worker-1`.
pub(crate) struct Cluster {
    pub(crate) control: Agent,
    /// The agent of `worker-1`, which is killed when the cluster is dropped.
    pub(crate) worker: Agent,
    /// The address on which the control node listens.
    pub(crate) listen: String,
}

impl Cluster {
    pub(crate) fn start(env: &TestEnv) -> Self {
        Self::with_drivers(env, DRIVERS)
    }

    /// Starts a worker that allows bash, and may write anywhere in the test's directory.
    pub(crate) fn start_with_bash(env: &TestEnv) -> Self {
        let drivers = DRIVERS.replace("\"sh\"", "\"bash\", \"sed\"");
        Self::with_drivers(env, &drivers.replace("\"PLACE/work\"", "\"PLACE/work\", \"PLACE\""))
    }

    fn with_drivers(env: &TestEnv, drivers: &str) -> Self {
        for dir in ["box", "shelf", "work"] {
            fs::create_dir(env.path(dir)).unwrap();
        }
        let dir = env.path("");
        let dir = dir.to_str().unwrap().trim_end_matches('/');
        fs::write(env.path("worker.toml"), drivers.replace("PLACE", dir)).unwrap();
        let control = env.agent("control-1", &[]);
        control.wait_until_ready();
        let listen = control.listen();
        let worker = start_worker(env, "worker-1", &listen);
        let cluster = Self { control, worker, listen };
        eventually("the worker is listed", || (cluster.status() == "ready").then_some(()));
        cluster
    }

    /// Kills the worker, restarts it, and waits until it is ready.
    pub(crate) fn restart_worker(&mut self, env: &TestEnv) {
        self.worker.signal(Signal::KILL);
        self.worker.wait();
        self.worker = start_worker(env, "worker-1", &self.listen);
        eventually("the worker is ready again", || (self.status() == "ready").then_some(()));
    }

    /// Runs a CLI command against the control node.
    pub(crate) fn cli(&self, arguments: &[&str]) -> CommandOutput {
        self.control.cli(arguments)
    }

    /// Applies a job whose tasks fail, and returns the output of the failed `job apply --wait`. Retries,
    /// because the wait can succeed while the program is still running.
    pub(crate) fn apply_failing(&self, file: &str) -> CommandOutput {
        eventually("the job has failed", || {
            let output = self.cli(&["job", "apply", file, "--wait=30s"]);
            (output.code == 1).then_some(output)
        })
    }

    /// Returns the status of `worker-1` according to the control node.
    pub(crate) fn status(&self) -> String {
        let nodes = self.cli(&["node", "ls", "-o", "json"]).json();
        let worker =
            nodes["nodes"].as_array().unwrap().iter().find(|node| node["node"] == "worker-1").cloned();
        let status = worker.map(|node| node["worker"]["status"].clone()).unwrap_or_default();
        status.as_str().unwrap_or_default().to_owned()
    }
}

/// Starts a worker with the configuration that `Cluster::start` has written, and waits until it is ready.
pub(crate) fn start_worker(env: &TestEnv, node: &str, listen: &str) -> Agent {
    let role = ["--role", "worker", "--config", "worker.toml", "--discover", listen];
    let worker = env.agent(node, &role);
    worker.wait_until_ready();
    worker
}

/// Builds the arguments of a command to `control-1`: `before`, the socket, and then `--` and `after` if there
/// are any.
pub(crate) fn via_control<'a>(before: &[&'a str], after: &[&'a str]) -> Vec<&'a str> {
    let dashes: &[&str] = if after.is_empty() { &[] } else { &["--"] };
    [before, &["--socket", "control-1.sock"], dashes, after].concat()
}
