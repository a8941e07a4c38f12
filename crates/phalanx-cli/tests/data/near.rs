//! Tests of `--near`: a program starts on a worker that holds its object, and can read the object until it
//! exits, even if the object is replaced or the worker restarts.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use rustix::process::Signal;
use serde_json::Value;

use crate::agents::{Agent, Place, Said, eventually};

/// A control node and three workers, with a set that has two replicas.
struct Stage<'a> {
    place: &'a Place,
    control: Agent<'a>,
    workers: Vec<Option<Agent<'a>>>,
}

fn worker<'a>(place: &'a Place, control: &Agent<'_>, number: usize) -> Agent<'a> {
    let (folder, root) = (place.path(&format!("disk-{number}")), place.path(""));
    let listen = format!("phalanx://{}", control.listen());
    let told = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &listen];
    let data = ["--drivers.data.folder", folder.to_str().unwrap(), "--drivers.data.bytes-max", "3GiB"];
    let programs = ["--drivers.process.programs", "sh", "--drivers.process.keep", "--probe", "127.0.0.1:0"];
    let roots = ["--drivers.process.roots", root.to_str().unwrap()];
    place.agent(&format!("disk-{number}"), &[&told[..], &data, &programs, &roots].concat())
}

impl<'a> Stage<'a> {
    fn new(place: &'a Place) -> Self {
        let control = place.agent("control", &[]);
        let workers: Vec<_> = (0..3).map(|number| Some(worker(place, &control, number))).collect();
        workers.iter().flatten().for_each(Agent::wait_until_ready);
        control.ask(&["data", "create", "films", "--copies", "2"]).ends_with(0);
        Self { place, control, workers }
    }

    /// Runs a shell script with `phalanx task run` through the control node.
    fn run(&self, arguments: &[&str], program: &str) -> Said {
        let (begin, end) = (["task", "run", "--socket", "control.sock"], ["--", "sh", "-c", program]);
        self.place.run(&[&begin[..], arguments, &end].concat())
    }

    /// Returns the total number of bytes that the workers have sent and received in transfers.
    fn moved(&self) -> u64 {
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
        killed.end();
        self.workers[number] = Some(worker(self.place, &self.control, number));
        self.workers[number].iter().for_each(Agent::wait_until_ready);
    }

    /// Returns the number of pinned inputs in a worker's data directory.
    fn beside(&self, node: &str) -> usize {
        fs::read_dir(self.place.path(node).join("beside")).unwrap().count()
    }
}

/// Reads the address of the agent's probe and metrics endpoint from its log, because the OS chooses the port.
fn probe_of(agent: &Agent<'_>) -> String {
    eventually("the probe is bound", || {
        let log = agent.log();
        let line = log.lines().find(|line| line.contains("serving probes"))?;
        Some(line.split("address=").nth(1)?.split_whitespace().next()?.to_owned())
    })
}

fn transferred(agent: &Agent<'_>) -> u64 {
    let mut stream = TcpStream::connect(probe_of(agent)).unwrap();
    write!(stream, "GET /metrics HTTP/1.1\r\nhost: probe\r\nconnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let values = answer.lines().filter(|line| line.starts_with("phalanx_transfer_bytes_total"));
    values.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() as u64).sum()
}

fn film(path: &Path, bytes: usize) {
    let mut content = vec![0; bytes];
    blake3::Hasher::new().finalize_xof().fill(&mut content);
    fs::write(path, content).unwrap();
}

/// A script that waits for the file `go`, and then compares its pinned input with the uploaded file.
const COMPARE: &str =
    "while [ ! -e go ]; do sleep 0.1; done; cmp \"$PHALANX_DATA\" film.mp4 && echo the same";

