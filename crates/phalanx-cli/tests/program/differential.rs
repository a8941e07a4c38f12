//! Runs generated batches through Phalanx and through a sequential loop. Unless Phalanx fails or warns, both must give
//! the same output and the same files.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, TestRunner};
use test_kit::TimedCommand;

use crate::agents::TestEnv;

/// Runs the input file as a script, with `{in}` as `$1` and `{out}` as `$2`.
const SCRIPT: &str = r#"eval "$(cat "$1")""#;

const DIRECTORIES: &[&str] = &["", "", "sub dir/", "sub dir/out/in/", ".hidden/"];
const NAMES: &[&[u8]] = &[
    b"a",
    b"a.tar.gz",
    b"-n",
    b" b ",
    b"$(c);*",
    b"{} {out}",
    b"d\ne",
    b"'\"\\",
    b"\xff",
    b".f",
    &[b'g'; 240],
];

/// Items that need no warning.
const CLEAN: &[&str] = &[
    r#"printf %s "${1##*/}" > "$2"; echo one"#,
    r#": > "$2""#,
    r#"seq 60000 | tee "$2""#,
    r#"mkdir "$2.d"; echo a > "$2.d/a"; echo b > "$2"; printf two"#,
    r#"seq 9 | { sleep 0.1; cat; } > "$2" &"#,
    r#"echo early > "$2"; (sleep 0.1; echo late >> "$2"; echo three) &"#,
];

/// Items that fail, or whose result is not collected.
const FAULTY: &[&str] = &[
    r#"echo half > "$2"; exit 3"#,
    "kill -9 $$",
    "echo four",
    r#"gzip "$1""#,
    r#"echo x >> "$1""#,
    r#"ln -s a "$2""#,
];

/// Returns the contents of the files below a directory.
fn tree(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let (mut files, mut directories) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(directory) = directories.pop() {
        for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                directories.push(path);
            } else {
                files.insert(path.strip_prefix(root).unwrap().to_owned(), fs::read(path).unwrap_or_default());
            }
        }
    }
    files
}

/// Runs the items one by one, and returns their output if all succeed. As in `$(…)`, an item ends when its streams do.
fn run_loop(root: &Path, items: &BTreeMap<PathBuf, &str>) -> Option<Vec<u8>> {
    let mut printed = Vec::new();
    for name in items.keys() {
        let [input, out] = ["in", "out"].map(|directory| root.join(directory).join(name));
        fs::create_dir_all(out.parent()?).unwrap();
        let output = Command::new("sh").args(["-c", SCRIPT, "sh"]).args([input, out]).timed_output().unwrap();
        printed.extend(output.status.success().then_some(output.stdout)?);
    }
    Some(printed)
}

#[test]
fn silent_success_equals_a_sequential_loop() {
    let path = (select(DIRECTORIES), select(NAMES))
        .prop_map(|(dir, name)| Path::new(dir).join(OsStr::from_bytes(name)));
    let items =
        prop::collection::btree_map(path, prop_oneof![10 => select(CLEAN), 1 => select(FAULTY)], 1..12);
    let cases = std::env::var("PROPTEST_CASES").map_or(16, |cases| cases.parse().unwrap());
    let compared = Cell::new(0);
    let config = Config { cases, max_shrink_iters: 32, failure_persistence: None, ..Config::default() };
    let outcome =
        TestRunner::new(config).run(&(items, select(&["", "--no-copy", "--strict"])), |(items, flag)| {
            let env = TestEnv::new();
            for (name, script) in &items {
                for path in ["batch/in", "loop/in"].map(|root| env.path(root).join(name)) {
                    fs::create_dir_all(path.parent().unwrap())
                        .and_then(|()| fs::write(path, script))
                        .unwrap();
                }
            }
            let line = format!("batch run --local -k -j 4 --each batch/in --out batch/out {flag} -- sh -c");
            let words: Vec<_> = line.split_whitespace().chain([SCRIPT, "sh", "{in}", "{out}"]).collect();
            let run = env.command(&words).timed_output().unwrap();
            let messages = String::from_utf8_lossy(&run.stderr);
            let is_silent = run.status.success() && !messages.contains("warning");
            if is_silent {
                prop_assert!(run_loop(&env.path("loop"), &items) == Some(run.stdout), "the output differs");
                prop_assert!(tree(&env.path("loop")) == tree(&env.path("batch")), "the files differ");
                compared.update(|count| count + 1);
            }
            prop_assert_eq!(is_silent, items.values().all(|script| CLEAN.contains(script)), "{}", messages);
            prop_assert!(flag != "--strict" || is_silent == run.status.success(), "{}", messages);
            Ok(())
        });
    outcome.unwrap();
    assert!((1..cases).contains(&compared.get()), "the cases must include clean and faulty batches");
}
