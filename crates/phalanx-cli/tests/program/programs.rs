//! Tests that run programs on a worker, interactively with `exec` and in the background as tasks.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::process::Stdio;

use rustix::process::Signal;
use serde_json::Value;

use crate::agents::{CommandOutput, Running, TestEnv, eventually};
use crate::workers::{Cluster, start_worker, via_control};

fn exec(env: &TestEnv, program: &[&str]) -> CommandOutput {
    env.run(&via_control(&["exec", "worker-1"], program))
}

#[test]
fn exec_passes_on_output_and_exit_code() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let result = exec(&env, &["sh", "-c", "echo out; echo err >&2; exit 7"]).exits_with(7);
    assert_eq!((result.out.as_str(), result.err.as_str()), ("out\n", "err\n"));
    exec(&env, &["sh", "-c", "kill -TERM $$"]).exits_with(143);
    exec(&env, &["sh", "-c", "exit 0"]).exits_with(0);
    let given = ["exec", "worker-1", "--env", "A=b c", "--dir", env.path("work").to_str().unwrap()]
        .map(str::to_owned);
    let given: Vec<&str> = given.iter().map(String::as_str).collect();
    let result = env.run(&via_control(&given, &["sh", "-c", "echo \"$A\"; pwd"])).exits_with(0);
    assert_eq!(result.out, format!("b c\n{}\n", env.path("work").canonicalize().unwrap().display()));

    let denied = exec(&env, &["rm", "-r", "x"]).exits_with(255);
    assert!(denied.err.contains("policy does not allow the program \"rm\""), "{denied:?}");
    assert!(denied.err.contains("restart the worker"), "{denied:?}");
    let unknown = env.run(&via_control(&["exec", "nobody"], &["sh"])).exits_with(255);
    assert!(unknown.err.contains("no control node knows this worker"), "{unknown:?}");
    let remote =
        ["exec", "worker-1", "--address", &cluster.listen, "--cluster", "media", "--secret-file", "secret"];
    let remote = [&remote[..], &["--", "sh", "-c", "echo far; exit 3"]].concat();
    assert_eq!(env.run(&remote).exits_with(3).out, "far\n");
    let json = env
        .run(&via_control(&["exec", "worker-1", "-o", "json"], &["sh", "-c", "echo a; exit 2"]))
        .exits_with(2);
    let lines: Vec<Value> = json.out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((&lines[0]["text"], &lines[0]["stream"]), (&"a\n".into(), &"stdout".into()), "{json:?}");
    assert_eq!(lines.last().unwrap()["exit"]["code"], 2);
}

#[test]
fn exec_over_the_network_returns_only_after_its_task_has_ended() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let remote = ["--address", &cluster.listen, "--cluster", "media", "--secret-file", "secret"];
    for _ in 0..10 {
        env.run(&[&["exec", "worker-1", "-n"], &remote[..], &["--", "sh", "-c", ":"]].concat()).exits_with(0);
    }
    assert_eq!(cluster.cli(&["task", "ls", "-o", "json"]).json()["tasks"], Value::Array(Vec::new()));
}

#[test]
fn exec_forwards_standard_input() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    let text: String = (0..40_000).map(|number| format!("{number} bottles\n")).collect();
    fs::write(env.path("input"), &text).unwrap();
    let input = File::open(env.path("input")).unwrap();
    let result = env.start(&via_control(&["exec", "worker-1"], &["cat"]), input.into()).wait().exits_with(0);
    assert_eq!(result.out.len(), text.len());
    assert!(result.out == text, "the output must equal the input");
    let mut open = env.start(&via_control(&["exec", "worker-1"], &["cat"]), Stdio::piped());
    let mut input = open.child().stdin.take().unwrap();
    let mut output = open.child().take_stdout();
    for line in ["one\n", "two\n"] {
        input.write_all(line.as_bytes()).unwrap();
        let mut echoed = String::new();
        output.read_line(&mut echoed).unwrap();
        assert_eq!(echoed, line, "the echo must arrive while the input is still open");
    }
    drop(input);
    open.wait().exits_with(0);
}

