//! Tests of `--near`: a program starts on a worker that holds its object, and can read the object until it
//! exits, even if the object is replaced or the worker restarts.

use std::fs;
use std::io::{Read, Write};
use std::path::Path;

use rustix::process::Signal;
use serde_json::Value;

use crate::agents::{Agent, CommandOutput, TestEnv, connect_tcp, eventually};

/// A control node and three workers, with a data set that has two replicas.
struct Cluster<'a> {
    env: &'a TestEnv,
    control: Agent,
    workers: Vec<Option<Agent>>,
}

fn worker(env: &TestEnv, control: &Agent, number: usize) -> Agent {
    let (dir, root) = (env.path(&format!("disk-{number}")), env.path(""));
    let listen = format!("phalanx://{}", control.listen());
    let role = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &listen];
    let data = ["--drivers.data.folder", dir.to_str().unwrap(), "--drivers.data.bytes-max", "3GiB"];
    let programs = ["--drivers.process.programs", "sh", "--drivers.process.keep", "--probe", "127.0.0.1:0"];
    let roots = ["--drivers.process.roots", root.to_str().unwrap()];
    env.agent(&format!("disk-{number}"), &[&role[..], &data, &programs, &roots].concat())
}

impl<'a> Cluster<'a> {
    fn new(env: &'a TestEnv) -> Self {
        let control = env.agent("control", &[]);
        let workers: Vec<_> = (0..3).map(|number| Some(worker(env, &control, number))).collect();
        workers.iter().flatten().for_each(Agent::wait_until_ready);
        control.cli(&["data", "create", "films", "--copies", "2"]).exits_with(0);
        Self { env, control, workers }
    }

    /// Runs a shell script with `phalanx task run` through the control node.
    fn run(&self, arguments: &[&str], program: &str) -> CommandOutput {
        let (begin, end) = (["task", "run", "--socket", "control.sock"], ["--", "sh", "-c", program]);
        self.env.run(&[&begin[..], arguments, &end].concat())
    }

    /// Returns the total number of bytes that the workers have sent and received in transfers.
    fn transferred_bytes(&self) -> u64 {
        self.workers.iter().flatten().map(transferred).sum()
    }

    fn number_of(node: &str) -> usize {
        node.strip_prefix("disk-").unwrap().parse().unwrap()
    }

    /// Kills a worker's agent, and restarts it with the same data directory.
    fn restart(&mut self, node: &str) {
        let number = Self::number_of(node);
        let mut killed = self.workers[number].take().unwrap();
        killed.signal(Signal::KILL);
        killed.wait();
        self.workers[number] = Some(worker(self.env, &self.control, number));
        self.workers[number].iter().for_each(Agent::wait_until_ready);
    }

    /// Returns the number of pinned inputs in a worker's data directory.
    fn pinned_inputs(&self, node: &str) -> usize {
        fs::read_dir(self.env.path(node).join("beside")).unwrap().count()
    }
}

/// Reads the address of the agent's probe and metrics endpoint from its log, because the OS chooses the port.
fn probe_address(agent: &Agent) -> String {
    eventually("the probe is bound", || {
        let log = agent.log();
        let line = log.lines().find(|line| line.contains("serving probes"))?;
        Some(line.split("address=").nth(1)?.split_whitespace().next()?.to_owned())
    })
}

fn transferred(agent: &Agent) -> u64 {
    let mut stream = connect_tcp(probe_address(agent));
    write!(stream, "GET /metrics HTTP/1.1\r\nhost: probe\r\nconnection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let values = response.lines().filter(|line| line.starts_with("phalanx_transfer_bytes_total"));
    values.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() as u64).sum()
}

fn write_random_file(path: &Path, bytes: usize) {
    let mut content = vec![0; bytes];
    blake3::Hasher::new().finalize_xof().fill(&mut content);
    fs::write(path, content).unwrap();
}

/// A script that waits for the file `go`, and then compares its pinned input with the uploaded file.
const COMPARE: &str =
    "while [ ! -e go ]; do sleep 0.1; done; cmp \"$PHALANX_DATA\" film.mp4 && echo the same";

