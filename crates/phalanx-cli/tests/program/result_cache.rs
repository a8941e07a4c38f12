//! Tests of `phalanx batch run --cache`, on a cluster and with `--local`.

use std::fs::{self, File};
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use rustix::process::Signal;

use crate::agents::{CommandOutput, TestEnv, eventually};
use crate::workers::{Cluster, via_control};

/// A pipeline whose report shows every input. `count` has the same result for inputs of the same size.
const PIPELINE: &str = r#"[steps]
copy = { each = "in/", upload = ["copy.sh", "suffix"], command = ["sh", "copy.sh", "{in}", "{out}"] }
count = { each = "copy", command = ["sh", "-c", "wc -c < $0", "{in}"] }
pool = { each = "count", pool = "lines", command = ["cat"] }
rows = { lines = "rows", command = ["sh", "-c", "echo $0 $1 $(basename $2) $(env | grep X_INDEX) > $2", "{}", "WORD", "{out}"] }
[steps.report]
after = ["copy", "pool", "rows"]
env = { TITLE = "HEADING" }
command = ["sh", "-c", "cd $0; echo $TITLE; cksum */*", "{inputs}"]
"#;

/// Copies a file. While `DIRECTORY/trap` exists, the item `z` hangs instead.
const SCRIPT: &str =
    r#"case $1 in */z) rm DIRECTORY/trap 2>/dev/null && sleep 600; esac; cat $1 suffix > $2"#;

struct Project {
    cluster: Option<Cluster>,
    env: TestEnv,
}

impl Project {
    fn new(is_local: bool) -> Self {
        let mut env = TestEnv::new();
        for (variable, directory) in [("TMPDIR", "tmp"), ("XDG_CACHE_HOME", "cache")] {
            let path = env.path(directory);
            env.variables.push((variable, path.display().to_string()));
            fs::create_dir(path).unwrap();
        }
        fs::create_dir(env.path("in")).unwrap();
        let this = Self { cluster: (!is_local).then(|| Cluster::start(&env)), env };
        this.write("copy.sh", &SCRIPT.replace("DIRECTORY", this.env.path("").to_str().unwrap()));
        for (path, text) in [("p.toml", PIPELINE), ("suffix", "0"), ("rows", "p\nq\n"), ("in/z", "z")] {
            this.write(path, text);
        }
        (0..3).for_each(|number| this.write_input(number, 0));
        this
    }

    /// Writes a file, always with the same modification time.
    fn write(&self, path: &str, text: &str) {
        fs::write(self.env.path(path), text).unwrap();
        File::open(self.env.path(path)).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }

    /// Writes an input whose size depends only on its number: inline, one chunk, or several.
    fn write_input(&self, number: usize, version: usize) {
        self.write(
            &format!("in/{number}"),
            &format!("{}{version}", "x".repeat([9, 5_000, 300_000][number % 3])),
        );
    }

