//! Tests of `phalanx batch` against a control node and a worker.

use std::fs::{self, File};
use std::io::{BufRead, Read};
use std::process::Stdio;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::agents::{CommandOutput, Running, TestEnv, eventually};
use crate::workers::{Cluster, via_control};

/// Builds the arguments of `phalanx batch`, with options that are separated by spaces.
fn arguments<'a>(options: &'a str, command: &[&'a str]) -> Vec<&'a str> {
    via_control(&["batch"].into_iter().chain(options.split(' ')).collect::<Vec<_>>(), command)
}

pub(crate) fn batch(env: &TestEnv, options: &str, command: &[&str]) -> CommandOutput {
    env.run(&arguments(options, command))
}

fn names(env: &TestEnv) -> Vec<Value> {
    batch(env, "ls -o json", &[])
        .json()
        .as_array()
        .unwrap()
        .iter()
        .map(|batch| batch["name"].clone())
        .collect()
}

#[test]
fn trees_keep_links_directories_and_the_order_of_times() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    fs::create_dir_all(env.path("src/empty")).unwrap();
    for name in ["src/index", "src/reads", "src/genome"] {
        fs::write(env.path(name), name).unwrap();
    }
    File::open(env.path("src/reads")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    std::os::unix::fs::symlink("genome", env.path("src/link")).unwrap();
    std::os::unix::fs::symlink("..", env.path("src/outside")).unwrap();
    let script = "test -d src/empty -a src/index -nt src/reads -a ! -e src/outside; cat src/link; \
                  cd $0; touch $(seq 1002); touch -t 200001010000 999";
    let options = "run --name trees --range 1..1 --upload src --share src/genome --out got -o json";
    let run = batch(&env, options, &["sh", "-ec", script, "{outdir}"]).exits_with(0);
    assert!(run.err.contains("src/outside"), "{run:?}");
    let result: Value = serde_json::from_str(run.out.lines().next().unwrap()).unwrap();
    assert_eq!((&result["output"], result["files"].as_array().unwrap().len()), (&json!("src/genome"), 1_002));
    assert_eq!(fs::read_dir(env.path("got")).unwrap().count(), 1_002);
    let modified = |name| env.path(name).metadata().unwrap().modified().unwrap();
    assert!(modified("got/999") < modified("got/1"));
    assert_eq!(batch(&env, "describe trees -o json", &[]).json()["shared"], json!({"files": 1, "bytes": 10}));
}

#[test]
fn files_are_shipped_and_their_results_collected() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    let files = [("a", "small".to_owned()), ("empty", String::new()), ("sub/b c", "large".repeat(120_000))];
    fs::create_dir_all(env.path("photos/sub")).unwrap();
    for (name, text) in &files {
        fs::write(env.path("photos").join(name), text).unwrap();
    }
    fs::write(env.path("convert.sh"), format!("#{:2000}\ntr a-z A-Z < \"$1\" > \"$2\"\n", "")).unwrap();
    let options = "run --name thumbs --each photos/ --out thumbs/ --cores 1 --retries 2 --upload convert.sh";
    let run = batch(&env, options, &["sh", "convert.sh", "{in}", "{out}"]).exits_with(0);
    assert!(run.err.contains("3 items succeeded"), "{run:?}");
    let check = || {
        for (name, text) in &files {
            assert!(
                fs::read_to_string(env.path("thumbs").join(name)).unwrap() == text.to_uppercase(),
                "{name}"
            );
        }
    };
    check();

    fs::write(env.path("thumbs/a"), "SMELL").unwrap();
    let resumed = batch(&env, "get thumbs thumbs -o json", &[]).json();
    assert_eq!(
        [&resumed["files"], &resumed["unchanged"], &resumed["complete"]],
        [&json!(3), &json!(2), &json!(true)]
    );
    check();

    let printed = batch(&env, "run --each photos -k", &["cat"]).exits_with(0);
    assert!(printed.out == files.iter().map(|(_, text)| text.as_str()).collect::<String>());
    let options = "run --name same --out same --stdout {/}.txt";
    let same = batch(&env, options, &["sh", "-c", "echo $0", ":::", "a/x", "b/x"]);
    assert!(same.exits_with(1).err.contains("has a file of the same name"));
    for (item, text) in [(1, "a/x\n"), (2, "b/x\n")] {
        batch(&env, &format!("get same one --item {item}"), &[]).exits_with(0);
        assert_eq!(fs::read_to_string(env.path("one/x.txt")).unwrap(), text);
    }
    let nothing = batch(&env, "run --range 1..1 --out none", &["sh", "-c", "true"]);
    assert!(
        nothing.err.contains("uses none of them") && nothing.err.contains("no item wrote"),
        "{nothing:?}"
    );
}

