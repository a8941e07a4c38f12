//! Tests of the files of `phalanx batch run --local`.

use std::fs;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::process::Stdio;

use test_kit::{Process, TimedReader};

use crate::agents::{CommandOutput, TestEnv};

/// The size of each input, which exceeds a chunk.
const BYTES: usize = 300_000;

fn machine() -> TestEnv {
    let mut env = TestEnv::new();
    env.variables = vec![("TMPDIR", env.path("tmp").display().to_string())];
    ["tmp", "in"].into_iter().for_each(|name| fs::create_dir(env.path(name)).unwrap());
    for name in ["a", "b", "c"] {
        fs::write(env.path("in").join(name), name.repeat(BYTES)).unwrap();
    }
    env
}

fn run_each(env: &TestEnv, script: &str) -> CommandOutput {
    let flags: Vec<_> = "batch run --local -j 1 --each in --out out -- sh -ec".split(' ').collect();
    env.run(&[&flags[..], &[script, "{}", "{in}", "{out}"]].concat())
}

#[test]
fn inputs_are_copied_and_outputs_keep_their_protections() {
    let (env, script) =
        (machine(), "chmod 600 in/c; ln -f in/b link; printf x >> $1; chmod 400 $1; mv $1 $2");
    let (read, status) =
        (|path| fs::read_to_string(env.path(path)).unwrap(), |path| env.path(path).metadata().unwrap());
    run_each(&env, script).exits_with(0);
    assert_eq!((status("out/a").mode(), status("out/a").nlink()), (status("in/a").mode() & !0o077, 1));
    fs::write(env.path("out/b"), read("in/b") + "y").unwrap();
    run_each(&env, script).exits_with(0);
    assert!(read("out/b") == "b".repeat(BYTES) + "x" && read("out/.replaced/b").ends_with('y'));
    let counts = ["out", "out/.replaced", "tmp"].map(|path| fs::read_dir(env.path(path)).unwrap().count());
    assert_eq!(counts, [4, 1, 0]);
}

#[test]
fn input_that_changes_or_vanishes_fails_its_item() {
    let env = machine();
    let failed = run_each(&env, "echo >> in/b; rm in/c; cp $1 $2").exits_with(1);
    assert!(
        failed.err.contains("in/b changed while") && failed.err.contains("in/c: No such file"),
        "{failed:?}"
    );
    assert_eq!(fs::read_dir(env.path("out")).unwrap().count(), 1);
}

#[test]
fn outputs_are_kept_only_while_a_later_step_needs_them() {
    let env = machine();
    let steps = r#"[steps]
        one = { each = "in/", command = ["cat", "{in}"] }
        two = { each = "one", command = ["cp", "{in}", "{out}"] }
        three = { each = "two", command = ["cp", "{in}", "{out}"] }
        join = { after = ["one", "three"], share = ["data"], command = ["sh", "-c", "cat data $0/*/*", "{inputs}"] }
        last = { after = ["join"], upload = ["data"], command = ["sh", "-c", "cat data $0/*/* | wc -c; ls $TMPDIR/*/outputs | wc -l", "{inputs}"] }"#;
    fs::write(env.path("steps.toml"), steps).unwrap();
    fs::write(env.path("data"), "d").unwrap();
    let done = env.run(&["batch", "run", "--local", "-f", "steps.toml"]).exits_with(0);
    assert_eq!(done.out, format!("{}\n1\n", 6 * BYTES + 2));
    assert_eq!(fs::read_dir(env.path("tmp")).unwrap().count(), 0);
}

#[test]
fn small_upload_can_be_edited_during_the_run() {
    let env = machine();
    let steps = r#"[steps]
        edit = { command = ["sh", "-c", "echo > in/a"] }
        read = { after = ["edit"], upload = ["a"], command = ["wc", "-c", "a"] }"#;
    fs::write(env.path("steps.toml"), steps).unwrap();
    fs::hard_link(env.path("in/a"), env.path("a")).unwrap();
    let done = env.run(&["batch", "run", "--local", "-f", "steps.toml"]).exits_with(0);
    assert_eq!((done.out, fs::read(env.path("a")).unwrap().len()), (format!("{BYTES} a\n"), 1));
}

#[test]
fn inputs_of_a_later_step_are_newer() {
    let env = machine();
    let steps = r#"[steps]
        a = { command = ["echo"] }
        b = { after = ["a"], command = ["echo"] }
        c = { after = ["b"], command = ["echo"] }
        d = { after = ["a", "c"], command = ["test", "{inputs}/c/1", "-nt", "{inputs}/a/1"] }"#;
    fs::write(env.path("steps.toml"), steps).unwrap();
    env.run(&["batch", "run", "--local", "-f", "steps.toml"]).exits_with(0);
}

#[test]
fn repeated_signal_ends_a_run_whose_reader_is_blocked() {
    let (env, (reader, writer)) = (machine(), std::io::pipe().unwrap());
    let arguments = ["batch", "run", "--local", "--", "cat", ":::", "in/a"];
    let mut run =
        env.start_with(&arguments, Stdio::null(), writer.try_clone().unwrap().into(), writer.into());
    let mut reader = TimedReader::new(reader);
    reader.read_exact(&mut [0; 1_000]).unwrap();
    let script = format!("while kill {}; do sleep 0.1; done 2> /dev/null", run.child().id());
    let mut signals = Process::spawn(std::process::Command::new("sh").args(["-c", &script])).unwrap();
    assert!(run.child().wait().unwrap().code() > Some(128));
    signals.wait().unwrap();
    assert_eq!(fs::read_dir(env.path("tmp")).unwrap().count(), 0);
}