    fn arguments<'a>(&self, line: &'a str, command: &[&'a str]) -> Vec<&'a str> {
        let words: Vec<_> = line.split(' ').collect();
        match self.cluster {
            Some(_) => via_control(&words, command),
            None => [&words[..], &["--local"], command].concat(),
        }
    }

    fn cli(&self, line: &str, command: &[&str]) -> CommandOutput {
        self.env.run(&self.arguments(line, command))
    }

    /// Runs the pipeline, and returns the number of items that have run in each step.
    fn executions(&self) -> [u64; 5] {
        let output = self.cli("batch run -f p.toml --cache -o json", &[]).exits_with(0);
        let last: serde_json::Value = serde_json::from_str(output.out.lines().last().unwrap()).unwrap();
        let count = |at: usize, key| last["batch"]["steps"][at][key].as_u64().unwrap();
        std::array::from_fn(|at| count(at, "succeeded") - count(at, "cached"))
    }

    /// Ends a run with `signal` while the item `z` hangs.
    fn interrupt(&self, round: usize, signal: Signal) {
        self.write("in/z", &round.to_string());
        self.write("trap", "");
        let mut run = self.env.start(&self.arguments("batch run -f p.toml --cache", &[]), Stdio::null());
        eventually("the item hangs", || (!self.env.path("trap").exists()).then_some(()));
        run.signal(if self.cluster.is_some() { Signal::INT } else { signal });
        run.wait();
    }

    /// Clears a cluster's cache, or deletes and corrupts some files of the local one.
    fn evict(&self, random: &mut impl FnMut(usize) -> usize) {
        if self.cluster.is_some() {
            self.cli("batch cache clear", &[]).exits_with(0);
            return;
        }
        let list = |name| fs::read_dir(self.env.path("cache/phalanx/results").join(name)).unwrap();
        let (paths, first) =
            (list("entries").chain(list("files")).map(|entry| entry.unwrap().path()), random(3));
        for (turn, path) in (first..).zip(paths.collect::<Vec<_>>()) {
            let mut bytes = fs::read(&path).unwrap();
            bytes.iter_mut().rev().take(12).for_each(|byte| *byte ^= 1);
            match turn % 3 {
                0 => fs::remove_file(path).unwrap(),
                1 => fs::write(path, bytes).unwrap(),
                _ => {}
            }
        }
    }

    fn edit(&self, random: &mut impl FnMut(usize) -> usize) {
        let input = |number| self.env.path(&format!("in/{number}"));
        match random(7) {
            0 | 1 => self.write_input(random(5), random(3)),
            2 => drop(fs::remove_file(input(random(5)))),
            3 => drop(fs::rename(input(random(5)), input(random(5)))),
            4 => self.write("suffix", &random(3).to_string()),
            5 => self.write("rows", ["p\nq\n", "q\np\n", "r\np\nq\n", "q\n"][random(4)]),
            _ => {
                let (word, title) = (["a", "{#}"][random(2)], ["a", "b"][random(2)]);
                self.write("p.toml", &PIPELINE.replace("WORD", word).replace("HEADING", title));
            }
        }
    }
}

/// `CACHE_SEED` selects other edits.
fn check_random_history(is_local: bool) {
    let (mut project, seed) = (Project::new(is_local), std::env::var("CACHE_SEED").unwrap_or_default());
    let mut bytes = blake3::Hasher::new().update(format!("{seed} {is_local}").as_bytes()).finalize_xof();
    let mut random = |limit| {
        let mut byte = [0];
        bytes.fill(&mut byte);
        usize::from(byte[0]) % limit
    };
    project.executions();
    for round in 0..8 {
        (0..=random(3)).for_each(|_| project.edit(&mut random));
        project.env.variables.push(("PHALANX_CACHE_SIZE", ["200KiB", "1GiB", "1GiB"][random(3)].to_owned()));
        match round % 4 {
            1 => project.evict(&mut random),
            3 => project.interrupt(round, [Signal::KILL, Signal::INT][round / 4]),
            _ => {}
        }
        let report = |flag: &str| project.cli(&format!("batch run -f p.toml {flag}"), &[]).exits_with(0).out;
        // No earlier run has had this salt, so every item runs.
        assert_eq!(report("--cache"), report(&format!("--cache=v{round}")), "round {round}");
    }
}

#[test]
#[ignore = "slow: runs many generated histories"]
fn cached_results_equal_fresh_ones_on_a_cluster() {
    check_random_history(false);
}

#[test]
fn cached_results_equal_fresh_ones_locally() {
    check_random_history(true);
}

#[test]
fn only_what_has_changed_runs() {
    for project in [false, true].map(Project::new) {
        assert_eq!(project.executions(), [4, 4, 4, 2, 1]);
        project.write("rows", "q\np\n");
        fs::write(project.env.path("suffix"), "0").unwrap();
        assert_eq!(project.executions(), [0; 5]);
        project.write_input(2, 1);
        let plan = project.cli("batch run -f p.toml --cache --dry-run", &[]).exits_with(0).out;
        assert!(
            plan.starts_with("# copy: 1 item would run, 3 cached\nsh copy.sh ./in/2 ./out/2\n"),
            "{plan}"
        );
        assert!(plan.contains("# rows: 0 items would run, 2 cached\n# report: may run"), "{plan}");
        assert_eq!(project.executions(), [1, 1, 0, 0, 1]);
        project.write("copy.sh", "cat $1 suffix > $2");
        assert_eq!(project.executions(), [4, 0, 0, 0, 0]);
        project.cli("batch cache clear", &[]).exits_with(0);
        assert_eq!(project.executions(), [4, 4, 4, 2, 1]);
    }
}

/// Returns the bytes that this process, its children and its agents have read from files.
fn bytes_read() -> u64 {
    let tasks = fs::read_dir("/proc/self/task").unwrap();
    let children =
        String::from_iter(tasks.flat_map(|task| fs::read_to_string(task?.path().join("children"))));
    let read = |process| {
        let counters = fs::read_to_string(format!("/proc/{process}/io")).ok()?;
        counters.lines().next()?.strip_prefix("rchar: ")?.parse::<u64>().ok()
    };
    children.split_whitespace().chain(["self"]).filter_map(read).sum()
}

#[test]
fn unchanged_rerun_reads_no_file_and_notices_an_edit_that_keeps_size_and_time() {
    const BYTES: usize = 4_000_000;
    if test_kit::rerun_in_own_process() {
        return;
    }

    let mut project = Project::new(true);
    project.cluster = Some(Cluster::start(&project.env));
    fs::create_dir(project.env.path("large")).unwrap();
    let text = String::from_iter((0..BYTES / 8).map(|line| format!("{line:07}\n")));
    project.write("large/a", &text);

    // Two outputs of one item also get their times set by every run.
    let routes = [
        ("work/local", "--local"),
        ("work/sent", "--socket control-1.sock"),
        ("work/shared", "--socket control-1.sock --in-place"),
    ];
    let run = |(out, flags): (&str, &str)| {
        let line = format!("batch run --cache --each large --out {out} {flags} -- sh -c");
        let script = [r#"(echo; cat "$1") > "$2"; echo > "$2.done""#, "sh", "{in}", "{out}"];
        project.env.run(&Vec::from_iter(line.split(' ').chain(script))).exits_with(0);
    };
    routes.into_iter().for_each(run);

    // A file is remembered only once it has been unchanged for two seconds.
    std::thread::sleep(Duration::from_millis(2_100));
    let file_system = std::process::Command::new("stat").arg("-fc%T").arg(project.env.path("large")).output();
    let shows_changes = matches!(file_system.unwrap().stdout.trim_ascii(), b"ext2/ext3" | b"xfs" | b"btrfs");
    for route in routes {
        run(route);
        let before = bytes_read();
        run(route);

        // A run also reads its program, which is part of the cache key.
        assert!(!shows_changes || bytes_read() - before < BYTES as u64, "{route:?} has read a file");
    }

    let is_current =
        |out: &str, text: &str| fs::read_to_string(project.env.path(out).join("a")).unwrap()[1..] == *text;
    let edited = text.replacen('0', "x", 1);
    for route in routes {
        project.write(&format!("{}/a", route.0), &format!("\n{edited}"));
        run(route);
        assert!(is_current(route.0, &text), "{route:?} has kept an edited result");
    }

    project.write("large/a", &edited);
    for route in routes {
        run(route);
        assert!(is_current(route.0, &edited), "{route:?} has missed an edited input");
    }
}

#[test]
fn table_of_hashes_stays_within_the_limit_on_file_sizes() {
    // These files are old enough to be remembered.
    let sources = concat!(env!("CARGO_MANIFEST_DIR"), "/src");
    let limited = TestEnv::new().wrapped(&["sh", "-c", r#"ulimit -f 8192; exec "$@""#, "sh"]);

    limited
        .run(&["batch", "run", "--local", "--cache", "--depends", sources, "echo", ":::", "1"])
        .exits_with(0);
}

#[test]
fn results_of_a_pooled_process_that_misbehaves_later_are_not_reused() {
    let project = Project::new(true);
    let run = |script, last| {
        project.cli("batch run --cache -j 1 --pool lines", &["sh", "-c", script, ":::", "a", "b", last]).err
    };
    for script in [
        "while read x; do case $x in bad) printf 'x\\ny\\n';; *) echo $x;; esac; done",
        "while read x; do case $x in bad) : > lost; esac; echo $x; done",
    ] {
        assert!(run(script, "bad").contains("warning"));
        assert!(!run(script, "c").contains("cached"));
        assert!(run(script, "d").contains("(2 cached)"));
    }
}

#[test]
fn absolute_path_of_a_file_needs_a_salt() {
    let project = Project::new(true);
    let path = project.env.path("rows");
    let command = ["cat", ":::", path.to_str().unwrap()];
    assert!(project.cli("batch run --strict --cache", &command).exits_with(2).err.contains("--cache=SALT"));
    project.cli("batch run --strict --cache=1", &command).exits_with(0);
}

#[test]
fn traps_are_reported() {
    let mut project = Project::new(true);
    project.env.variables.push(("MINQ", "30".to_owned()));
    project.write("s.sh", "echo $PHALANX_INDEX q=$q");
    project.write("q.toml", "params.q = 1\nupload = ['s.sh']\nscript = 'sh s.sh'");
    for (options, command, expected) in [
        ("--cache --upload s.sh", "sh s.sh ::: a", "s.sh uses PHALANX_INDEX"),
        ("--cache", "sh s.sh ::: a", "add --upload s.sh"),
        ("--cache", "sh -c $MINQ ::: a", "do not inherit $MINQ"),
        ("--cache", "touch {out} ::: a a", "add --out-name"),
        ("--each in --exclude in/z", "cat {in}", "matches nothing"),
        ("--param q=2", "-f q.toml", "does not reach $q"),
    ] {
        let run =
            project.cli(&format!("batch run --strict {options}"), &command.split(' ').collect::<Vec<_>>());
        assert!(run.exits_with(2).err.contains(expected), "{expected}");
    }
    project.cli("batch run --strict --cache=no", &["sh", "s.sh", ":::", "a"]).exits_with(0);
    let schedule = "batch run --strict --cache --name n --every 1h --tz UTC --dry-run date";
    assert!(
        project.env.run(&schedule.split(' ').collect::<Vec<_>>()).exits_with(2).err.contains("first tick")
    );
}

#[test]
fn earlier_results_are_mentioned_but_not_uploaded() {
    let project = Project::new(true);
    fs::create_dir(project.env.path("src")).unwrap();
    let run = |range| {
        let line = format!("batch run --strict --cache --upload src --out src/o --range {range}");
        project.cli(&line, &["touch", "{out}"]).exits_with(0).err
    };
    assert!(!run("1..2").contains("other files"));
    let again = run("1..1");
    assert!(again.contains("1 cached") && again.contains("such as src/o/2"), "{again}");
}

#[test]
fn new_value_of_a_secret_is_a_miss() {
    let project = Project::new(false);
    for (value, is_hit) in [("one", false), ("one", true), ("three", false)] {
        project.write("value", value);
        let input = File::open(project.env.path("value")).unwrap();
        project.env.start(&project.arguments("vault put key", &[]), input.into()).wait().exits_with(0);
        let run = project
            .cli("batch run --cache --range 1..1 --secret KEY=key", &["sh", "-c", "printf $KEY | wc -c"]);
        assert_eq!((run.out.trim(), run.err.contains("1 cached")), (&*value.len().to_string(), is_hit));
    }
}
