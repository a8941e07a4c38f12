//! Tests that no command passes control characters from untrusted text to a terminal. The commands are
//! discovered from the CLI's help.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Stdio;

use serde_json::Value;

use crate::agents::{TestEnv, eventually};
use crate::terminals::Screen;
use crate::workers::{Cluster, via_control};

/// Text with control sequences that set the window title, clear the screen, return the cursor, erase a
/// character and reverse the text direction, plus C1 controls. `ESCAPED` is the same text after escaping.
const HOSTILE: &str = "\u{1b}]0;title\u{7}\u{1b}[2J\rx\u{8}\u{202e}\u{85}\u{9b}31m";
const ESCAPED: &str = r"\u{1b}]0;title\u{7}\u{1b}[2J\rx\u{8}\u{202e}\u{85}\u{9b}31m";

/// The control sequences that the CLI itself emits, for clearing, text styles and line breaks.
const OWN_SEQUENCES: [&str; 7] =
    ["\r\u{1b}[K", "\r\u{1b}[2K", "\u{1b}[H\u{1b}[J", "\u{1b}[1m", "\u{1b}[0m", "\u{1b}[4m", "\r\n"];

/// The destructive CLI commands. The test runs them after all other commands, in this order.
const DESTRUCTIVE: [&str; 14] = [
    "batch retry",
    "batch cancel",
    "batch rm",
    "task stop",
    "task kill",
    "kv rm",
    "job stop",
    "job rm",
    "node standby",
    "node drain",
    "node stop",
    "node forget",
    "remove",
    "leave",
];

/// The placeholders in usage lines that accept any text.
const FREE_TEXT: [&str; 20] = [
    "ADDRESS",
    "CLIENT",
    "COMMAND",
    "CONTAINER",
    "FUNCTION",
    "IMAGE",
    "INPUT",
    "KEY",
    "MESSAGE",
    "MODULE",
    "NAME",
    "PATH",
    "PAYLOAD",
    "PROGRAM",
    "TEXT",
    "TOPIC",
    "VALUE",
    "VALUES",
    "VERSION",
    "ARG",
];

/// A CLI command: its subcommand path and its help text.
pub(crate) struct Command {
    path: Vec<String>,
    help: String,
}

/// Collects all leaf commands under the subcommand `path` by parsing `--help` recursively.
pub(crate) fn commands(env: &TestEnv, path: &[String], found: &mut Vec<Command>) {
    let args: Vec<&str> = path.iter().map(String::as_str).chain(["--help"]).collect();
    let help = env.run(&args).exits_with(0).out;
    let below = help.split("\nCommands:\n").nth(1).map(|list| list.split("\n\n").next().unwrap());
    // The top level has several groups of commands.
    let below = if path.is_empty() { help.split("\nOptions:\n").next() } else { below };
    let Some(below) = below else {
        found.push(Command { path: path.to_vec(), help });
        return;
    };
    for line in below.lines().filter(|line| line.starts_with("  ") && !line.starts_with("   ")) {
        let name = line.split_whitespace().next().unwrap();
        if name != "help" {
            commands(env, &[path, &[name.to_owned()]].concat(), found);
        }
    }
}

impl Command {
    pub(crate) fn name(&self) -> String {
        self.path.join(" ")
    }

    /// Returns the command's usage line, without the leading `phalanx`.
    pub(crate) fn usage(&self) -> &str {
        self.help.lines().find_map(|line| line.strip_prefix("Usage: phalanx ")).unwrap()
    }

    /// Returns whether the command takes `--address` and `--socket`.
    pub(crate) fn connects_to_node(&self) -> bool {
        ["--address <", "--socket <"].iter().all(|option| self.help.contains(option))
    }

