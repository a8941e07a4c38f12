//! A small cluster of real agents with a sample job, and its dashboard.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use crate::agents::{Agent, Place, Running, eventually};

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
    place: &'a Place,
    pub(crate) control: Agent<'a>,
    _workers: Vec<Agent<'a>>,
    _dashboard: Running,
    /// The dashboard's URL, including its token.
    pub(crate) link: String,
}

impl<'a> Shop<'a> {
    /// Starts a control node, a dashboard, and one worker for each entry of `labels`.
    pub(crate) fn open(place: &'a Place, labels: &[&str]) -> Self {
        let control = place.agent("control-1", &[]);
        let listen = control.listen();
        let start = |(index, labels): (usize, &&str)| {
            worker(place, &format!("worker-{}", index + 1), &listen, &["--labels", labels])
        };
        let workers: Vec<Agent<'_>> = labels.iter().enumerate().map(start).collect();
        workers.iter().for_each(Agent::wait_until_ready);
        let (dashboard, link) = dashboard(place, "control-1.sock");
        Self { place, control, _workers: workers, _dashboard: dashboard, link }
    }

    /// Applies the job `shop/web` and waits until it is running.
    pub(crate) fn keep_web(&self) {
        fs::write(self.place.path("web.toml"), WEB).unwrap();
        self.control.ask(&["job", "apply", "web.toml", "--wait"]).ends_with(0);
    }

    /// Starts a shell script on a worker, and returns the task's name.
    pub(crate) fn run(&self, worker: &str, script: &str) -> String {
        run(self.place, worker, script)
    }

    /// Returns a node's state, as `phalanx node describe` reports it.
    pub(crate) fn state_of(&self, node: &str) -> String {
        let node = self.control.ask(&["node", "describe", node, "-o", "json"]).json();
        node["state"].as_str().unwrap_or_default().to_owned()
    }
}

/// Starts a shell script on a worker through `control-1`, and returns the task's name.
pub(crate) fn run(place: &Place, worker: &str, script: &str) -> String {
    let asked = ["task", "run", worker, "--socket", "control-1.sock", "--", "sh", "-c", script];
    place.run(&asked).ends_with(0).out.trim().to_owned()
}

/// Starts a worker that is allowed to run shell scripts.
pub(crate) fn worker<'a>(place: &'a Place, name: &str, listen: &str, more: &[&str]) -> Agent<'a> {
    let folder = place.path(&format!("{name}.work"));
    fs::create_dir(&folder).unwrap();
    let node = ["--role", "worker", "--worker-credential-file", "worker", "--discover", listen];
    let programs = ["--drivers.process.programs", "sh", "--drivers.process.roots", folder.to_str().unwrap()];
    place.agent(name, &[&node[..], &programs, more].concat())
}

/// Starts `phalanx ui`, and returns its process and the URL that it prints.
pub(crate) fn dashboard(place: &Place, socket: &str) -> (Running, String) {
    let mut dashboard = place.start(&["ui", "--no-open", "--socket", socket], Stdio::null());
    let mut output = BufReader::new(dashboard.child().stdout.take().unwrap());
    let mut link = String::new();
    output.read_line(&mut link).unwrap();
    assert!(
        link.contains("#token="),
        "{link:?}; {:?}",
        eventually("the dashboard exits", || dashboard.child().try_wait().unwrap())
    );
    (dashboard, link.trim().to_owned())
}