#[test]
fn exec_forwards_signals_and_exits_with_255_on_a_lost_connection() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    let script = "trap 'echo caught; exit 9' INT; echo ready; while :; do sleep 0.1; done";
    let mut running = start_script(&env, script);
    let mut output = running.child().take_stdout();
    let mut line = String::new();
    output.read_line(&mut line).unwrap();
    assert_eq!(line, "ready\n");
    running.signal(Signal::INT);
    let mut rest = String::new();
    output.read_to_string(&mut rest).unwrap();
    assert_eq!((rest.as_str(), running.wait().code), ("caught\n", 9));

    let script = "trap 'echo deaf' INT; echo ready; while :; do sleep 0.1; done";
    let mut running = start_script(&env, script);
    let mut output = running.child().take_stdout();
    let mut line = String::new();
    output.read_line(&mut line).unwrap();
    running.signal(Signal::INT);
    output.read_line(&mut line).unwrap();
    assert_eq!(line, "ready\ndeaf\n");
    running.signal(Signal::INT);
    running.wait().exits_with(130);
    eventually("the second SIGINT has killed the remote program", || {
        (cluster.cli(&["task", "ls", "-o", "json"]).json()["tasks"].as_array()?.is_empty()).then_some(())
    });

    let mut running = env.start(
        &via_control(&["exec", "-n", "worker-1"], &["sh", "-c", "echo ready; sleep 60"]),
        Stdio::null(),
    );
    let mut line = String::new();
    BufReader::new(running.stdout()).read_line(&mut line).unwrap();
    cluster.control.signal(Signal::KILL);
    cluster.control.wait();
    let lost = running.wait().exits_with(255);
    assert!(lost.err.contains("may still be running"), "{lost:?}");
}

fn first_line(running: &mut Running) -> String {
    let mut line = String::new();
    BufReader::new(running.stdout()).read_line(&mut line).unwrap();
    line
}

/// Starts a shell script on `worker-1` with `exec`, without standard input.
fn start_script(env: &TestEnv, script: &str) -> Running {
    env.start(&via_control(&["exec", "-n", "worker-1"], &["sh", "-c", script]), Stdio::null())
}

fn wait_until_no_tasks(cluster: &Cluster) {
    eventually("no task is running", || {
        (cluster.cli(&["task", "ls", "-o", "json"]).json()["tasks"].as_array()?.is_empty()).then_some(())
    });
}

#[test]
fn task_list_names_a_disconnected_worker_that_ran_tasks() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    env.run(&via_control(&["task", "run", "worker-1", "--stdin"], &["sh", "-c", "read line"])).exits_with(0);
    eventually("the worker has reported its task", || {
        let node = cluster.cli(&["node", "describe", "worker-1", "-o", "json"]).json();
        (node["worker"]["tasks"] == 1).then_some(())
    });
    cluster.worker.signal(Signal::KILL);
    let listed = eventually("the list warns, but does not fail", || {
        let output = cluster.cli(&["task", "ls", "-o", "json"]);
        (output.code == 0 && output.err.contains("unreachable workers: worker-1")).then(|| output.json())
    });
    assert_eq!(listed, serde_json::json!({"tasks": [], "silent": ["worker-1"]}));
    cluster.cli(&["node", "forget", "worker-1"]).exits_with(0);
    eventually("the list is complete", || {
        cluster.cli(&["task", "ls", "-o", "json"]).json()["silent"].as_array()?.is_empty().then_some(())
    });
}

#[test]
fn program_is_stopped_when_the_output_of_exec_closes() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let script = "while :; do echo more; sleep 0.02; done";
    let mut running = start_script(&env, script);
    assert_eq!(first_line(&mut running), "more\n");
    drop(running.child().stdout.take());
    running.wait().exits_with(0);
    wait_until_no_tasks(&cluster);
}

#[test]
fn exec_under_nohup_survives_a_hangup() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    let script = "echo ready; while [ ! -e go ]; do sleep 0.05; done; exit 3";
    let mut running = env.start_nohup(&via_control(&["exec", "-n", "worker-1"], &["sh", "-c", script]));
    assert_eq!(first_line(&mut running), "ready\n");
    running.signal(Signal::HUP);
    fs::write(env.path("work/go"), "").unwrap();
    running.wait().exits_with(3);
}

