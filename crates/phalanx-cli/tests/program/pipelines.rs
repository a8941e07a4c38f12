//! Tests of batch files, pipelines and `phalanx schedule`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::agents::{Agent, CommandOutput, TestEnv, eventually};
use crate::page::project;
use crate::state::start_group;
use crate::workers::{Cluster, start_worker};

/// Runs a command, whose arguments are separated by spaces, against an agent.
fn cli(agent: &Agent, line: &str) -> CommandOutput {
    agent.cli(&line.split(' ').collect::<Vec<_>>())
}

fn states(pipeline: &Value) -> Value {
    pipeline["steps"].as_array().unwrap().iter().map(|step| step["state"].clone()).collect()
}

/// Copies the files of a directory of the project to the same place below the test's directory.
fn copy(env: &TestEnv, directory: &str) {
    fs::create_dir_all(env.path(directory)).unwrap();
    for entry in fs::read_dir(project().join(directory)).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), env.path(directory).join(entry.file_name())).unwrap();
    }
}

fn prepend(path: &Path, line: &str) {
    fs::write(path, format!("{line}\n{}", fs::read_to_string(path).unwrap())).unwrap();
}

/// Computes the report of the example pipeline independently.
fn expected_report(directory: &Path) -> String {
    let read = |entry: std::io::Result<fs::DirEntry>| fs::read_to_string(entry.unwrap().path()).unwrap();
    let texts: Vec<String> = fs::read_dir(directory).unwrap().map(read).collect();
    let words = texts.iter().flat_map(|text| text.split(|letter: char| !letter.is_ascii_alphabetic()));
    let mut counts = BTreeMap::<String, u64>::new();
    words
        .filter(|word| word.len() >= 5)
        .for_each(|word| *counts.entry(word.to_lowercase()).or_default() += 1);
    let mut ranked: Vec<_> = counts.iter().collect();
    ranked.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
    let top: Vec<String> = ranked[..10].iter().map(|(word, count)| format!("{count} {word}\n")).collect();
    format!("{} files, {} words\n{}", texts.len(), counts.values().sum::<u64>(), top.concat())
}

#[test]
fn example_finishes_although_a_worker_and_its_scheduler_are_killed() {
    let env = TestEnv::new();
    let (first, others) = start_group(&env, ["control-1", "control-2", "control-3"]);
    let mut controls: Vec<_> = [first].into_iter().chain(others).collect();
    fs::create_dir(env.path("work")).unwrap();
    let driver = format!("[drivers.process]\nprograms = ['sh']\nroots = ['{}']", env.path("work").display());
    fs::write(env.path("worker.toml"), format!("worker-credential-file = 'worker'\n{driver}")).unwrap();
    let listen = controls[0].listen();
    let workers = ["worker-1", "worker-2"].map(|node| (node, start_worker(&env, node, &listen)));
    copy(&env, "docs/design");
    copy(&env, "examples/pipeline");
    // The items of `analyse` block while this file exists, so the nodes die in the middle of the pipeline.
    let hold = env.path("hold");
    fs::write(&hold, "").unwrap();
    let wait = format!("while [ -e '{}' ]; do sleep 0.1; done", hold.display());
    prepend(&env.path("examples/pipeline/analyse.sh"), &wait);
    prepend(&env.path("examples/pipeline/pipeline.toml"), "lost-after = '3s'\nmax-running = 2");
    cli(&controls[0], "batch run -f examples/pipeline/pipeline.toml --name words --detach").exits_with(0);

    let (scheduler, worker) = eventually("an item of analyse runs", || {
        let step = cli(&controls[0], "batch describe words:analyse -o json").json();
        let worker = step["workers"].as_object()?.keys().next()?.clone();
        Some((step["scheduler"].as_str()?.to_owned(), worker))
    });
    workers.iter().find(|(node, _)| *node == worker).unwrap().1.signal(Signal::KILL);
    let position = ["control-1", "control-2", "control-3"].iter().position(|node| *node == scheduler);
    let mut killed = controls.remove(position.unwrap());
    killed.signal(Signal::KILL);
    killed.wait();
    fs::remove_file(hold).unwrap();

    let finished = cli(&controls[0], "batch wait words --timeout 5m -o json").exits_with(0).json();
    assert_eq!(states(&finished), json!(["succeeded", "succeeded", "succeeded"]));
    cli(&controls[1], "batch get words out --follow").exits_with(0);
    let report = fs::read_to_string(env.path("out/report/report.txt")).unwrap();
    assert_eq!(report, expected_report(&env.path("docs/design")));
    assert!(env.path("out/convert/batches.words").exists(), "the edition saves the earlier steps too");
}

