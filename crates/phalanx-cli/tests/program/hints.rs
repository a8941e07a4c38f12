//! Common mistakes with `batch run`, each of which must name its remedy.

use std::process::Stdio;

use crate::agents::{CommandOutput, TestEnv};
use crate::batches::batch;
use crate::workers::{Cluster, via_control};

/// Runs `batch run` with these environment variables and arguments.
fn run(env: &TestEnv, variables: &[&str], line: &str) -> CommandOutput {
    let words: Vec<_> = ["batch", "run"].into_iter().chain(line.split(' ')).collect();
    env.start_wrapped(&[&["env"], variables].concat(), &words, Stdio::null()).wait()
}

#[track_caller]
fn assert_hint(output: CommandOutput, code: i32, hint: &str) {
    let output = output.exits_with(code);
    assert!(output.err.contains(hint), "{output:?}");
}

#[test]
fn script_that_ignores_its_item_warns_of_braces() {
    let env = TestEnv::new();
    let check = |script| env.run(&["batch", "run", "--dry-run", "--strict", "--script", script, ":::", "a"]);
    assert_hint(check("echo seed={}"), 2, "write \"$item\"");
    assert_hint(check("echo \"{1}\""), 2, "write \"$1\"");
    for script in [
        "find . \\\n -exec wc {} +",
        "ls | xargs -I{} wc {}",
        "echo ${1}",
        "grep -E \"a{1}\" f",
        "[[ a =~ a{1} ]]",
        "echo {} \"$@\"",
        "echo {} > $item",
        "jq -n '{}'",
        "echo {2} {1..3}",
    ] {
        check(script).exits_with(0);
    }
}

#[test]
fn flag_as_an_item_warns_unless_two_dashes_precede_the_command() {
    let env = TestEnv::new();
    for line in ["--local echo {} ::: x --dry-run", "--local echo -- {} ::: x --help"] {
        assert_hint(run(&env, &[], line), 0, "so it is an item");
    }
    let quiet = run(&env, &[], "--local -- echo ::: --dry-run");
    assert!(quiet.out == "--dry-run\n" && !quiet.err.contains("so it is an item"), "{quiet:?}");
    assert_eq!(run(&env, &[], "--local echo --out ::: --other").out, "--out --other\n");
}

#[test]
fn mistaken_arguments_name_their_remedy() {
    let env = TestEnv::new();
    env.write("a.txt", "").unwrap();
    let allocation = ["PATH=/nonexistent", "SLURM_JOB_ID=1", "SLURM_JOB_END_TIME=1"];
    for (line, code, hint) in [
        ("--dry-run --each a.txt wc", 2, "--include"),
        ("--dry-run --each *.txt wc", 2, "--include"),
        ("--dry-run lines.toml", 2, "-f lines.toml"),
        ("--detach --ssh h1 h2 --range 1..2 -- echo", 2, "--ssh h1,h2"),
        ("--name n --every @daily --out o echo", 2, "phalanx batch get"),
        ("--socket none.sock echo ::: 1", 4, "add --slurm"),
        ("--slurm --timeout 1h echo ::: 1", 1, "lower --timeout"),
    ] {
        assert_hint(run(&env, &allocation, line), code, hint);
    }
    assert_hint(run(&env, &[], "--local --script yes|true ::: 1"), 1, "pipefail");
}

#[test]
fn failures_on_a_cluster_name_the_local_file_or_the_schedule() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    env.write("s.sh", "exit 1").unwrap();
    let control = |words: &[&str], command: &[&str]| env.run(&via_control(words, command));
    assert_hint(control(&["submit"], &["s.sh"]), 1, "--upload s.sh");
    assert_hint(batch(&env, "run --range 1..1", &["./s.sh"]), 1, "--upload s.sh");
    assert_hint(batch(&env, "run --range 1..1", &["sh", "s.sh"]), 1, "--upload s.sh");
    let uploaded = |command: &[&str]| batch(&env, "run --range 1..1 --upload s.sh", command);
    assert_hint(uploaded(&["s.sh"]), 1, "write ./s.sh");
    assert_hint(uploaded(&["./s.sh"]), 1, "chmod +x s.sh");
    assert!(!uploaded(&["sh", "s.sh"]).exits_with(1).err.contains("local file"));

    batch(&env, "run --name n --every @yearly", &["sh", "-c", ":"]).exits_with(0);
    assert_hint(batch(&env, "get n out", &[]), 3, "phalanx schedule run n");
    let latest = control(&["schedule", "run", "n"], &[]).exits_with(0).out;
    assert_hint(batch(&env, "get n out", &[]), 3, latest.trim());
}