#[test]
fn program_runs_as_a_task_with_a_log() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let script = "echo first; while [ ! -e go ]; do sleep 0.05; done; echo last; exit 4";
    let run = via_control(&["task", "run", "worker-1"], &["sh", "-c", script]);
    let name = env.run(&run).exits_with(0).out.trim().to_owned();
    assert!(name.starts_with("worker-1/control-1@"), "{name}");
    let listed = cluster.cli(&["task", "ls", "-o", "json"]).json();
    assert_eq!(listed["tasks"][0]["task"], name.as_str(), "{listed}");
    let number = name.rsplit('#').next().unwrap();
    eventually("the log has the first line", || {
        (cluster.cli(&["task", "logs", number]).exits_with(0).out == "first\n").then_some(())
    });

    let following = env.start(&via_control(&["task", "logs", "-f", &name], &[]), Stdio::null());
    fs::write(env.path("work/go"), "").unwrap();
    let result = following.wait().exits_with(0);
    assert_eq!(result.out, "first\nlast\n");
    assert!(result.err.contains("exit code 4"), "{result:?}");
    let since = cluster.cli(&["task", "logs", &name, "--since", "6"]).exits_with(0);
    assert_eq!(since.out, "last\n", "the log must outlive its task");
    cluster.cli(&["task", "logs", "worker-1/none"]).exits_with(3);

    let chosen =
        via_control(&["task", "run", "--where", "group=a", "--follow"], &["sh", "-c", "echo here; exit 5"]);
    let result = env.run(&chosen).exits_with(5);
    assert_eq!(result.out, "here\n");
    let never = env.run(&via_control(&["task", "run", "--where", "gpu"], &["sh"])).exits_with(3);
    assert!(never.err.contains("lack gpu") || never.err.contains("lacks gpu"), "{never:?}");
    let by_name = via_control(&["batch", "run", "--where", "worker-1", "--range", "1..1"], &["sh"]);
    let refused = env.run(&by_name);
    assert!(refused.err.contains("phalanx node label"), "{refused:?}");
    let explained = cluster.cli(&["task", "explain", "--where", "group=a", "-o", "json"]).json();
    assert_eq!(explained["chosen"], "worker-1", "{explained}");
    let verdict = explained["workers"][1]["words"].as_str().unwrap();
    assert!(
        explained["workers"][1]["node"] == "control-1" && verdict.contains("lacks class process"),
        "{explained}"
    );
    env.run(&via_control(&["task", "run"], &["sh"])).exits_with(2);
}

#[test]
fn usage_includes_descendants_and_is_unknown_after_the_end() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    // An orphan in its own session holds 8 MB, and the main process is idle.
    let holder = "a=$(head -c 8000000 /dev/zero | tr -c a a); sleep 1000; echo $a";
    let program = ["sh", "-c", "(setsid sh -c \"$0\" &); exec sleep 1000", holder];
    let task = env.run(&via_control(&["task", "run", "worker-1"], &program)).exits_with(0).out;
    let task = task.trim();
    eventually("the orphan is measured", || {
        let usage = cluster.cli(&["task", "ls", "-o", "json"]).json()["tasks"][0]["usage"].take();
        (usage["memory_bytes"].as_u64()? > 8_000_000 && usage["cpu_percent"].is_number()).then_some(())
    });
    eventually("the description has the usage", || {
        cluster.cli(&["task", "describe", task]).out.contains("\nmemory ").then_some(())
    });
    cluster.cli(&["task", "kill", task]).exits_with(0);
    assert_eq!(cluster.cli(&["task", "describe", task, "-o", "json"]).json()["usage"], Value::Null);
}

#[test]
fn task_is_written_to_signaled_described_and_stopped() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let run = |program: &[&str]| {
        env.run(&via_control(&["task", "run", "worker-1", "--stdin"], program))
            .exits_with(0)
            .out
            .trim()
            .to_owned()
    };
    let cat = run(&["cat"]);
    cluster.cli(&["task", "write", &cat, "a line"]).exits_with(0);
    eventually("the line is echoed", || {
        (cluster.cli(&["task", "logs", &cat]).exits_with(0).out == "a line\n").then_some(())
    });
    let described = cluster.cli(&["task", "describe", &cat, "-o", "json"]).json();
    assert_eq!(
        (&described["state"], &described["class"]),
        (&"running".into(), &"process/1".into()),
        "{described}"
    );
    cluster.cli(&["task", "write", &cat, "--close"]).exits_with(0);
    eventually("the task exits after its input is closed", || {
        let described = cluster.cli(&["task", "describe", &cat, "-o", "json"]).json();
        (described["state"] == "succeeded" && described["exit_code"] == 0).then_some(())
    });

    let sleeping = run(&["sleep", "1000"]);
    cluster.cli(&["task", "signal", &sleeping, "no-such"]).exits_with(2);
    cluster.cli(&["task", "signal", &sleeping, "TERM"]).exits_with(0);
    let result = env.run(&via_control(&["task", "logs", "-f", &sleeping], &[])).exits_with(0);
    assert!(result.err.contains("signal 15"), "{result:?}");
    eventually("the task reports its exit status, shortly after its log does", || {
        let described = cluster.cli(&["task", "describe", &sleeping]).exits_with(0).out;
        described.contains("killed by SIGTERM").then_some(())
    });
    let stopped = run(&["sleep", "1000"]);
    let result = cluster.cli(&["task", "stop", &stopped, "-o", "json"]).json();
    assert_eq!((&result["task"], &result["state"]), (&stopped.as_str().into(), &"killed".into()), "{result}");
    let killed = run(&["sh", "-c", "trap '' TERM; while :; do sleep 0.1; done"]);
    let result = cluster.cli(&["task", "kill", &killed, "-o", "json"]).json();
    assert_eq!(result["state"], "killed", "{result}");
    assert_eq!(cluster.cli(&["task", "ls", "-o", "json"]).json()["tasks"], serde_json::json!([]));
    let all = cluster.cli(&["task", "ls", "--all", "-o", "json"]).json();
    assert_eq!(all["tasks"].as_array().unwrap().len(), 4, "{all}");
    cluster.cli(&["task", "describe", "worker-1/control-1@1#1"]).exits_with(3);
}