#[test]
fn failed_step_blocks_later_ones_until_it_is_retried() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let file = r#"
        name = "p"
        env = { PLACE = 'HERE' }
        [steps.first]
        items = ["good", "bad"]
        command = ["sh", "-c", '[ $0 = good ] || [ -e "$PLACE/fixed" ] || { echo broken >&2; exit 3; }; echo $0']
        [steps.second]
        each = "first"
        command = ["cat"]
        [steps.last]
        after = "second"
        command = ["sh", "-c", 'cat "$0"/second/*', "{inputs}"]
    "#;
    fs::write(env.path("p.toml"), file.replace("HERE", env.path("").to_str().unwrap())).unwrap();
    let batch = |line: &str| cli(&cluster.control, &format!("batch {line}"));
    let run = batch("run -f p.toml").exits_with(1);
    for expected in ["broken", "item 2 of step first failed", "exit code 3 for item 2 (bad)", "batch retry p"]
    {
        assert!(run.err.contains(expected), "{expected}: {run:?}");
    }
    let failed = batch("describe p -o json").json();
    assert_eq!(states(&failed), json!(["failed", "upstream-failed", "upstream-failed"]));
    assert!(batch("ls").out.contains("p:second"));
    assert_eq!(batch("logs p --failed -o json").json()["step"], "first");
    batch("logs p 1").exits_with(2);
    batch("wait p:last").exits_with(1);
    assert!(batch("retry p:last").exits_with(1).err.contains("`phalanx batch retry p`"));
    batch("get p out").exits_with(1);

    fs::write(env.path("fixed"), "").unwrap();
    batch("retry p").exits_with(0);
    assert_eq!(batch("wait p -o json").exits_with(0).json()["succeeded"], 5);
    assert_eq!(batch("logs p:last").exits_with(0).out, "good\nbad\n");
    batch("get p out").exits_with(0);
    assert_eq!(fs::read_dir(env.path("out")).unwrap().count(), 1, "only the final step is saved");
    batch("rm p").exits_with(0);
    batch("describe p:first").exits_with(3);

    // The input of the last step is refused after the others have been stored.
    fs::write(env.path("p.toml"), format!("{file}lines = 'empty'")).unwrap();
    fs::write(env.path("empty"), "").unwrap();
    assert!(batch("run -f p.toml").exits_with(2).err.contains("step last has no items"));
    assert_eq!(batch("ls -o json").json(), json!([]));
}

#[test]
fn pooled_step_gets_the_content_of_each_file_and_keeps_its_name() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let file = r#"
        [steps.make]
        command = ["sh", "-c", 'echo progress; echo one > "$0/x"; printf %2000s two > "$0/y"', "{outdir}"]
        [steps.pooled]
        each = "make"
        pool = "lines"
        command = ["cat"]
        [steps.join]
        after = "pooled"
        command = ["sh", "-c", 'cd "$0/pooled"; for name in *; do echo $name $(cat $name); done', "{inputs}"]
    "#;
    fs::write(env.path("p.toml"), file).unwrap();
    cli(&cluster.control, "batch run -f p.toml --name p").exits_with(0);
    assert_eq!(cli(&cluster.control, "batch logs p:join").exits_with(0).out, "x one\ny two\n");
}

