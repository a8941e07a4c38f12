//! Tests that run programs on a worker, interactively with `exec` and in the background as tasks.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::process::Stdio;

use rustix::process::Signal;
use serde_json::Value;

use crate::agents::{Place, Running, Said, eventually};
use crate::workers::{Cluster, another, at_control};

fn exec(place: &Place, program: &[&str]) -> Said {
    place.run(&at_control(&["exec", "worker-1"], program))
}

#[test]
fn a_program_runs_there_as_if_it_ran_here() {
    let place = Place::new();
    let cluster = Cluster::start(&place);
    let said = exec(&place, &["sh", "-c", "echo out; echo err >&2; exit 7"]).ends_with(7);
    assert_eq!((said.out.as_str(), said.err.as_str()), ("out\n", "err\n"));
    exec(&place, &["sh", "-c", "kill -TERM $$"]).ends_with(143);
    exec(&place, &["sh", "-c", "exit 0"]).ends_with(0);
    let given = ["exec", "worker-1", "--env", "A=b c", "--dir", place.path("work").to_str().unwrap()]
        .map(str::to_owned);
    let given: Vec<&str> = given.iter().map(String::as_str).collect();
    let said = place.run(&at_control(&given, &["sh", "-c", "echo \"$A\"; pwd"])).ends_with(0);
    assert_eq!(said.out, format!("b c\n{}\n", place.path("work").canonicalize().unwrap().display()));

    let denied = exec(&place, &["rm", "-r", "x"]).ends_with(255);
    assert!(denied.err.contains("policy does not allow the program \"rm\""), "{denied:?}");
    let nobody = place.run(&at_control(&["exec", "nobody"], &["sh"])).ends_with(255);
    assert!(nobody.err.contains("no control node knows this worker"), "{nobody:?}");
    let remote =
        ["exec", "worker-1", "--address", &cluster.listen, "--cluster", "media", "--secret-file", "secret"];
    let remote = [&remote[..], &["--", "sh", "-c", "echo far; exit 3"]].concat();
    assert_eq!(place.run(&remote).ends_with(3).out, "far\n");
    let told = place
        .run(&at_control(&["exec", "worker-1", "-o", "json"], &["sh", "-c", "echo a; exit 2"]))
        .ends_with(2);
    let lines: Vec<Value> = told.out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((&lines[0]["text"], &lines[0]["stream"]), (&"a\n".into(), &"stdout".into()), "{told:?}");
    assert_eq!(lines.last().unwrap()["exit"]["code"], 2);
}

#[test]
fn exec_over_the_network_returns_only_after_its_task_has_ended() {
    let place = Place::new();
    let cluster = Cluster::start(&place);
    let remote = ["--address", &cluster.listen, "--cluster", "media", "--secret-file", "secret"];
    for _ in 0..10 {
        place
            .run(&[&["exec", "worker-1", "-n"], &remote[..], &["--", "sh", "-c", ":"]].concat())
            .ends_with(0);
    }
    assert_eq!(cluster.ask(&["task", "ls", "-o", "json"]).json()["tasks"], Value::Array(Vec::new()));
}

#[test]
fn what_is_written_here_is_read_there() {
    let place = Place::new();
    let _cluster = Cluster::start(&place);
    let text: String = (0..40_000).map(|number| format!("{number} bottles\n")).collect();
    fs::write(place.path("input"), &text).unwrap();
    let input = File::open(place.path("input")).unwrap();
    let said = place.start(&at_control(&["exec", "worker-1"], &["cat"]), input.into()).end().ends_with(0);
    assert_eq!(said.out.len(), text.len());
    assert!(said.out == text, "the output must equal the input");
    let mut open = place.start(&at_control(&["exec", "worker-1"], &["cat"]), Stdio::piped());
    let mut input = open.child().stdin.take().unwrap();
    let mut output = BufReader::new(open.child().stdout.take().unwrap());
    for line in ["one\n", "two\n"] {
        input.write_all(line.as_bytes()).unwrap();
        let mut answer = String::new();
        output.read_line(&mut answer).unwrap();
        assert_eq!(answer, line, "the echo must arrive while the input is still open");
    }
    drop(input);
    open.end().ends_with(0);
}