fn story(bytes: usize) {
    let place = Place::new();
    let mut stage = Stage::new(&place);
    film(&place.path("film.mp4"), bytes);
    stage.control.ask(&["data", "put", "films/2026/film.mp4", "film.mp4"]).ends_with(0);
    let moved = stage.moved();
    assert!(moved >= bytes as u64, "the upload must count as a transfer: {moved}");

    let started = stage.run(&["--near", "films/2026/film.mp4", "--keep", "-o", "json"], COMPARE).json();
    let (task, node) = (started["task"].as_str().unwrap(), started["node"].as_str().unwrap());
    assert_eq!(stage.moved(), moved, "starting the task must not transfer the object");
    assert_eq!(stage.beside(node), 1);

    stage.restart(node);
    fs::write(place.path("other.mp4"), vec![7; 100_000]).unwrap();
    stage.control.ask(&["data", "put", "films/2026/film.mp4", "other.mp4"]).ends_with(0);
    stage.control.ask(&["data", "rm", "films", "--set"]).ends_with(0);
    fs::write(place.path("go"), "").unwrap();
    let said = eventually("the program has finished", || {
        let said = stage.control.ask(&["task", "logs", task]);
        (said.code == 0 && !said.out.is_empty()).then_some(said)
    });
    assert_eq!(said.out, "the same\n", "{said:?}");
    eventually("the pinned input is released", || (stage.beside(node) == 0).then_some(()));
}

#[test]
fn a_program_has_its_object_until_it_ends() {
    story(3_000_000);
}

#[test]
#[ignore = "writes a gigabyte to disk three times"]
fn a_program_has_its_gigabyte_until_it_ends() {
    story(1 << 30);
}

#[test]
fn who_lacks_the_object_runs_nothing_beside_it() {
    let place = Place::new();
    let stage = Stage::new(&place);
    fs::write(place.path("cat.jpg"), "meow").unwrap();
    stage.control.ask(&["data", "put", "films/cat.jpg", "cat.jpg"]).ends_with(0);
    let explained: Value =
        stage.control.ask(&["task", "explain", "--near", "films/cat.jpg", "-o", "json"]).json();
    let workers = explained["workers"].as_array().unwrap();
    let lacking = |worker: &&Value| worker["words"] == "lacks the object films/cat.jpg";
    let lacks = workers.iter().find(|worker| lacking(worker) && worker["node"] != "control").unwrap();
    let node = lacks["node"].as_str().unwrap();
    assert_eq!(workers.iter().filter(lacking).count(), 1, "{explained:#}");

    let (near, cat) = (["--near", "films/cat.jpg", "--follow"], "cat \"$PHALANX_DATA\"");
    assert_eq!(stage.run(&near, cat).ends_with(0).out, "meow");
    let refused = stage.run(&[&[node][..], &near].concat(), cat).ends_with(1);
    assert!(refused.err.contains("the worker no longer has it"), "{refused:?}");
    let none = stage.run(&["--near", "films/dog.jpg"], cat).ends_with(3);
    assert!(none.err.contains("there is no object dog.jpg"), "{none:?}");
    stage.run(&["--near", "films"], cat).ends_with(2);
}

#[test]
fn a_job_runs_where_its_object_is() {
    let place = Place::new();
    let mut stage = Stage::new(&place);
    let job = "name = \"cats\"\ncount = 1\nnear = \"films/cat.jpg\"\n[process]\nprogram = \"sh\"\n\
               arguments = [\"-c\", \"cat \\\"$PHALANX_DATA\\\"; sleep 600\"]\n";
    fs::write(place.path("cats.toml"), job).unwrap();
    stage.control.ask(&["job", "apply", "cats.toml"]).ends_with(0);
    eventually("the job reports the missing object", || {
        let said = stage.control.ask(&["job", "ls"]);
        said.out.contains("lack the object films/cat.jpg").then_some(())
    });
    fs::write(place.path("cat.jpg"), "meow").unwrap();
    stage.control.ask(&["data", "put", "films/cat.jpg", "cat.jpg"]).ends_with(0);
    let running = |stage: &Stage<'_>| {
        eventually("the task is running", || {
            let tasks = stage.control.ask(&["task", "ls", "-o", "json"]).json();
            let task = tasks["tasks"].as_array()?.iter().find(|task| task["state"] == "running")?.clone();
            let logs = stage.control.ask(&["task", "logs", task["task"].as_str()?]);
            (logs.out == "meow").then_some(task)
        })
    };
    let task = running(&stage);
    let node = task["node"].as_str().unwrap().to_owned();
    // The program is not kept across restarts, so a new attempt starts, and it must get the object too.
    stage.restart(&node);
    running(&stage);
}
