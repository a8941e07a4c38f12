//! Tests where commands save files, and under which names.

use std::fs;

use crate::agents::{CommandOutput, TestEnv};

fn run(env: &TestEnv, line: &str) -> CommandOutput {
    env.run(&line.split_whitespace().collect::<Vec<_>>())
}

fn read(env: &TestEnv, path: &str) -> String {
    fs::read_to_string(env.path(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

#[test]
fn local_pipeline_saves_files_after_a_temporary_step_is_released() {
    let mut env = TestEnv::new();
    env.variables = vec![("XDG_CACHE_HOME", env.path("cache").display().to_string())];
    let steps = r#"[steps]
        scratch = { range = "1..1", temporary = true, command = ["echo", "{}"] }
        copy = { each = "scratch", command = ["cat", "{in}"] }
        last = { after = "copy", range = "1..1", command = ["sh", "-c", "seq 99999 > $0", "{out}"] }"#;
    env.write("steps.toml", steps).unwrap();

    for flags in ["--out plain", "--out cached --cache"] {
        run(&env, &format!("batch run --local -f steps.toml {flags}")).exits_with(0);
    }
    for path in ["plain/last/1", "cached/last/1"] {
        assert_eq!(read(&env, path).lines().count(), 99_999);
    }
}

#[test]
fn local_pipeline_keeps_earlier_steps_unless_they_are_temporary() {
    let mut env = TestEnv::new();
    env.variables = vec![("XDG_CACHE_HOME", env.path("cache").display().to_string())];
    let steps = r#"[steps]
        make = { range = "1..2", command = ["sh", "-c", "echo hidden; seq $0 99999 > $1", "{}", "{out}"] }
        head = { each = "make", command = ["head", "-1", "{in}"] }
        scratch = { each = "head", temporary = true, command = ["cat", "{in}"] }
        join = { after = ["make", "scratch"], command = ["sh", "-c", "cat $0/scratch/*", "{inputs}"] }"#;
    env.write("steps.toml", steps).unwrap();
    let numbers: String = (2..=99_999).map(|number| format!("{number}\n")).collect();

    for flags in ["", "--keep-order", "--line-buffer", "--cache", "--cache"] {
        let done = run(&env, &format!("batch run --local --strict -f steps.toml --out out {flags}"));
        assert_eq!((done.code, &*done.out), (0, "1\n2\n"), "{flags}: {}", done.err);
        assert!(done.err.contains("kept 4 files") && done.err.contains("out/.steps"), "{}", done.err);
        assert!(read(&env, "out/.steps/make/2") == numbers);
        assert_eq!(read(&env, "out/.steps/head/1"), "1\n");
        assert!(!env.path("out/.steps/scratch").exists() && !env.path("out/.steps/join").exists());
        fs::remove_dir_all(env.path("out")).unwrap();
    }
    let unsaved = run(&env, "batch run --local --strict -f steps.toml").exits_with(0);
    assert!(unsaved.err.contains("the files of step make are not kept"), "{}", unsaved.err);
}

#[test]
fn failed_local_pipeline_keeps_finished_items() {
    let env = TestEnv::new();
    let steps = r#"[steps]
        make = { range = "1..2", command = ["sh", "-c", "echo item $0; test $0 = 1", "{}"] }
        join = { after = ["make"], command = ["true"] }"#;
    env.write("steps.toml", steps).unwrap();
    assert_eq!(run(&env, "batch run --local -f steps.toml --out out").exits_with(1).out, "item 2\n");
    assert_eq!(read(&env, "out/.steps/make/1"), "item 1\n");
    assert!(!env.path("out/.steps/make/2").exists());

    // A later command sees only the results, and a directory of that name that the user has made.
    fs::create_dir_all(env.path("out/own/.steps")).unwrap();
    env.write("out/own/.steps/a", "").unwrap();
    assert_eq!(run(&env, "batch run --local --each out -- echo {}").out, "own/.steps/a\n");
    fs::rename(env.path("out"), env.path("done")).unwrap();
    let uploaded = run(&env, "batch run --local --upload done -- find {} -type f ::: done").exits_with(0);
    assert_eq!(uploaded.out, "done/own/.steps/a\n");
}

#[test]
fn earlier_steps_may_repeat_names_and_differ_between_strict_runs() {
    let env = TestEnv::new();
    let steps = r#"[steps]
        make = { range = "1..2", max-running = 1, command = ["sh", "-c", "echo $0 $$ > $1/a", "{}", "{outdir}"] }
        use = { each-item = "make", command = ["cut", "-c1", "{indir}/a"] }"#;
    env.write("steps.toml", steps).unwrap();
    for _ in 0..2 {
        run(&env, "batch run --local --strict -f steps.toml --out out").exits_with(0);
        assert!(read(&env, "out/.steps/make/a").starts_with('1'));
        assert!(read(&env, "out/.steps/make@2/a").starts_with('2'));
    }
    assert!(env.path("out/.steps/.replaced/make/a").exists());
}

#[test]
fn no_copy_gives_outputs_the_names_of_copied_files() {
    let env = TestEnv::new();
    fs::create_dir_all(env.path("in/sub")).unwrap();
    env.write("in/a.txt", "a").unwrap();
    env.write("in/sub/b.txt", "b").unwrap();

    for (command, names) in [
        ("--stdout {}.gz -- cat {in}", ["a.txt.gz", "sub/b.txt.gz"]),
        ("--stdout {//}/{/.} -- cat {in}", ["a", "sub/b"]),
        ("--out-name new/{.}.md -- cp {in} {out}", ["new/a.md", "new/sub/b.md"]),
    ] {
        for flags in ["--out copied", "--no-copy --out direct", "--no-copy --dry-run"] {
            run(&env, &format!("batch run --local --strict --each in {flags} {command}")).exits_with(0);
        }
        for directory in ["copied", "direct"] {
            assert_eq!(names.map(|name| read(&env, &format!("{directory}/{name}"))), ["a", "b"]);
        }
    }
}

#[test]
fn url_is_never_a_local_directory() {
    let env = TestEnv::new();
    env.write("batch.toml", "out = 'gs://bucket/a'\ncommand = ['touch', '{out}']").unwrap();
    for line in [
        "backup save s3://bucket/a",
        "snapshot save s3://bucket/a",
        "batch get name s3://bucket/a",
        "batch run --local -f ./batch.toml",
        "config check --cluster test --secret-file secret --data-dir s3://bucket/a",
    ] {
        let refused = run(&env, line).exits_with(2);
        assert!(refused.err.contains("is a URL"), "{line}: {}", refused.err);
        assert!(!env.path("s3:").exists(), "{line}");
    }
}