    /// Builds a command line by replacing each placeholder of the usage line with its entry in `values`.
    pub(crate) fn arguments(&self, values: &BTreeMap<&str, String>) -> Vec<String> {
        let usage = self.usage();
        let more: &[&str] = match self.name().as_str() {
            "agent" | "config check" | "config show" => &["--config", "hostile.toml"],
            "dev" => &["--stop"],
            // An invalid value, so that the command does not set up this machine.
            "worker" => &["--as-me"],
            "init" => &["--listen", HOSTILE],
            "top" | "topic sub" => &["-n", "1"],
            "ui" => &["--no-open", "--idle", "1s"],
            "batch run" => &["--range", "1..1"],
            "batch set" => &["--priority", "1"],
            "topic pub" => &["--retain"],
            "data move" => &["--allow", "worker-1"],
            "node drain" | "node stop" => &["--deadline", "1s"],
            _ => &[],
        };
        let socket: &[&str] = if self.connects_to_node() { &["--socket", "control-1.sock"] } else { &[] };
        let mut arguments = Vec::new();
        for token in usage.split_whitespace() {
            match token.trim_matches(['[', ']', '<', '>', '.']) {
                "OPTIONS" => arguments.extend([more, socket].concat().into_iter().map(str::to_owned)),
                name if token.contains(['<', ']']) => {
                    let value = values.get(name);
                    arguments.push(
                        value
                            .unwrap_or_else(|| panic!("{usage}: add a test value for the placeholder {name}"))
                            .clone(),
                    );
                }
                token => arguments.push(token.to_owned()),
            }
        }
        arguments
    }
}

/// Returns the first control character in terminal output, ignoring the CLI's own sequences.
fn find_control(shown: &str) -> Option<char> {
    let shown = OWN_SEQUENCES.iter().fold(shown.to_owned(), |shown, own| shown.replace(own, "\n"));
    let is_control = |letter: &char| letter.is_control() || *letter == '\u{202e}';
    shown.chars().filter(|letter| !matches!(letter, '\n' | '\t')).find(is_control)
}

/// Runs a command on terminals, and returns its standard output and standard error.
fn run(env: &TestEnv, arguments: &[String]) -> (String, String) {
    let (out, err) = (Screen::open(), Screen::open());
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let mut running = env.start_with(&arguments, Stdio::null(), out.stream(), err.stream());
    eventually(
        &format!("{arguments:?} exits (if it runs forever, give it an argument that ends it)"),
        || running.child().try_wait().unwrap(),
    );
    (out.close(), err.close())
}

/// Puts hostile text into files, keys, events, topics, labels, items and logs. Returns the name of a running task
/// that has printed it.
fn inject_hostile_text(env: &TestEnv, cluster: &Cluster) -> String {
    fs::write(env.path("box").join(HOSTILE), HOSTILE).unwrap();
    let quoted = serde_json::to_string(HOSTILE).unwrap();
    fs::write(env.path("hostile.toml"), format!("zone = {quoted}\n{quoted} = 1\n")).unwrap();
    let print = "printf '%s\\n' \"$1\"; printf '%s\\n' \"$1\" >&2";
    let arguments = serde_json::json!(["-c", format!("{print}; exit 3"), "sh", HOSTILE]);
    let job = "name = \"once\"\ncount = 1\nrestart = { when = \"never\" }\n[process]\nprogram = \"sh\"\narguments = ";
    fs::write(env.path("job.toml"), format!("{job}{arguments}\n")).unwrap();
    cluster.apply_failing("job.toml");
    cluster.cli(&["kv", "put", "worker-1", HOSTILE, HOSTILE]).exits_with(0);
    cluster.cli(&["publish", HOSTILE, HOSTILE]).exits_with(0);
    cluster.cli(&["topic", "pub", HOSTILE, HOSTILE, "--retain"]).exits_with(0);
    cluster.cli(&["node", "label", "worker-1", &format!("mark={HOSTILE}")]).exits_with(0);
    let failing = ["sh", "-c", &format!("{print}; exit 3"), "sh", ":::", HOSTILE];
    env.run(&via_control(&["batch", "run", "--name", "once"], &failing)).exits_with(1);
    let program = ["sh", "-c", &format!("{print}; exec sleep 1000"), "sh", HOSTILE];
    let task = env.run(&via_control(&["task", "run", "worker-1"], &program)).exits_with(0).out;
    let task = task.trim().to_owned();
    eventually("the task has printed the text", || {
        let output = cluster.cli(&["task", "logs", &task]).exits_with(0);
        (output.out == format!("{HOSTILE}\n") && output.err == output.out).then_some(())
    });
    task
}

