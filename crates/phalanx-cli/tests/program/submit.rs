//! Tests of `phalanx submit`, and of the commands with which a workflow engine manages its batches.

use std::process::Stdio;

use rustix::process::Signal;

use crate::agents::{TestEnv, eventually};
use crate::batches::batch;
use crate::workers::{Cluster, via_control};

fn arguments<'a>(options: &'a str, command: &[&'a str]) -> Vec<&'a str> {
    via_control(&["submit"].into_iter().chain(options.split(' ')).collect::<Vec<_>>(), command)
}

#[test]
fn command_runs_unchanged_and_returns_its_exit_code() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    let run = |options, command: &[&str]| {
        let wrapper = ["env", "PATH=/bin:/mine", "MINE={1}", "OTHER=x"];
        env.start_wrapped(&wrapper, &arguments(options, command), Stdio::null()).wait()
    };
    let script = "printf '%s|' {} \"$@\" ${PWD##*/} $PATH $MINE $OTHER; exit 7";
    let output = run("--wait --cwd work --env MINE", &["sh", "-c", script, "sh", "", "{{in}}", ":::", "a"]);
    assert_eq!(output.exits_with(7).out, "{}||{{in}}|:::|a|work|/bin:/mine|{1}|");
    assert!(!run("--wait --scratch", &["sh", "-c", "echo $PATH"]).exits_with(0).out.contains("/mine"));
    run("--wait --scratch", &["sh", "-c", "kill -9 $$"]).exits_with(137);
    run("--wait --scratch", &["forbidden"]).exits_with(255);
    run("--wait --env UNSET", &["cat"]).exits_with(2);
    let outside = run("--wait", &["cat"]).exits_with(255);
    assert!(outside.err.contains("roots"), "{outside:?}");

    let command = ["sh", "-c", ": > started; exec sleep 600"];
    let mut waiting = env.start(&arguments("--wait --name long --cwd work", &command), Stdio::null());
    eventually("the program runs", || env.path("work/started").exists().then_some(()));
    waiting.signal(Signal::INT);
    waiting.wait().exits_with(130);
    let long = batch(&env, "describe long -o json", &[]).json();
    assert!(long["state"] == "cancelled" && long["kill_when_lost"] == true, "{long}");
}

#[test]
fn batches_are_listed_by_prefix_and_changed_together() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    for name in ["rumz", "run", "run-1", "ruo"] {
        let output = env.run(&arguments(&format!("--scratch --name {name}"), &["sleep", "600"]));
        assert_eq!(output.exits_with(0).out, format!("{name}\n"));
    }
    let list = |prefix: &str, key: &str| {
        let batches = batch(&env, &format!("ls -o json --prefix={prefix}"), &[]).json();
        batches.as_array().unwrap().iter().map(|it| it[key].as_str().unwrap()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(["run", "run-", "a", "ü"].map(|prefix| list(prefix, "name")), ["run run-1", "run-1", "", ""]);
    batch(&env, "pause rumz run ruo", &[]).exits_with(0);
    batch(&env, "resume rumz run", &[]).exits_with(0);
    batch(&env, "cancel rumz ruo --item 1", &[]).exits_with(2);
    let cancel = batch(&env, "cancel run absent run-1", &[]).exits_with(3);
    assert!(cancel.err.contains("absent") && cancel.out.lines().count() == 2, "{cancel:?}");
    assert_eq!(list("", "state"), "running cancelled cancelled paused");
    batch(&env, "rm rumz run run-1", &[]).exits_with(1);
    assert_eq!(list("", "name"), "rumz ruo");
}
