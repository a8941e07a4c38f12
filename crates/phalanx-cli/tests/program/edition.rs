//! Tests of the edition and of the declarations, beyond the generated pipelines of `routes`.

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::process::Stdio;

use rustix::process::Signal;

use crate::agents::{CommandOutput, TestEnv, eventually};
use crate::workers::Cluster;

pub(crate) struct Project(pub(crate) TestEnv);

impl Project {
    pub(crate) fn new(files: &[(&str, &str)]) -> Self {
        let mut env = TestEnv::new();
        let cache = env.path("cache").display().to_string();
        env.variables.push(("XDG_CACHE_HOME", cache));

        let project = Self(env);
        files.iter().for_each(|(path, text)| project.write(path, text));
        project
    }

    pub(crate) fn write(&self, path: &str, text: &str) {
        fs::create_dir_all(self.0.path(path).parent().unwrap()).unwrap();
        fs::write(self.0.path(path), text).unwrap();
    }

    pub(crate) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.0.path(path)).unwrap()
    }

    /// Returns the names in a directory that are not hidden.
    fn list(&self, directory: &str) -> String {
        let names = fs::read_dir(self.0.path(directory))
            .unwrap()
            .map(|it| it.unwrap().file_name().into_string().unwrap());
        let mut names = Vec::from_iter(names.filter(|name| !name.starts_with('.')));
        names.sort();
        names.join(" ")
    }

    fn run(&self, line: &str) -> CommandOutput {
        self.0.run(&Vec::from_iter("batch run --local".split(' ').chain(line.split(' '))))
    }
}

const JOIN: &str = r#"edition = 2027
[steps]
reads = { lines = "left", out-name = "{}.bam", script = 'echo "reads $item"' }
calls = { lines = "right", out-name = "{}.vcf", script = 'echo "calls $item"' }
both = { join = ["reads", "calls"], script = 'cat "$indir"/reads/* "$indir"/calls/*' }
"#;

#[test]
fn join_runs_only_the_new_sample_and_fails_items_without_a_partner() {
    let project = Project::new(&[("p.toml", JOIN), ("left", "a\nb"), ("right", "b\na")]);
    assert_eq!(project.run("-f p.toml --cache -k").exits_with(0).out, "reads a\ncalls a\nreads b\ncalls b\n");

    project.write("left", "c\na\nb");
    project.write("right", "b\na\nc");
    assert_eq!(project.run("-f p.toml --cache").exits_with(0).err.matches("2 cached").count(), 3);

    project.write("right", "b\na\nd");
    let errors = project.run("-f p.toml --cache").exits_with(1).err;
    assert!(
        errors.contains("c.bam of step reads does not match") && errors.contains("d.vcf of step calls"),
        "{errors}"
    );
}