/// Returns a value for each placeholder in a usage line.
fn values(task: &str) -> BTreeMap<&'static str, String> {
    let harmless = [
        ("NODE", "worker-1".to_owned()),
        ("TASK", task.to_owned()),
        ("JOB", "once".to_owned()),
        ("BATCH", "once".to_owned()),
        ("SCHEDULE", HOSTILE.to_owned()),
        ("ITEM", "1".to_owned()),
        ("DIR", "collected".to_owned()),
        ("DIRECTORY", "backups".to_owned()),
        ("FILE", "job.toml".to_owned()),
        ("SRC", format!("worker-1:box/{HOSTILE}")),
        ("DST", "copied".to_owned()),
        ("COUNT", "2".to_owned()),
        ("ID", HOSTILE.to_owned()),
        ("ROLE", "read".to_owned()),
        ("SIGNAL", "CONT".to_owned()),
        ("SHELL", "bash".to_owned()),
        ("PREFIX", String::new()),
        ("FILTER", "#".to_owned()),
        ("SET", "notes".to_owned()),
        ("SET[/PATH", format!("notes/{HOSTILE}")),
        ("SET/NAME", format!("notes/{HOSTILE}")),
        ("CHANGE", format!("again={HOSTILE}")),
    ];
    harmless.into_iter().chain(FREE_TEXT.map(|name| (name, HOSTILE.to_owned()))).collect()
}

/// Runs a command with terminals as its stdout and stderr, and returns both outputs. Asserts that they
/// contain no control characters other than the CLI's own escape sequences.
fn check(env: &TestEnv, arguments: &[String]) -> (String, String) {
    let (out, err) = run(env, arguments);
    assert_eq!((find_control(&out), find_control(&err)), (None, None), "{arguments:?}: {out:?} {err:?}");
    (out, err)
}

#[test]
fn no_command_passes_untrusted_control_characters_to_a_terminal() {
    let env = TestEnv::with_debug_logs();
    let cluster = Cluster::start(&env);
    let values = values(&inject_hostile_text(&env, &cluster));
    let mut all = Vec::new();
    commands(&env, &[], &mut all);
    all.sort_by_key(|command| DESTRUCTIVE.iter().position(|last| *last == command.name()));
    let mut showing = BTreeSet::new();
    for command in &all {
        let arguments = command.arguments(&values);
        let (out, err) = check(&env, &arguments);
        if (out + &err).contains(ESCAPED) {
            showing.insert(command.name());
        }
        if command.help.contains("--output <") && !DESTRUCTIVE.contains(&&*command.name()) {
            let (path, rest) = arguments.split_at(command.path.len());
            let arguments = [path, &["-o".to_owned(), "json".to_owned()], rest].concat();
            let (out, _) = check(&env, &arguments);
            let mut values = serde_json::Deserializer::from_str(&out).into_iter::<Value>();
            assert!(values.all(|value| value.is_ok()), "{arguments:?}: {out}");
        }
    }
    for name in [
        "kv get",
        "kv ls",
        "exec",
        "task describe",
        "task logs",
        "job describe",
        "batch logs",
        "events",
        "discover",
        "topic sub",
        "topic retained",
    ] {
        assert!(showing.contains(name), "{name} must show the escaped text: {showing:?}");
    }
    for log in ["control-1.log", "worker-1.log"] {
        let log = fs::read_to_string(env.path(log)).unwrap();
        assert_eq!(find_control(&log), None, "{log}");
    }
}