#[test]
fn signals_go_to_the_program_and_a_lost_link_has_a_code() {
    let place = Place::new();
    let mut cluster = Cluster::start(&place);
    let script = "trap 'echo caught; exit 9' INT; echo ready; while :; do sleep 0.1; done";
    let mut running = run_apart(&place, script);
    let mut output = BufReader::new(running.child().stdout.take().unwrap());
    let mut line = String::new();
    output.read_line(&mut line).unwrap();
    assert_eq!(line, "ready\n");
    running.signal(Signal::INT);
    let mut rest = String::new();
    output.read_to_string(&mut rest).unwrap();
    assert_eq!((rest.as_str(), running.end().code), ("caught\n", 9));

    let script = "trap 'echo deaf' INT; echo ready; while :; do sleep 0.1; done";
    let mut running = run_apart(&place, script);
    let mut output = BufReader::new(running.child().stdout.take().unwrap());
    let mut line = String::new();
    output.read_line(&mut line).unwrap();
    running.signal(Signal::INT);
    output.read_line(&mut line).unwrap();
    assert_eq!(line, "ready\ndeaf\n");
    running.signal(Signal::INT);
    running.end().ends_with(130);
    eventually("the second SIGINT has killed the remote program", || {
        (cluster.ask(&["task", "ls", "-o", "json"]).json()["tasks"].as_array()?.is_empty()).then_some(())
    });

    let mut running = place.start(
        &at_control(&["exec", "-n", "worker-1"], &["sh", "-c", "echo ready; sleep 60"]),
        Stdio::null(),
    );
    let mut line = String::new();
    BufReader::new(running.child().stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    cluster.control.signal(Signal::KILL);
    cluster.control.end();
    let lost = running.end().ends_with(255);
    assert!(lost.err.contains("may still be running"), "{lost:?}");
}

fn first_line(running: &mut Running) -> String {
    let mut line = String::new();
    BufReader::new(running.child().stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    line
}

/// Starts a shell script on `worker-1` with `exec`, without standard input.
fn run_apart(place: &Place, script: &str) -> Running {
    place.start(&at_control(&["exec", "-n", "worker-1"], &["sh", "-c", script]), Stdio::null())
}

fn until_nothing_runs(cluster: &Cluster<'_>) {
    eventually("no task is running", || {
        (cluster.ask(&["task", "ls", "-o", "json"]).json()["tasks"].as_array()?.is_empty()).then_some(())
    });
}

#[test]
fn a_program_that_nobody_listens_to_is_ended() {
    let place = Place::new();
    let cluster = Cluster::start(&place);
    let script = "while :; do echo more; sleep 0.02; done";
    let mut running = run_apart(&place, script);
    assert_eq!(first_line(&mut running), "more\n");
    drop(running.child().stdout.take());
    running.end().ends_with(0);
    until_nothing_runs(&cluster);
}

#[test]
fn a_program_started_for_good_outlives_its_terminal() {
    let place = Place::new();
    let _cluster = Cluster::start(&place);
    let script = "echo ready; while [ ! -e go ]; do sleep 0.05; done; exit 3";
    let mut running = place.start_for_good(&at_control(&["exec", "-n", "worker-1"], &["sh", "-c", script]));
    assert_eq!(first_line(&mut running), "ready\n");
    running.signal(Signal::HUP);
    fs::write(place.path("work/go"), "").unwrap();
    running.end().ends_with(3);
}

#[test]
fn a_program_is_a_task_with_a_log() {
    let place = Place::new();
    let cluster = Cluster::start(&place);
    let script = "echo first; while [ ! -e go ]; do sleep 0.05; done; echo last; exit 4";
    let run = at_control(&["task", "run", "worker-1"], &["sh", "-c", script]);
    let name = place.run(&run).ends_with(0).out.trim().to_owned();
    assert!(name.starts_with("worker-1/control-1@"), "{name}");
    let listed = cluster.ask(&["task", "ls", "-o", "json"]).json();
    assert_eq!(listed["tasks"][0]["task"], name.as_str(), "{listed}");
    let number = name.rsplit('#').next().unwrap();
    eventually("the log has the first line", || {
        (cluster.ask(&["task", "logs", number]).ends_with(0).out == "first\n").then_some(())
    });

    let following = place.start(&at_control(&["task", "logs", "-f", &name], &[]), Stdio::null());
    fs::write(place.path("work/go"), "").unwrap();
    let said = following.end().ends_with(0);
    assert_eq!(said.out, "first\nlast\n");
    assert!(said.err.contains("exit code 4"), "{said:?}");
    let since = cluster.ask(&["task", "logs", &name, "--since", "6"]).ends_with(0);
    assert_eq!(since.out, "last\n", "the log must outlive its task");
    cluster.ask(&["task", "logs", "worker-1/none"]).ends_with(3);

    let chosen =
        at_control(&["task", "run", "--where", "group=a", "--follow"], &["sh", "-c", "echo here; exit 5"]);
    let said = place.run(&chosen).ends_with(5);
    assert_eq!(said.out, "here\n");
    let never = place.run(&at_control(&["task", "run", "--where", "gpu"], &["sh"])).ends_with(3);
    assert!(never.err.contains("lack gpu") || never.err.contains("lacks gpu"), "{never:?}");
    let explained = cluster.ask(&["task", "explain", "--where", "group=a", "-o", "json"]).json();
    assert_eq!(explained["chosen"], "worker-1", "{explained}");
    let words = explained["workers"][1]["words"].as_str().unwrap();
    assert!(
        explained["workers"][1]["node"] == "control-1" && words.contains("lacks class process"),
        "{explained}"
    );
    place.run(&at_control(&["task", "run"], &["sh"])).ends_with(2);
}

#[test]
fn a_task_is_told_things_described_and_ended() {
    let place = Place::new();
    let cluster = Cluster::start(&place);
    let run = |program: &[&str]| {
        place
            .run(&at_control(&["task", "run", "worker-1", "--stdin"], program))
            .ends_with(0)
            .out
            .trim()
            .to_owned()
    };
    let cat = run(&["cat"]);
    cluster.ask(&["task", "write", &cat, "a line"]).ends_with(0);
    eventually("the line is echoed", || {
        (cluster.ask(&["task", "logs", &cat]).ends_with(0).out == "a line\n").then_some(())
    });
    let described = cluster.ask(&["task", "describe", &cat, "-o", "json"]).json();
    assert_eq!(
        (&described["state"], &described["class"]),
        (&"running".into(), &"process/1".into()),
        "{described}"
    );
    cluster.ask(&["task", "write", &cat, "--close"]).ends_with(0);
    eventually("the task exits after its input is closed", || {
        let described = cluster.ask(&["task", "describe", &cat, "-o", "json"]).json();
        (described["state"] == "succeeded" && described["exit_code"] == 0).then_some(())
    });

    let sleeping = run(&["sleep", "1000"]);
    cluster.ask(&["task", "signal", &sleeping, "no-such"]).ends_with(2);
    cluster.ask(&["task", "signal", &sleeping, "TERM"]).ends_with(0);
    let said = place.run(&at_control(&["task", "logs", "-f", &sleeping], &[])).ends_with(0);
    assert!(said.err.contains("signal 15"), "{said:?}");
    eventually("the task reports its exit status, shortly after its log does", || {
        let described = cluster.ask(&["task", "describe", &sleeping]).ends_with(0).out;
        described.contains("killed by SIGTERM").then_some(())
    });
    let stopped = run(&["sleep", "1000"]);
    let said = cluster.ask(&["task", "stop", &stopped, "-o", "json"]).json();
    assert_eq!((&said["task"], &said["state"]), (&stopped.as_str().into(), &"killed".into()), "{said}");
    let killed = run(&["sh", "-c", "trap '' TERM; while :; do sleep 0.1; done"]);
    let said = cluster.ask(&["task", "kill", &killed, "-o", "json"]).json();
    assert_eq!(said["state"], "killed", "{said}");
    assert_eq!(cluster.ask(&["task", "ls", "-o", "json"]).json()["tasks"], serde_json::json!([]));
    let all = cluster.ask(&["task", "ls", "--all", "-o", "json"]).json();
    assert_eq!(all["tasks"].as_array().unwrap().len(), 4, "{all}");
    cluster.ask(&["task", "describe", "worker-1/control-1@1#1"]).ends_with(3);
}

#[test]
fn a_program_that_is_kept_outlives_its_agent() {
    let place = Place::new();
    let mut cluster = Cluster::start(&place);
    let script = "echo first; while [ ! -e go ]; do sleep 0.05; done; echo last; exit 6";
    let run = at_control(&["task", "run", "worker-1", "--keep"], &["sh", "-c", script]);
    let name = place.run(&run).ends_with(0).out.trim().to_owned();
    eventually("the kept program is running", || {
        (cluster.ask(&["task", "logs", &name]).out == "first\n").then_some(())
    });
    cluster.restart_worker(&place);
    let said = cluster.ask(&["task", "ls", "-o", "json"]);
    let listed = said.json();
    let first = &listed["tasks"][0];
    assert_eq!((&first["task"], &first["state"]), (&name.as_str().into(), &"running".into()), "{said:?}");
    fs::write(place.path("work/go"), "").unwrap();
    let said = place.run(&at_control(&["task", "logs", "-f", &name], &[])).ends_with(0);
    assert_eq!(said.out, "first\nlast\n");
    assert!(said.err.contains("exit code 6"), "{said:?}");
}

/// Reads the log of a program whose output exceeds the log's size limit.
#[test]
fn what_a_log_has_lost_is_told() {
    let place = Place::new();
    let _cluster = Cluster::start(&place);
    let script = "i=0; while [ $i -lt 200 ]; do head -c 65536 /dev/zero; i=$((i+1)); done";
    let name = place.run(&at_control(&["task", "run", "worker-1"], &["sh", "-c", script])).ends_with(0).out;
    let all = at_control(&["task", "logs", "-f", "-o", "json", name.trim()], &[]);
    place.run(&all).ends_with(0);
    let said = place.run(&at_control(&["task", "logs", name.trim()], &[])).ends_with(0);
    assert!(said.err.contains("are no longer in the log"), "{}", said.err);
    assert!(said.err.contains("bytes were dropped in favor of newer output"), "{}", said.err);
    assert!(said.out.len() > 1 << 20, "{}", said.out.len());
}

/// `exec` fails immediately, because its program dies with the agent. Following a kept program's log resumes
/// after the agent restarts.
#[test]
fn whoever_reads_the_output_hears_that_the_agent_was_killed() {
    let place = Place::new();
    let mut cluster = Cluster::start(&place);
    let script = "echo first; while [ ! -e go ]; do sleep 0.05; done; echo last; exit 6";
    let run = at_control(&["task", "run", "worker-1", "--keep"], &["sh", "-c", script]);
    let name = place.run(&run).ends_with(0).out.trim().to_owned();
    let logs = at_control(&["task", "logs", "-f", &name], &[]);
    let exec = at_control(&["exec", "-n", "worker-1"], &["sh", "-c", "echo first; sleep 100"]);
    let [(mut kept, mut rest), (killed, _)] = [logs, exec].map(|arguments| {
        let mut running = place.start(&arguments, Stdio::null());
        let mut output = BufReader::new(running.child().stdout.take().unwrap());
        let mut line = String::new();
        output.read_line(&mut line).unwrap();
        assert_eq!(line, "first\n");
        (running, output)
    });
    cluster.worker.signal(Signal::KILL);
    cluster.worker.end();
    let killed = killed.end().ends_with(255);
    assert!(killed.err.contains("the worker is not connected"), "{killed:?}");

    let mut told = BufReader::new(kept.child().stderr.take().unwrap());
    let (mut waits, mut ends, mut last) = (String::new(), String::new(), String::new());
    told.read_line(&mut waits).unwrap();
    assert!(waits.contains("waiting up to 30 s for worker-1"), "{waits:?}");
    cluster.worker = another(&place, "worker-1", &cluster.listen);
    fs::write(place.path("work/go"), "").unwrap();
    rest.read_to_string(&mut last).unwrap();
    told.read_to_string(&mut ends).unwrap();
    assert!(last == "last\n" && ends.contains("exit code 6"), "{last:?} {ends:?}");
    kept.end().ends_with(0);
}