#[test]
fn kept_program_survives_an_agent_restart() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    let script = "echo first; while [ ! -e go ]; do sleep 0.05; done; echo last; exit 6";
    let run = via_control(&["task", "run", "worker-1", "--keep"], &["sh", "-c", script]);
    let name = env.run(&run).exits_with(0).out.trim().to_owned();
    eventually("the kept program is running", || {
        (cluster.cli(&["task", "logs", &name]).out == "first\n").then_some(())
    });
    cluster.restart_worker(&env);
    let result = cluster.cli(&["task", "ls", "-o", "json"]);
    let listed = result.json();
    let first = &listed["tasks"][0];
    assert_eq!((&first["task"], &first["state"]), (&name.as_str().into(), &"running".into()), "{result:?}");
    fs::write(env.path("work/go"), "").unwrap();
    let result = env.run(&via_control(&["task", "logs", "-f", &name], &[])).exits_with(0);
    assert_eq!(result.out, "first\nlast\n");
    assert!(result.err.contains("exit code 6"), "{result:?}");
}

/// If a program's output exceeds the log's size limit, `task logs` prints what is left and reports the
/// dropped bytes.
#[test]
fn dropped_log_output_is_reported() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    let script = "i=0; while [ $i -lt 200 ]; do head -c 65536 /dev/zero; i=$((i+1)); done";
    let name = env.run(&via_control(&["task", "run", "worker-1"], &["sh", "-c", script])).exits_with(0).out;
    let all = via_control(&["task", "logs", "-f", "-o", "json", name.trim()], &[]);
    env.run(&all).exits_with(0);
    let result = env.run(&via_control(&["task", "logs", name.trim()], &[])).exits_with(0);
    assert!(result.err.contains("are no longer in the log"), "{}", result.err);
    assert!(result.err.contains("bytes were dropped in favor of newer output"), "{}", result.err);
    assert!(result.out.len() > 1 << 20, "{}", result.out.len());
}

/// When the agent is killed, `exec` must fail immediately, because its program dies with the agent. A program
/// started with `--keep` survives, so its readers must resume after the agent restarts.
#[test]
fn output_readers_report_a_killed_agent() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    let script = "echo first; while [ ! -e go ]; do sleep 0.05; done; echo last; exit 6";
    let run = via_control(&["task", "run", "worker-1", "--keep"], &["sh", "-c", script]);
    let name = env.run(&run).exits_with(0).out.trim().to_owned();
    let logs = via_control(&["task", "logs", "-f", &name], &[]);
    let exec = via_control(&["exec", "-n", "worker-1"], &["sh", "-c", "echo first; sleep 100"]);
    let follow = via_control(&["task", "run", "worker-1", "--keep", "--follow"], &["sh", "-c", script]);
    let [(mut kept, mut rest), (killed, _), (following, followed)] = [logs, exec, follow].map(|arguments| {
        let mut running = env.start(&arguments, Stdio::null());
        let mut output = running.child().take_stdout();
        let mut line = String::new();
        output.read_line(&mut line).unwrap();
        assert_eq!(line, "first\n");
        (running, output)
    });
    cluster.worker.signal(Signal::KILL);
    cluster.worker.wait();
    let killed = killed.wait().exits_with(255);
    assert!(killed.err.contains("the worker is not connected"), "{killed:?}");

    let mut errors = kept.child().take_stderr();
    let (mut waits, mut ends, mut last) = (String::new(), String::new(), String::new());
    errors.read_line(&mut waits).unwrap();
    assert!(waits.contains("waiting up to 30 s for worker-1"), "{waits:?}");
    cluster.worker = start_worker(&env, "worker-1", &cluster.listen);
    fs::write(env.path("work/go"), "").unwrap();
    rest.read_to_string(&mut last).unwrap();
    errors.read_to_string(&mut ends).unwrap();
    assert!(last == "last\n" && ends.contains("exit code 6"), "{last:?} {ends:?}");
    kept.wait().exits_with(0);
    assert_eq!(std::io::read_to_string(followed).unwrap(), "last\n");
    following.wait().exits_with(6);
}