#[test]
fn schedule_runs_the_files_that_it_has_captured() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let run = |line: &str| cli(&cluster.control, line).exits_with(0);
    fs::create_dir(env.path("jobs")).unwrap();
    let file =
        "name = 'leap'\nevery = '30 2 29 feb *'\ntz = 'Europe/Berlin'\nupload = 'a'\ncommand = ['cat', 'a']";
    fs::write(env.path("jobs/leap.toml"), file).unwrap();
    let output_of_a_run = || run(&format!("batch logs {} --follow", run("schedule run leap").out.trim())).out;
    for text in ["first", "second"] {
        fs::write(env.path("jobs/a"), text).unwrap();
        let notes = run("schedule apply jobs/leap.toml --overlap allow").err;
        assert!(notes.contains("captured now"), "{notes}");
        assert_eq!(notes.contains("replaced the existing schedule"), text == "second", "{notes}");
        fs::remove_file(env.path("jobs/a")).unwrap();
        assert_eq!(output_of_a_run(), text);
    }
    let shown = run("schedule describe leap").out;
    assert_eq!(shown.matches("-02-29T02:30:00+01:00").count(), 5, "{shown}");
    assert_eq!(shown.matches("started by an operator").count(), 2, "{shown}");
    assert_eq!(run("schedule pause leap -o json").json()["state"], "paused");
    assert_eq!(run("schedule resume leap -o json").json()["state"], "active");
    run("snapshot save state.snap");
    run("schedule rm leap");
    assert_eq!(run("schedule ls -o json").json(), json!([]));
    assert!(run("snapshot restore state.snap").err.contains("uses any again: leap"));
    assert_eq!(output_of_a_run(), "second");
}

#[test]
fn errors_in_a_file_name_their_line_without_a_cluster() {
    let env = TestEnv::new();
    let step = "[steps.convert]\ncommand = ['true']\n";
    for (text, line, expected) in [
        ("command = ['true'\n".to_owned(), 1, "array"),
        ("command = 'gzip -k'".to_owned(), 1, "write a list of arguments"),
        (format!("\u{feff}{step}retrys = 1").replace('\n', "\r\n"), 3, "did you mean \"retries\"?"),
        (format!("{step}memory = 2000"), 3, "needs a unit"),
        (format!("{step}range = '1..2'\nlines = 'a'"), 4, "only one source"),
        (format!("{step}upload = 'absent'"), 3, "cannot read absent"),
        (format!("{step}every = '@daily'"), 3, "move it to the top"),
        (format!("{step}[steps.b]\ncommand = ['cat']\neach = 'convrt'"), 5, "did you mean \"convert\"?"),
        (format!("{step}after = 'b'\n[steps.b]\ncommand = ['cat']\neach = 'convert'"), 6, "cycle"),
        (format!("{step}[steps.b]\ncommand = ['ls', '{{inputs}}']"), 4, "steps in `after`"),
        (format!("{step}\n[steps.b]"), 4, "the command is empty"),
        (format!("name = 'a'\nevery = '@daily'\ntz = 'Europe/Berln'\n{step}"), 3, "Europe/Berln"),
        (format!("name = 'a'\nevery = '0 0 30 feb *'\n{step}"), 2, "never"),
    ] {
        fs::write(env.path("f.toml"), &text).unwrap();
        let error = env.run(&["batch", "run", "-f", "f.toml"]).exits_with(2).err;
        assert!(error.contains(&format!("f.toml:{line}: ")) && error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn replaced_upload_keeps_its_exclusions() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    fs::create_dir(env.path("src")).unwrap();
    fs::write(env.path("src/a.key"), "").unwrap();
    fs::write(env.path("src/run"), "false").unwrap();
    fs::write(env.path("b.toml"), "upload = 'src'\ncommand = ['sh', 'src/run']").unwrap();
    cli(&cluster.control, "batch run -f b.toml --name b --upload-exclude *.key").exits_with(1);

    fs::write(env.path("src/run"), "ls src").unwrap();
    cli(&cluster.control, "batch retry b --upload src").exits_with(0);
    assert_eq!(cli(&cluster.control, "batch logs b --follow").out, "run\n");
}
