//! Tests of notifications, and of the advice that `doctor` gives after a scheduled run has failed.

use std::collections::BTreeSet;
use std::fs;

use rustix::process::Signal;
use serde_json::Value;
use test_kit::write_executable;

use crate::agents::{Agent, CommandOutput, TestEnv, eventually};

/// Appends each notice to `notices`. It fails while the file `refuse` exists, and hangs while `hang` does.
const PROGRAM: &str = r#"#!/bin/sh
cd "$(dirname "$0")"
[ ! -e refuse ] || { echo "mailbox full" >&2; exit 3; }
[ ! -e hang ] || { touch hanging; while [ -e hang ]; do sleep 0.05; done; exit 1; }
cat >> notices
"#;

pub(crate) fn environment() -> TestEnv {
    let env = TestEnv::new();
    write_executable(env.path("notify"), PROGRAM);
    env
}

pub(crate) fn start(env: &TestEnv, name: &str, flags: &str) -> Agent {
    let root = env.path(&format!("{name}-work"));
    fs::create_dir_all(&root).unwrap();
    let flags = format!(
        "--notify {} --drivers.process.programs true --drivers.process.programs false --drivers.process.programs sh --drivers.process.roots {} {flags}",
        env.path("notify").display(),
        root.display()
    );
    env.agent(name, &Vec::from_iter(flags.split_whitespace()))
}

pub(crate) fn cli(env: &TestEnv, node: &str, line: &str) -> CommandOutput {
    let (command, program) = line.split_at(line.find(" -- ").unwrap_or(line.len()));
    env.run(&Vec::from_iter(format!("{command} --socket {node}.sock {program}").split_whitespace()))
}

/// Returns the node that delivers notices, once there is one.
pub(crate) fn sender(env: &TestEnv) -> String {
    eventually("a test notice is delivered", || {
        let test: Value = serde_json::from_str(&cli(env, "c1", "doctor --notify -o json").out).ok()?;
        Some(test["node"].as_str()?.to_owned())
    })
}

/// Returns the kind and the name of each delivered notice but the tests, sorted. A repetition counts once.
pub(crate) fn delivered(env: &TestEnv) -> Vec<String> {
    let text = fs::read_to_string(env.path("notices")).unwrap_or_default();
    let notices = BTreeSet::from_iter(text.lines())
        .into_iter()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let describe = |it: Value| format!("{} {}", it["kind"].as_str().unwrap(), it["name"].as_str().unwrap());

    let mut described = Vec::from_iter(notices.filter(|notice| notice["kind"] != "test").map(describe));
    described.sort();
    described
}

#[test]
fn failed_night_is_reported_although_its_sender_is_killed_before_the_delivery() {
    let env = environment();
    let first = start(&env, "c1", "--expected-controls 3");
    let flags = format!("--expected-controls 3 --discover {}", first.listen());
    let nodes = [("c1", first), ("c2", start(&env, "c2", &flags)), ("c3", start(&env, "c3", &flags))];
    nodes.iter().for_each(|(_, node)| node.wait_until_ready());
    let sender = sender(&env);

    env.write("hang", "").unwrap();
    cli(&env, "c1", "batch run --name night --every @yearly -- false").exits_with(0);
    let run = cli(&env, "c1", "schedule run night").exits_with(0).out;
    eventually("the program hangs", || env.path("hanging").exists().then_some(()));
    cli(&env, "c1", "batch run --range 1..2 -- true").exits_with(0);

    nodes.iter().find(|(name, _)| *name == sender).unwrap().1.signal(Signal::KILL);
    fs::remove_file(env.path("hang")).unwrap();
    let expected = [format!("batch-failed {}", run.trim())];
    eventually("another node delivers the notice", || (delivered(&env) == expected).then_some(()));
}