#[test]
fn text_of_items_stays_one_argument() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    let lines = ["a  b", "$(echo x); `echo y` > z", "'\"\\", "*", "-n", "{} {#}", "007", "größer"];
    fs::write(env.path("lines"), format!("\u{feff}{}", lines.join("\r\n"))).unwrap();
    let print = ["sh", "-c", "printf '%s:%s\\n' $# \"$1\"", "sh"];
    let run =
        env.start(&arguments("run --keep-order", &print), File::open(env.path("lines")).unwrap().into());
    assert_eq!(run.wait().exits_with(0).out, lines.map(|line| format!("1:{line}\n")).concat());

    fs::write(env.path("rows.csv"), "id;name\r\n01;\"a;b\"\r\n;\r\n").unwrap();
    let row = batch(&env, "run --csv rows.csv --env ID={id}", &["sh", "-c", "echo \"$ID $0\"", "{name}"]);
    assert_eq!(row.exits_with(0).out, "01 a;b\n");
    let pooled = batch(&env, "run --range 8..10 --pool lines -k", &["cat"]);
    assert_eq!(pooled.exits_with(0).out, "8\n9\n10\n");
}

#[test]
fn failures_are_named_and_can_be_retried() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    let fixed = env.path("fixed");
    let script = "[ $1 != bad ] || [ -e \"$0\" ] || { echo broken >&2; exit 3; }; echo $1";
    let command = ["sh", "-c", script, fixed.to_str().unwrap(), ":::", "good", "bad"];
    let run = batch(&env, "run --name flaky --retries 1", &command).exits_with(1);
    assert!(
        run.err.contains("exit code 3 for item 2 (bad)") && run.err.contains("batch retry flaky"),
        "{run:?}"
    );
    assert!(batch(&env, "describe flaky", &[]).exits_with(0).out.contains("exit code 3 for item 2"));
    assert_eq!(batch(&env, "logs flaky 2", &[]).exits_with(0).err.matches("broken").count(), 2);
    assert_eq!(batch(&env, "logs flaky --failed -o json", &[]).json()["values"], json!(["bad"]));
    batch(&env, "logs flaky 3", &[]).exits_with(3);
    batch(&env, "wait flaky", &[]).exits_with(1);

    fs::write(&fixed, "").unwrap();
    batch(&env, "retry flaky", &[]).exits_with(0);
    assert_eq!(batch(&env, "wait flaky -o json", &[]).json()["succeeded"], 2);
    assert_eq!(batch(&env, "logs flaky -k", &[]).exits_with(0).out, "good\nbad\n");
    batch(&env, "rm flaky", &[]).exits_with(0);
    batch(&env, "wait flaky", &[]).exits_with(3);
}

#[test]
fn retry_replaces_uploads_and_settings_in_used_slots_and_pools() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    let run = |options: &str| batch(&env, options, &[]);
    let write = |path, text| fs::write(env.path(path), text).unwrap();
    ["lib", "ref"].iter().for_each(|name| fs::create_dir(env.path(name)).unwrap());
    let print = "echo $(cat lib/* ref/* kept)";
    for (pool, script) in
        [("", print.to_owned()), (" --pool lines", format!("while read x; do {print}; done"))]
    {
        ["lib/a", "lib/b", "ref/a", "ref/b", "kept"].into_iter().for_each(|path| write(path, "o"));
        let options =
            format!("run --name q --open --detach --range 1..1 --upload lib --upload kept --share ref{pool}");
        batch(&env, &options, &["sh", "-c", &script]).exits_with(0);
        eventually("the first item ends", || run("describe q -o json").json()["succeeded"] == 1);
        fs::remove_file(env.path("lib/b")).unwrap();
        ["lib/a", "ref/a", "ref/b", "kept"].into_iter().for_each(|path| write(path, "N"));
        run("retry q --upload ref/b").exits_with(2);
        run("retry q --cores 999").exits_with(1);
        run("retry q --upload lib --share ref/b --timeout 1h").exits_with(0);
        assert_eq!(run("set q -j 3 --priority -2 -o json").json()["revision"], 2);
        run("add q --range 2..2 --close").exits_with(0);
        assert_eq!(run("logs q -k --follow").exits_with(0).out, "ooooo\nNoNo\n");
        assert!(run("items q").out.contains("timeout 1h, uploads of revision 1"));
        run("rm q").exits_with(0);
    }
    write(
        "p.toml",
        "upload = ['s']\n[steps]\na.command = ['sh', 's']\nb = { after = ['a'], command = ['sh', 's'] }",
    );
    write("s", "exit 1");
    run("run -f p.toml --name p").exits_with(1);
    let large = format!("echo fixed # {}", "x".repeat(5_000));
    fs::write(env.path("s"), large).unwrap();
    run("retry p --upload s").exits_with(0);
    run("wait p").exits_with(0);
}

