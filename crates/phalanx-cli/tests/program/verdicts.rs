//! Batches whose items exit with 0, although a result is missing or the input was misread.

use std::fs;
use std::process::Stdio;

use rustix::process::Signal;
use serde_json::json;

use crate::agents::{CommandOutput, TestEnv, eventually};
use crate::batches::batch;
use crate::workers::Cluster;

/// Holds the file `$0` until it gets SIGTERM, and then exits with 0.
const LOCKER: &str = r#"trap 'sleep 0.2; rm "$0"; exit 0' TERM; : > "$0"; while :; do sleep 0.05; done"#;

fn local(env: &TestEnv, line: &str) -> CommandOutput {
    env.run(&format!("batch run --local {line}").split(' ').collect::<Vec<_>>())
}

#[test]
fn warning_stays_with_a_detached_batch() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    let filter = ["sh", "-c", r#"[ {#} = 2 ] || : > "$0""#, "{out}"];
    batch(&env, "run --name b --detach --range 1..3", &filter).exits_with(0);
    for command in ["wait b", "get b out", "logs b", "describe b"] {
        let shown = batch(&env, command, &[]).exits_with(0);
        assert_eq!(
            (shown.out + &shown.err).matches("1 item (number 2) wrote no file").count(),
            1,
            "{command}"
        );
    }
    let warning = &batch(&env, "ls -o json", &[]).json()[0]["warnings"][0];
    assert_eq!([&warning["kind"], &warning["items"]], [&json!("no-file"), &json!([2])]);
    batch(&env, "wait b --strict", &[]).exits_with(1);
    batch(&env, "run --name strict --strict --detach --range 1..3", &filter).exits_with(0);
    assert!(batch(&env, "wait strict", &[]).exits_with(1).err.contains("2 of 3 items succeeded"));

    let chatty = ["sh", "-c", "while read line; do echo loading; sleep 0.1; echo $line; done"];
    let pooled = batch(&env, "run --name pool --pool lines --retries 3 --range 1..2", &chatty).exits_with(1);
    assert!(pooled.err.contains("0 of 2 items succeeded") && !pooled.err.contains("attempt 2"), "{pooled:?}");
    let late = ["sh", "-c", "cat | while read n; do [ $n = 3 ] && echo retrying && cat; echo $n; done"];
    let pooled = batch(&env, "run --name late --pool lines --strict -j 1 --range 1..3", &late).exits_with(1);
    assert!(pooled.err.contains("an extra line"), "{pooled:?}");

    for (last, code) in [(2, 0), (3, 1)] {
        let run = format!("run --name q{last} --open --detach --pool lines --strict -j 1 --range 1..{last}");
        batch(&env, &run, &late).exits_with(0);
        let status = || batch(&env, &format!("describe q{last} -o json"), &[]).json();
        eventually("the queue's results", || (status()["succeeded"] == last).then_some(()));
        batch(&env, &format!("add q{last} --close"), &[]).exits_with(0);
        let waited = batch(&env, &format!("wait q{last}"), &[]).exits_with(code);
        assert_eq!(waited.err.contains("an extra line"), code == 1, "{waited:?}");
        assert_eq!(status()["state"], if code == 0 { "succeeded" } else { "failed" });
    }

    batch(&env, "run --name cut --open --detach --pool lines -j 1 --range 1..3", &late).exits_with(0);
    let succeeded = || batch(&env, "describe cut -o json", &[]).json()["succeeded"] == 3;
    eventually("the queue's results", || succeeded().then_some(()));
    for command in ["cancel cut", "retry cut", "add cut --close"] {
        batch(&env, command, &[]).exits_with(0);
    }
    assert!(batch(&env, "wait cut --strict", &[]).exits_with(1).err.contains("extra line"));
}

#[test]
fn cancellation_and_a_stopping_worker_send_sigterm() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let lock = env.path("lock");
    let wait_for_lock = |exists| eventually("the lock changes", || (lock.exists() == exists).then_some(()));
    batch(&env, "run --name b --detach --range 1..1", &["sh", "-c", LOCKER, lock.to_str().unwrap()])
        .exits_with(0);
    wait_for_lock(true);
    batch(&env, "cancel b", &[]).exits_with(0);
    wait_for_lock(false);
    batch(&env, "retry b", &[]).exits_with(0);
    wait_for_lock(true);
    cluster.worker.cli(&["leave"]).exits_with(0);
    wait_for_lock(false);
    let view = batch(&env, "describe b -o json", &[]).json();
    assert_eq!([&view["succeeded"], &view["failed"]], [0, 0]);
}

#[test]
fn interrupted_local_run_keeps_the_results_behind_a_slow_item() {
    let env = TestEnv::new();
    let script = format!(r#"[ {{#}} = 2 ] && echo done | tee "$1" && exit; {LOCKER}"#);
    let options = "batch run --local -k -j 2 --range 1..2 --out out -- sh -c".split(' ');
    let mut running =
        env.start(&options.chain([&*script, "lock", "{out}"]).collect::<Vec<_>>(), Stdio::null());
    eventually("item 2 is saved", || (env.path("out/2").exists() && env.path("lock").exists()).then_some(()));
    running.signal(Signal::TERM);
    assert_eq!(running.wait().exits_with(143).out, "done\n");
    assert!(!env.path("lock").exists());
}

#[test]
fn final_step_is_saved_without_destroying_a_file() {
    let env = TestEnv::new();
    fs::create_dir(env.path("texts")).unwrap();
    env.write("p.toml", "[steps.texts]\neach = 'texts/'\ncommand = ['cat']").unwrap();
    for (text, code) in [("old", 0), ("old", 0), ("new", 1)] {
        env.write("texts/a", text).unwrap();
        local(&env, "-f p.toml --out out --strict").exits_with(code);
    }
    let read = |path| fs::read_to_string(env.path(path)).unwrap();
    assert_eq!(["out/texts/a", "out/.replaced/texts/a"].map(read), ["new", "old"]);
    assert_eq!(local(&env, "--each out cat").out, "new");
    assert!(local(&env, "-f p.toml --out .").exits_with(2).err.contains("replace the inputs"));
    assert!(local(&env, "-f p.toml --out gs://bucket/x").exits_with(2).err.contains("URL"));
}

#[test]
fn doubtful_input_warns_unless_the_command_is_explicit() {
    let env = TestEnv::new();
    env.write("rows.csv", "0.1,4\n0.2,8\n").unwrap();
    let run = |options: &str| {
        let line = format!("batch run --dry-run {options} echo");
        let words: Vec<_> = line.split(' ').collect();
        env.start_wrapped(&["env", "TZ=America/New_York"], &words, Stdio::null()).wait()
    };
    for (doubtful, explicit) in [
        ("--range 1..0", "--range 1..0..-1"),
        ("--range 1..1 -- cp {ouput}", "--range 1..1 -- cp {{out}}"),
        ("--csv rows.csv", "--csv rows.csv --no-header --columns rate,depth"),
        ("--name n --every @daily", "--name n --every @daily --tz UTC"),
        ("--name n --every @weekly", "--name n --every @hourly"),
    ] {
        assert_eq!(run(doubtful).exits_with(0).err.matches("warning").count(), 1, "{doubtful}");
        run(&format!("--strict {doubtful}")).exits_with(2);
        run(&format!("--strict {explicit}")).exits_with(0);
    }
}