#[test]
fn notices_follow_the_settings_and_outlast_a_failing_program() {
    let env = environment();
    let node = start(&env, "c1", "");
    node.wait_until_ready();
    sender(&env);

    env.write("refuse", "").unwrap();
    for (name, flags, program) in [
        ("watched", "", "false"),
        ("fine", "--detach", "true"),
        ("wanted", "--notify", "true"),
        ("broken", "--detach", "false"),
    ] {
        cli(&env, "c1", &format!("batch run --name {name} {flags} --range 1..1 -- {program}"));
        cli(&env, "c1", &format!("batch wait {name}"));
    }
    let has_finding = || cli(&env, "c1", "doctor").out.contains("notify-failing");
    eventually("the failure is a finding", || has_finding().then_some(()));
    assert!(cli(&env, "c1", "doctor --notify").exits_with(1).err.contains("mailbox full"));

    fs::remove_file(env.path("refuse")).unwrap();
    eventually("the notices are delivered", || (delivered(&env).len() >= 2 && !has_finding()).then_some(()));
    assert_eq!(delivered(&env), ["batch-failed broken", "batch-succeeded wanted"]);

    let failed = cli(&env, "c1", "batch ls --failed").exits_with(0).out;
    assert_eq!(
        Vec::from_iter(failed.lines().skip(1).filter_map(|it| it.split(' ').next())),
        ["broken", "watched"]
    );
    assert!(!cli(&env, "c1", "batch ls --active").exits_with(0).out.contains("broken"));
}

#[test]
fn advice_after_a_failed_night_names_its_run_and_an_expired_run_says_so() {
    let env = environment();
    let node = start(&env, "c1", "");
    node.wait_until_ready();
    let created = cli(&env, "c1", "batch run --name night --every @yearly --keep 1 -- false").exits_with(0);
    assert!(created.err.contains("only the latest 1 "), "{created:?}");

    let [first, second] = [(); 2].map(|()| {
        let run = cli(&env, "c1", "schedule run night").exits_with(0).out.trim().to_owned();
        cli(&env, "c1", &format!("batch wait {run}")).exits_with(1);
        run
    });
    let has_expired = || cli(&env, "c1", &format!("batch get {first} out")).err.contains("has expired");
    eventually("the first run has expired", || has_expired().then_some(()));

    let advice = format!("batch retry {second}");
    assert!(cli(&env, "c1", "doctor").exits_with(1).out.contains(&format!("`phalanx {advice}`")));
    let retried = cli(&env, "c1", &format!("{advice} --timeout 1m")).exits_with(0);
    assert!(retried.err.contains("only one run of schedule night"), "{retried:?}");
}

/// Runs the first command in backticks that follows `lead`, as a user would paste it.
pub(crate) fn follow_advice(env: &TestEnv, text: &str, lead: &str) -> CommandOutput {
    let command = text.split_once(lead).and_then(|(_, rest)| rest.split('`').nth(1));
    let command = command.unwrap_or_else(|| panic!("no advice follows {lead:?} in {text}"));
    let script = format!("phalanx() {{ \"$0\" \"$@\" --socket c1.sock; }}; {command}");
    env.wrapped(&["sh", "-c", &script]).run(&[])
}

#[test]
fn batch_that_asks_for_a_notice_is_warned_if_no_node_delivers_any() {
    let env = environment();
    let submit = |node| {
        let output = cli(&env, node, "batch run --notify --strict --range 1..1 -- true");
        output.exits_with(0).err.matches("will give no notice").count()
    };

    let root = env.path("").display().to_string();
    let silent =
        env.agent("silent", &["--drivers.process.programs", "true", "--drivers.process.roots", &root]);
    silent.wait_until_ready();
    assert_eq!(submit("silent"), 1);

    let node = start(&env, "c1", "");
    node.wait_until_ready();
    sender(&env);
    assert_eq!(submit("c1"), 0);
}

#[test]
fn failed_retry_of_a_followed_batch_gives_a_notice() {
    let env = environment();
    let node = start(&env, "c1", "");
    node.wait_until_ready();
    sender(&env);

    cli(&env, "c1", "batch run --name sweep --range 1..1 -- sh -c false").exits_with(1);
    cli(&env, "c1", "batch retry sweep").exits_with(0);
    eventually("the notice arrives", || (delivered(&env) == ["batch-failed sweep"]).then_some(()));
}