#[test]
fn bad_input_leaves_no_batch() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    // The error follows several pages that have already been sent.
    fs::write(env.path("late"), format!("{:1000}\n", 1).repeat(1_000) + "\0").unwrap();
    for (options, command, code, expected) in [
        ("run", &["cat"][..], 2, "no items"),
        ("run --lines missing", &["cat"], 2, "cannot read missing"),
        ("run --lines late", &["cat"], 2, "line 1001"),
        ("run --range 1..2 --upload missing", &["cat"], 2, "cannot read missing"),
        ("run --range 1..2", &["cat", "{out}"], 2, "add --out DIR"),
        ("run --range 1..2 --out late", &["cat", "{out}"], 2, "cannot write to the directory late"),
        ("run --range 1..2 --out x --stdout same", &["cat"], 2, "differs between items"),
        ("run --range 1..2", &["cat", "{2}"], 2, "refers to no value"),
        ("run --range 1..2 --memory 2000", &["cat"], 2, "needs a unit"),
        ("run --range 1..2 --needs cores=2 --cores 1", &["cat"], 2, "given twice"),
        ("run --range 1..2 --upload late --cwd /", &["cat"], 2, "cannot be used with"),
        ("run --range 1..2 --columns a,b", &["cat"], 2, "each item has 1 value"),
        ("run", &["cat", ":::", "a", ":::+", "b"], 2, "not supported"),
        ("run --dry-run --stdout {}.txt", &["cat", ":::", "http://a"], 2, "item 1 would fail"),
        ("run --range 1..2 --cores 100000", &["cat"], 1, "cores"),
        ("run --range 1..2", &["forbidden"], 1, "forbidden"),
        ("run --range 1..2 --dry-run", &["forbidden"], 1, "forbidden"),
    ] {
        let output = batch(&env, options, command).exits_with(code);
        assert!(output.err.contains(expected), "{options}: {output:?}");
    }
    assert_eq!(names(&env), [] as [Value; 0]);
}

#[test]
fn dry_run_needs_no_cluster() {
    let env = TestEnv::new();
    let run = batch(&env, "run --dry-run", &["convert", "{1}", "{out}-{2}", ":::", "it's", "\n", ":::", "x"]);
    assert!(run.err.contains("not checked against a cluster"), "{run:?}");
    assert_eq!(run.exits_with(0).out, "convert 'it'\\''s' ./out/1-x\nconvert $'\\n' ./out/2-x\n");
}

#[test]
fn queue_accepts_only_items_that_match_its_columns_and_keys() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    for (name, text) in [("swapped", "b,a\n2,1\n"), ("wide", "a,b,c\n1,2,3\n"), ("other", "a,b\n3,4\n")] {
        fs::write(env.path(name), text).unwrap();
    }
    // Neither command may read its standard input.
    let with_input = |options, command: &[&str]| {
        env.start(&arguments(options, command), File::open(env.path("wide")).unwrap().into()).wait()
    };
    let command = ["sh", "-c", "echo $0 $1", "{a}", "{b}"];
    with_input("run --name q --open --detach --columns a,b", &command).exits_with(0);
    for (options, is_accepted, expected) in [
        ("add q --csv swapped --key k", true, "added 1 item"),
        ("add q --csv swapped --key k", true, "already added 1 item"),
        ("add q --csv other --key k", false, "use a new key"),
        ("add q --csv wide", false, "the input has the columns"),
        ("add q one", false, "this batch takes 2"),
    ] {
        let output = batch(&env, options, &[]);
        let text = if is_accepted { &output.out } else { &output.err };
        assert!((output.code == 0) == is_accepted && text.contains(expected), "{options}: {output:?}");
    }
    with_input("add q --close", &[]).exits_with(0);
    assert_eq!(batch(&env, "logs q --follow", &[]).exits_with(0).out, "1 2\n");
}

#[test]
fn idle_queue_resumes_after_a_restore_has_ended_its_claim() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let (_run, _lines) = attach(&env, "q");
    for command in ["save", "restore"] {
        cluster.control.cli(&["snapshot", command, "a.snap"]).exits_with(0);
    }
    batch(&env, "add q second --close", &[]).exits_with(0);
    assert_eq!(batch(&env, "logs q --follow", &[]).exits_with(0).out, "first\nsecond\n");
}

/// Starts a foreground run of a queue, and waits for the output of its first item.
fn attach(env: &TestEnv, name: &str) -> (Running, impl Iterator<Item = String> + use<>) {
    let options = format!("run --open --name {name}");
    let mut run = env.start(&arguments(&options, &["sh", "-c", "echo $0", ":::", "first"]), Stdio::null());
    let mut lines = run.child().take_stdout().lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "first");
    (run, lines)
}

