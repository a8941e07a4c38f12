//! Tests of the files of `phalanx batch run --local`.

use std::fs;
use std::os::unix::fs::MetadataExt;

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
    let (env, script) = (machine(), "printf x >> $1; chmod 400 $1; mv $1 $2");
    let (read, status) =
        (|path| fs::read_to_string(env.path(path)).unwrap(), |path| env.path(path).metadata().unwrap());
    run_each(&env, script).exits_with(0);
    assert_eq!((status("out/a").mode(), status("out/a").nlink()), (status("in/a").mode(), 1));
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
