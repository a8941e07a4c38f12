//! A small cluster of real agents with a sample job, and its dashboard.

use std::fs;
use std::io::{BufRead, Read, Write};
use std::net::TcpStream;
use std::process::Stdio;

use crate::agents::{Agent, Running, TestEnv, eventually};

/// A job with two long-running instances that each print one line.
const WEB: &str = r#"
name = "shop/web"
count = 2

[process]
program = "sh"
arguments = ["-c", "echo open; exec sleep 600"]

[update]
healthy-after = "1s"
"#;

/// A control node, its workers and a dashboard. All of their processes are killed on drop.
pub(crate) struct Shop<'a> {
    env: &'a TestEnv,
    pub(crate) control: Agent,
    _workers: Vec<Agent>,
    _dashboard: Running,
    /// The dashboard's URL, including its token.
    pub(crate) link: String,
}

impl<'a> Shop<'a> {
    /// Starts a control node, a dashboard, and one worker for each entry of `labels`.
    pub(crate) fn start(env: &'a TestEnv, labels: &[&str]) -> Self {
        Self::start_with(env, &[], labels)
    }

    /// Like `start`, with additional flags for the control node.
    pub(crate) fn start_with(env: &'a TestEnv, flags: &[&str], labels: &[&str]) -> Self {
        let control = env.agent("control-1", flags);
        let listen = control.listen();
        let start = |(index, labels): (usize, &&str)| {
            worker(env, &format!("worker-{}", index + 1), &listen, &["--labels", labels])
        };
        let workers: Vec<Agent> = labels.iter().enumerate().map(start).collect();
        workers.iter().for_each(Agent::wait_until_ready);
        let (dashboard, link) = dashboard(env, "control-1.sock");
        Self { env, control, _workers: workers, _dashboard: dashboard, link }
    }

    /// Starts another worker, which stores replicas, and waits until it is ready.
    pub(crate) fn data_worker(&self, name: &str) -> Agent {
        let worker = data_worker(self.env, name, &self.control.listen(), &[]);
        worker.wait_until_ready();
        worker
    }

    /// Applies the job `shop/web` and waits until it is running.
    pub(crate) fn apply_web(&self) {
        fs::write(self.env.path("web.toml"), WEB).unwrap();
        self.control.cli(&["job", "apply", "web.toml", "--wait"]).exits_with(0);
    }

    /// Starts a shell script on a worker, and returns the task's name.
    pub(crate) fn run(&self, worker: &str, script: &str) -> String {
        run(self.env, worker, script)
    }

    /// Returns a node's state, as `phalanx node describe` reports it.
    pub(crate) fn state_of(&self, node: &str) -> String {
        let node = self.control.cli(&["node", "describe", node, "-o", "json"]).json();
        node["state"].as_str().unwrap_or_default().to_owned()
    }
}

/// Starts a shell script on a worker through `control-1`, and returns the task's name.
pub(crate) fn run(env: &TestEnv, worker: &str, script: &str) -> String {
    let args = ["task", "run", worker, "--socket", "control-1.sock", "--", "sh", "-c", script];
    env.run(&args).exits_with(0).out.trim().to_owned()
}

/// Starts a worker that is allowed to run shell scripts.
pub(crate) fn worker(env: &TestEnv, name: &str, listen: &str, more: &[&str]) -> Agent {
    let dir = env.path(&format!("{name}.work"));
    fs::create_dir(&dir).unwrap();
    let node = ["--role", "worker", "--worker-credential-file", "worker", "--discover", listen];
    let programs = ["--drivers.process.programs", "sh", "--drivers.process.roots", dir.to_str().unwrap()];
    env.agent(name, &[&node[..], &programs, more].concat())
}

/// Starts a worker that also stores replicas.
pub(crate) fn data_worker(env: &TestEnv, name: &str, listen: &str, more: &[&str]) -> Agent {
    let disk = env.path(&format!("{name}.disk"));
    let data = ["--drivers.data.folder", disk.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
    worker(env, name, listen, &[more, &data].concat())
}

/// Connects an MQTT 3.1.1 client without a keep-alive interval.
pub(crate) fn mqtt_client(control: &Agent, id: &str) -> TcpStream {
    let address = format!("127.0.0.1:{}", control.mqtt_port("mqtt"));
    let length = u8::try_from(id.len()).unwrap();
    let connect = [&[0x10, 12 + length][..], b"\0\x04MQTT\x04\x02\0\0\0", &[length], id.as_bytes()].concat();
    eventually("the client is accepted", || {
        let (mut stream, mut reply) = (TcpStream::connect(&address).ok()?, [0; 4]);
        stream.write_all(&connect).and_then(|()| stream.read_exact(&mut reply)).ok()?;
        (reply == [0x20, 2, 0, 0]).then_some(stream)
    })
}

/// Returns the URL fragment of a details page, with `name` percent-encoded as the value of `key`.
pub(crate) fn fragment(page: &str, key: &str, name: &str) -> String {
    format!("#/{page}?{key}={}", name.replace('/', "%2F").replace('#', "%23"))
}

/// Starts `phalanx ui`, and returns its process and the URL that it prints.
pub(crate) fn dashboard(env: &TestEnv, socket: &str) -> (Running, String) {
    let mut dashboard = env.start(&["ui", "--no-open", "--socket", socket], Stdio::null());
    let mut output = dashboard.child().take_stdout();
    let mut link = String::new();
    output.read_line(&mut link).unwrap();
    assert!(
        link.contains("#token="),
        "{link:?}; {:?}",
        eventually("the dashboard exits", || dashboard.child().try_wait().unwrap())
    );
    (dashboard, link.trim().to_owned())
}