#[test]
fn only_ctrl_c_cancels_a_foreground_run() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    let state = |name: &str| batch(&env, &format!("describe {name} -o json"), &[]).json()["state"].clone();
    for (name, signal, code, expected) in
        [("a", Signal::INT, 130, "cancelled"), ("b", Signal::HUP, 129, "running")]
    {
        let (mut run, _lines) = attach(&env, name);
        run.signal(signal);
        run.wait().exits_with(code);
        assert_eq!(state(name), expected);
    }
    let (run, lines) = attach(&env, "c");
    drop(lines);
    batch(&env, "add c second", &[]).exits_with(0);
    assert!(run.wait().exits_with(141).err.contains("phalanx batch logs c --follow"));
    assert_eq!(state("c"), "running");
}

#[test]
fn foreground_queue_survives_a_restart_of_its_control_node() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    let (run, lines) = attach(&env, "queue");
    assert_eq!(batch(&env, "pause queue -o json", &[]).json()["state"], "paused");
    assert_eq!(batch(&env, "add queue second --key k -o json", &[]).json()["first"], 2);
    batch(&env, "wait queue --timeout 10ms", &[]).exits_with(1);

    cluster.control.signal(Signal::KILL);
    cluster.control.wait();
    cluster.control = env.agent("control-1", &["--listen", &cluster.listen]);
    cluster.control.wait_until_ready();
    assert_eq!(batch(&env, "add queue second --key k --close -o json", &[]).json()["first"], 2);
    batch(&env, "resume queue", &[]).exits_with(0);
    assert_eq!(lines.collect::<Vec<_>>(), ["second"]);
    run.wait().exits_with(0);
    assert_ne!(batch(&env, "add queue third", &[]).code, 0);
}

#[test]
fn hung_items_are_listed_read_cancelled_and_retried_alone() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let script = "echo part > $2; echo start $1; printf '%2000s' >&2; [ $1 = fails ] && exit 3; [ -e $3 ] || sleep 600";
    let go = env.path("go");
    let command = ["sh", "-c", script, "sh", "{}", "{out}", go.to_str().unwrap(), ":::", "fails", "=a", "b"];
    batch(&env, "run --name work --detach --cores 0.1", &command).exits_with(0);
    let run = |options: &str| batch(&env, options, &[]);
    let has_states = |expected: &str| {
        eventually(expected, || {
            let rows = run("items work -o json").json();
            let states = rows.as_array().unwrap().iter().map(|row| row["state"].as_str().unwrap());
            states.eq(expected.split(' ')).then_some(())
        })
    };
    has_states("failed running running");
    let has_log =
        |item, text| eventually(text, || (run(&format!("logs work {item}")).out == text).then_some(()));
    has_log(2, "start =a\n");
    has_log(3, "start b\n");
    assert!(
        run("items work --state running --limit 1 -o csv").out.contains("output\n2,'=a,running,worker-1,1,")
    );
    assert_eq!(cluster.cli(&["node", "describe", "worker-1", "-o", "json"]).json()["items"][1]["item"], 3);
    eventually("the memory is measured", || run("describe work").out.contains("MiB in item").then_some(()));
    batch(&env, "run --name later --detach --open", &["cat"]).exits_with(0);
    eventually("the empty queue waits", || {
        let queue = run("describe later -o json").json();
        (queue["state"] == "running" && queue["display_state"] == "waiting").then_some(())
    });

    assert!(run("retry work --item 2").exits_with(1).err.contains("has not failed"));
    run("cancel work --item 2").exits_with(0);
    has_states("failed cancelled running");
    has_log(2, "start =a\n");
    fs::write(&go, "").unwrap();
    run("retry work --item 2").exits_with(0);
    has_states("failed succeeded running");
    run("cancel work").exits_with(0);
    has_states("failed succeeded cancelled");
    has_log(3, "start b\n");
    assert_eq!(run("get work results -o json").json()["files"], 1);
    for item in [1, 3] {
        run(&format!("get work parts --failed --item {item}")).exits_with(0);
        assert_eq!(fs::read_to_string(env.path(&format!("parts/{item}"))).unwrap(), "part\n");
    }
    run("retry work").exits_with(0);
    has_states("failed succeeded succeeded");
    has_log(1, "start fails\nstart fails\n");
}

#[test]
fn lines_are_printed_once_while_their_item_runs() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    let (script, go) = (r"printf 'one\ntw'; until [ -e $0 ]; do sleep 0.05; done; echo o", env.path("go"));
    let command = ["sh", "-c", script, go.to_str().unwrap(), ":::", "a"];
    let mut running = env.start(&arguments("run --line-buffer --tag", &command), Stdio::null());
    let mut output = running.child().take_stdout();
    let mut text = String::new();
    output.read_line(&mut text).unwrap();
    fs::write(&go, "").unwrap();
    output.read_to_string(&mut text).unwrap();
    assert_eq!(text, "a\tone\na\ttwo\n");
}