#[test]
fn advice_corrects_the_schedule_of_a_corrected_run() {
    let env = environment();
    let node = start(&env, "c1", "");
    node.wait_until_ready();
    env.write("job.sh", "exit 3").unwrap();
    cli(&env, "c1", "batch run --name night --every @daily --tz Asia/Kolkata --upload job.sh -- sh job.sh")
        .exits_with(0);
    let run = |flags: &str| {
        cli(&env, "c1", &format!("schedule run night {flags}")).exits_with(0).out.trim().to_owned()
    };

    let failed = run("");
    cli(&env, "c1", &format!("batch wait {failed}")).exits_with(1);
    env.write("job.sh", "echo $PHALANX_TICK").unwrap();
    let retried = cli(&env, "c1", &format!("batch retry {failed} --upload job.sh")).exits_with(0);
    cli(&env, "c1", &format!("batch wait {failed}")).exits_with(0);
    follow_advice(&env, &retried.err, "later ones").exits_with(0);

    let later = run("--tick 2020-02-28T18:30:00Z");
    cli(&env, "c1", &format!("batch wait {later}")).exits_with(0);
    assert_eq!(cli(&env, "c1", &format!("batch logs {later}")).out, "2020-02-29T00:00:00+05:30\n");

    let refused = cli(&env, "c1", "schedule run night --tick 2020-02-29T00:00:00Z").exits_with(2);
    assert!(refused.err.contains("2020-03-01T00:00:00+05:30"), "{refused:?}");
}

#[test]
fn printed_definition_runs_the_same_work() {
    let env = environment();
    let node = start(&env, "c1", "");
    node.wait_until_ready();

    // A control node is ready a moment before it hosts its own worker.
    eventually("the node lists its programs", || {
        cli(&env, "c1", "node describe c1").out.contains("programs  true false sh\n").then_some(())
    });

    env.write("rows.csv", "word\nit's\n\"a \"\"b\"\"\"\n").unwrap();
    env.write("say.sh", "echo \"$A $1\"").unwrap();
    let steps = "[steps.z]\nrange = '1..2'\ncommand = ['sh', 'say.sh', '{}']\n\
                 [steps.a]\neach-line = 'z'\ncommand = ['sh', 'say.sh', '{params.p}{}']";
    env.write("steps.toml", &format!("upload = ['say.sh']\nparams.p = 'x'\n{steps}")).unwrap();

    for (name, flags) in [
        ("table", "--csv rows.csv --env A=1 --memory 100MB --upload say.sh -- sh say.sh {word}"),
        ("lists", "--upload say.sh -- sh say.sh {1}{2} ::: a b ::: c"),
        ("steps", "-f steps.toml --param p=y --env A=2"),
    ] {
        let first = cli(&env, "c1", &format!("batch run -k --name {name} {flags}")).exits_with(0);
        let file = cli(&env, "c1", &format!("batch show {name}")).exits_with(0).out;
        env.write("shown.toml", &file).unwrap();

        let second = cli(&env, "c1", &format!("batch run -k --name {name}-2 -f shown.toml")).exits_with(0);
        assert!(!first.out.is_empty());
        assert_eq!(BTreeSet::from_iter(second.out.lines()), BTreeSet::from_iter(first.out.lines()), "{file}");
    }
}

#[test]
fn command_says_why_it_waits() {
    let env = environment();
    let first = start(&env, "c1", "--expected-controls 3");
    let flags = format!("--expected-controls 3 --discover {}", first.listen());
    let others = [start(&env, "c2", &flags), start(&env, "c3", &flags)];
    first.wait_until_ready();
    let state = || cli(&env, "c1", "state -o json").try_json().unwrap_or_default();
    let has_voters = || {
        state()["members"]
            .as_array()
            .is_some_and(|all| all.iter().filter(|it| it["voter"] == true).count() == 3)
    };
    eventually("all nodes vote", || has_voters().then_some(()));

    others.iter().for_each(|node| node.signal(Signal::KILL));
    eventually("the quorum is lost", || state().get("leader").is_some_and(Value::is_null).then_some(()));
    let submission =
        env.spawn("submission", &["batch", "run", "--socket", "c1.sock", "--range", "1..2", "true"]).unwrap();

    let [(_socket, one), (_other, two)] = [(); 2].map(|()| crate::agents::unresponsive_address());
    let line = format!("batch ls --cluster media --secret-file secret --address {one} --address {two}");
    let offline = env.spawn("offline", &Vec::from_iter(line.split(' '))).unwrap();

    submission.wait_until_logged("no quorum; still trying");
    offline.wait_until_logged(&format!("{two}\n"));
    assert!(offline.log().contains("still trying") && offline.log().contains(&one), "{}", offline.log());
}