fn check_pinned_input(bytes: usize) {
    let env = TestEnv::new();
    let mut cluster = Cluster::new(&env);
    write_random_file(&env.path("film.mp4"), bytes);
    cluster.control.cli(&["data", "put", "films/2026/film.mp4", "film.mp4"]).exits_with(0);
    let uploaded = cluster.transferred_bytes();
    assert!(uploaded >= bytes as u64, "the upload must count as a transfer: {uploaded}");

    let started = cluster.run(&["--near", "films/2026/film.mp4", "--keep", "-o", "json"], COMPARE).json();
    let (task, node) = (started["task"].as_str().unwrap(), started["node"].as_str().unwrap());
    assert_eq!(cluster.transferred_bytes(), uploaded, "starting the task must not transfer the object");
    assert_eq!(cluster.pinned_inputs(node), 1);

    cluster.restart(node);
    fs::write(env.path("other.mp4"), vec![7; 100_000]).unwrap();
    cluster.control.cli(&["data", "put", "films/2026/film.mp4", "other.mp4"]).exits_with(0);
    cluster.control.cli(&["data", "rm", "films", "--set"]).exits_with(0);
    fs::write(env.path("go"), "").unwrap();
    let output = eventually("the program has finished", || {
        let output = cluster.control.cli(&["task", "logs", task]);
        (output.code == 0 && !output.out.is_empty()).then_some(output)
    });
    assert_eq!(output.out, "the same\n", "{output:?}");
    eventually("the pinned input is released", || (cluster.pinned_inputs(node) == 0).then_some(()));
}

#[test]
fn program_can_read_its_object_until_it_exits() {
    check_pinned_input(3_000_000);
}

#[test]
#[ignore = "by hand: writes a gigabyte to disk three times"]
fn program_can_read_a_gigabyte_object_until_it_exits() {
    check_pinned_input(1 << 30);
}

#[test]
fn worker_without_the_object_does_not_run_the_task() {
    let env = TestEnv::new();
    let cluster = Cluster::new(&env);
    fs::write(env.path("cat.jpg"), "meow").unwrap();
    cluster.control.cli(&["data", "put", "films/cat.jpg", "cat.jpg"]).exits_with(0);
    let explained: Value =
        cluster.control.cli(&["task", "explain", "--near", "films/cat.jpg", "-o", "json"]).json();
    let workers = explained["workers"].as_array().unwrap();
    let lacking = |worker: &&Value| worker["words"] == "lacks the object films/cat.jpg";
    let lacks = workers.iter().find(|worker| lacking(worker) && worker["node"] != "control").unwrap();
    let node = lacks["node"].as_str().unwrap();
    assert_eq!(workers.iter().filter(lacking).count(), 1, "{explained:#}");

    let (near, cat) = (["--near", "films/cat.jpg", "--follow"], "cat \"$PHALANX_DATA\"");
    assert_eq!(cluster.run(&near, cat).exits_with(0).out, "meow");
    let refused = cluster.run(&[&[node][..], &near].concat(), cat).exits_with(1);
    assert!(refused.err.contains("the worker no longer has it"), "{refused:?}");
    let none = cluster.run(&["--near", "films/dog.jpg"], cat).exits_with(3);
    assert!(none.err.contains("there is no object \"dog.jpg\""), "{none:?}");
    cluster.run(&["--near", "films"], cat).exits_with(2);
}

#[test]
fn job_runs_on_a_worker_that_holds_its_object() {
    let env = TestEnv::new();
    let mut cluster = Cluster::new(&env);
    let job = "name = \"cats\"\ncount = 1\nnear = \"films/cat.jpg\"\n[process]\nprogram = \"sh\"\n\
               arguments = [\"-c\", \"cat \\\"$PHALANX_DATA\\\"; sleep 600\"]\n";
    fs::write(env.path("cats.toml"), job).unwrap();
    cluster.control.cli(&["job", "apply", "cats.toml"]).exits_with(0);
    eventually("the job reports the missing object", || {
        let output = cluster.control.cli(&["job", "ls"]);
        output.out.contains("lack the object films/cat.jpg").then_some(())
    });
    fs::write(env.path("cat.jpg"), "meow").unwrap();
    cluster.control.cli(&["data", "put", "films/cat.jpg", "cat.jpg"]).exits_with(0);
    let running = |cluster: &Cluster<'_>| {
        eventually("the task is running", || {
            let tasks = cluster.control.cli(&["task", "ls", "-o", "json"]).json();
            let task = tasks["tasks"].as_array()?.iter().find(|task| task["state"] == "running")?.clone();
            let logs = cluster.control.cli(&["task", "logs", task["task"].as_str()?]);
            (logs.out == "meow").then_some(task)
        })
    };
    let task = running(&cluster);
    let node = task["node"].as_str().unwrap().to_owned();
    // The program is not kept across restarts, so a new attempt starts. That attempt must get the object too.
    cluster.restart(&node);
    running(&cluster);
}