#[test]
fn definitions_without_one_meaning_are_refused() {
    let project = Project::new(&[("left", "a"), ("right", "a")]);
    for (old, new, expected) in [
        ("2027", "2029", "use 2028"),
        ("edition = 2027", "", "needs `edition = 2028`"),
        ("\"$indir\"/reads/*", "\"$in\"", "has no {in}"),
        ("join = [\"reads\", \"calls\"]", "each = 'reads', out-name = '{#}'", "as they arrive"),
        ("join =", "depends =", "use `after`"),
    ] {
        project.write("p.toml", &JOIN.replace(old, new));
        let error = project.run("-f p.toml").exits_with(2).err;
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn only_unchanged_results_of_the_same_complete_batch_are_moved_aside() {
    let project =
        Project::new(&[("data/a", "a"), ("data/b", "b"), ("data/c", "c"), ("data/d", "d"), ("out/mine", "")]);
    let copy =
        |flags: &str| project.run(&format!("--edition 2027 --each data {flags}--out out cp {{in}} {{out}}"));
    copy("").exits_with(0);
    copy("--include a ").exits_with(0);
    project.run("--edition 2027 --out out touch {out} ::: other").exits_with(0);
    assert_eq!(project.list("out"), "a b c d mine other");

    project.write("out/c", "edited");
    for input in ["data/b", "data/c"] {
        fs::remove_file(project.0.path(input)).unwrap();
    }
    assert!(copy("").exits_with(0).err.contains("not results of this run (3)"));
    assert_eq!(project.list("out"), "a c d mine other");
    assert_eq!(project.read("out/.replaced/b"), "b");

    project.write("out/d", "edited");
    assert!(copy("").exits_with(0).err.contains("warning: results replaced 1 different file"));
}

#[test]
fn dry_run_names_what_has_changed() {
    let project = Project::new(&[("lib/a", "1"), ("lib/a.log", "1"), ("reference", "1")]);
    let run = |rest| {
        project.run(&format!("--cache --upload lib --upload-exclude *.log --depends reference {rest} ::: 1"))
    };
    run("--env A=1 echo x").exits_with(0);

    for path in ["lib/a", "lib/a.log", "reference"] {
        project.write(path, "2");
    }
    let notes = run("--dry-run --env A=2 echo y").exits_with(0).err;
    assert!(
        notes.contains("argument 1, the dependency /")
            && notes.contains("/reference, the upload lib/a, the variable A\n"),
        "{notes}"
    );
}

#[test]
fn change_of_a_program_that_is_not_uploaded_is_a_miss() {
    let project = Project::new(&[("bin/keep", "")]);
    for (program, code) in [("/bin/true", 0), ("/bin/false", 1)] {
        let _ = fs::remove_file(project.0.path("bin/tool"));
        std::os::unix::fs::symlink(program, project.0.path("bin/tool")).unwrap();
        project.run("--cache bin/tool ::: 1").exits_with(code);
    }
    assert!(
        project.run("--edition 2027 --strict bin/tool ::: 1").exits_with(2).err.contains("--upload bin/tool")
    );
}

#[test]
fn flags_override_the_steps_of_a_file() {
    let file =
        "[steps.a]\nretries = 0\ncores = 9999\nenv.A = 'file'\nscript = '[ $PHALANX_ATTEMPT = 2 ]; echo $A'";
    let run = Project::new(&[("p.toml", file)])
        .run("-f p.toml --strict -j 1 --retries 1 --cores 1 --env A=flag")
        .exits_with(0);
    assert_eq!(run.out, "flag\n");
    assert_eq!(run.err.matches("edition = 2028").count(), 1);
}

#[test]
fn tables_are_read_as_declared() {
    let project = Project::new(&[
        ("mixed", "s1,A;B"),
        ("spaced", "\"a\", \"b, c\""),
        ("bare", "wt_rep,ctrl\nko_rep,case"),
    ]);
    assert!(project.run("--csv mixed --no-header echo").exits_with(0).err.contains("split at ';'"));
    assert_eq!(project.run("--csv mixed --no-header --delimiter , echo {2}").out, "A;B\n");
    assert_eq!(project.run("--csv spaced --no-header echo {2}").out, "b, c\n");

    assert!(project.run("--strict --csv bare echo").exits_with(0).err.contains("taken as the header"));
    project.run("--strict --edition 2027 --csv bare echo").exits_with(2);
    assert_eq!(project.run("--strict --edition 2027 --csv bare --header echo").out, "ko_rep case\n");
}

#[test]
fn project_may_have_its_own_in_directory_and_out_variable() {
    let file = r#"[steps]
        first = { each = "in/", upload = ".", script = 'out=$(cat "$in" suffix); echo "$out"' }
        second = { each = "first", command = "cat" }"#;
    let project = Project::new(&[("p/p.toml", file), ("p/in/a", "a"), ("p/suffix", "z")]);
    assert_eq!(project.run("--strict -f p/p.toml").exits_with(0).out, "az\n");
}

#[test]
fn items_from_a_pipe_start_before_it_ends() {
    for (rest, code, expected) in [("a\nb\n", 0, "a a@2 b"), ("\0\n", 2, "a"), ("/etc/passwd\n", 2, "a")] {
        let project = Project::new(&[]);
        let line = "batch run --local --edition 2027 --cache --strict --out out touch {out}";
        let mut run = project.0.start(&Vec::from_iter(line.split(' ')), Stdio::piped());
        let mut pipe = run.child().stdin.take().unwrap();

        pipe.write_all(b"a\n").unwrap();
        eventually("the first result is saved", || project.0.path("out/a").exists().then_some(()));
        pipe.write_all(rest.as_bytes()).unwrap();
        drop(pipe);

        run.wait().exits_with(code);
        assert_eq!(project.list("out"), expected);
    }
}

#[test]
fn result_is_not_reused_if_its_dependency_changed_during_the_run() {
    let project = Project::new(&[("reference", "old"), ("update", "new")]);
    let root = project.0.path("").display().to_string();
    let script = format!("cd {root}; [ ! -e update ] || mv update reference; cat reference");
    project.write("p.toml", &format!("cache = true\ndepends = 'reference'\nscript = '{script}'"));
    assert!(project.run("-f p.toml --strict").exits_with(1).err.contains("changed during the run"));

    for is_hit in [false, true] {
        project.write("reference", "old");
        let run = project.run("-f p.toml --strict").exits_with(0);
        assert_eq!((run.out.trim(), run.err.contains("1 cached")), ("old", is_hit));
    }
}

#[test]
fn results_of_a_killed_run_are_recognized() {
    let file = "edition = 2027\nlines = 'items'\nscript = 'sleep $item; date +%N > $out'";
    let project = Project::new(&[("p.toml", file), ("items", "0\n600")]);
    let mut run =
        project.0.start(&["batch", "run", "--local", "-f", "p.toml", "--out", "out"], Stdio::null());
    eventually("a result is recorded", || {
        fs::read(project.0.path("out/.phalanx-results")).ok()?.first().copied()
    });
    run.signal(Signal::KILL);
    run.wait();

    project.write("items", "0.0");
    project.run("-f p.toml --strict --out out").exits_with(0);
    assert_eq!(project.list("out"), "0.0");
}

#[test]
fn tree_keeps_its_privacy_and_moves_aside_with_its_empty_directories() {
    let script = "cp -r lib $1; mkdir $1/refs; mkdir -m 700 $1/keys; echo > $1/keys/a";
    let project = Project::new(&[("lib/sub/run", script)]);
    project.run("--edition 2027 --strict --upload lib --out out sh lib/sub/run {out} ::: x").exits_with(0);
    let mode = |path| project.0.path(path).metadata().unwrap().mode() & 0o777;
    assert_eq!([mode("out/x/keys/a"), mode("out/x/sub/run")], [0o600, mode("lib/sub/run")]);

    project.run("--edition 2027 --strict --out out touch {out} ::: x").exits_with(0);
    assert_eq!(project.list("out/.replaced/x"), "keys refs sub");
    project.run("--edition 2027 --strict --upload lib --out lib touch {out} ::: x").exits_with(2);
}

#[test]
fn temporary_step_is_deleted_although_it_is_not_the_first_of_a_join() {
    let file = r#"edition = 2028
        name = "p"
        [steps]
        small = { range = "1..1", script = 'echo small > "$out"' }
        raw = { range = "1..1", temporary = true, script = 'head -c 1000000 /dev/urandom > "$out"' }
        sum = { join = ["small", "raw"], script = 'cat "$indir"/*/* | wc -c' }
    "#;
    let project = Project::new(&[("p.toml", file)]);
    let cluster = Cluster::start_with_bash(&project.0);
    assert_eq!(cluster.cli(&["run", "-f", "p.toml"]).exits_with(0).out.trim(), "1000006");

    eventually("the files of `raw` are deleted", || {
        cluster.cli(&["batch", "describe", "p", "-o", "json"]).json()["storage"].is_null()
    });
}
