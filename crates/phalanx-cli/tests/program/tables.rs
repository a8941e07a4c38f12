//! Tests how tables are rendered in terminals of several widths.

use std::fs;
use std::process::Stdio;

use crate::agents::{TestEnv, eventually};
use crate::terminals::Screen;
use crate::workers::{Cluster, via_control};

const SET: &str = "photos-of-the-year";
const CAT: &str = "photos-of-the-year/the-cat-of-the-year.jpg";

const JOB: &str = r#"
name = "shop/web"
count = 1
where = "zone-of-the-north-hall"

[process]
program = "sh"
"#;

/// The start of the line that lists the omitted columns.
const HINT: &str = "(a wider terminal also shows ";

/// Runs a command in a terminal of this width, and returns its output without carriage returns and
/// formatting.
fn shown(env: &TestEnv, columns: u16, command: &[&str]) -> String {
    let screen = Screen::open();
    screen.resize(50, columns);
    env.start_with(command, Stdio::null(), screen.stream(), Stdio::piped()).wait();
    // The header is bold, and `top` clears the screen.
    let marks = ["\r", "\u{1b}[1m", "\u{1b}[0m", "\u{1b}[H", "\u{1b}[J"];
    marks.iter().fold(screen.close(), |text, mark| text.replace(mark, ""))
}

/// Returns whether a line is a table header, which has no lowercase letters.
fn is_header(line: &str) -> bool {
    !line.is_empty() && !line.contains(|letter: char| letter.is_lowercase())
}

fn line(text: &str) -> Vec<&str> {
    let header =
        text.lines().find(|line| is_header(line)).unwrap_or_else(|| panic!("no table header in: {text}"));
    header.split("  ").map(str::trim).filter(|name| !name.is_empty()).collect()
}

/// Returns the width of the first table in `text`, ignoring the lines around it.
fn width(text: &str) -> usize {
    let rows = text.lines().skip_while(|line| !is_header(line));
    let rows = rows.take_while(|line| !line.is_empty() && !line.starts_with("job "));
    rows.map(|line| line.chars().count()).max().unwrap()
}

#[test]
fn names_are_not_truncated_and_omitted_columns_are_listed() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let disk = env.path("disk");
    let role = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &cluster.listen];
    let data = ["--drivers.data.folder", disk.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
    let storage = env.agent("disk-of-the-hall", &[&role[..], &data].concat());
    storage.wait_until_ready();
    let long_arg = "a-long-word-for-a-long-command-line".repeat(4);
    let run = via_control(&["task", "run", "worker-1"], &["sh", "-c", "exec sleep 600", &long_arg]);
    let task = env.run(&run).exits_with(0).out.trim().to_owned();
    fs::write(env.path("web.toml"), JOB).unwrap();
    cluster.cli(&["job", "apply", "web.toml"]).exits_with(0);
    cluster.cli(&["kv", "put", "worker-1", "the/mode/of/the/lamp", "night"]).exits_with(0);
    cluster.cli(&["data", "create", SET, "--copies", "1"]).exits_with(0);
    fs::write(env.path("cat.jpg"), "meow").unwrap();
    cluster.cli(&["data", "put", CAT, "cat.jpg"]).exits_with(0);
    cluster
        .cli(&["invite", "operator", "night-shift-of-the-hall", "--may", "read", "--out", "invitation"])
        .exits_with(0);
    env.run(&["login", "invitation"]).exits_with(0);
    cluster.cli(&["node", "label", "worker-1", "rack=17", "room=cellar", "owner=night-shift"]).exits_with(0);
    eventually("the job waits for a worker", || {
        cluster.cli(&["job", "ls"]).out.contains("no worker").then_some(())
    });
    let tables: [(&[&str], &[&str]); 15] = [
        (&["node", "ls"], &["control-1", "worker-1", "ready"]),
        (&["top", "-n", "1"], &["control-1", "worker-1", "ready"]),
        (&["task", "ls"], &[&task]),
        (&["task", "ls", "--all"], &[&task]),
        (&["task", "explain", "--where", "core"], &["worker-1"]),
        (&["job", "ls"], &["shop/web", "placing", "no worker"]),
        (&["kv", "ls", "worker-1"], &["the/mode/of/the/lamp"]),
        (&["data", "ls"], &[SET]),
        (&["data", "ls", SET], &["the-cat-of-the-year.jpg"]),
        (&["data", "show", SET], &["disk-of-the-hall"]),
        (&["passports"], &["night-shift-of-the-hall"]),
        (&["join", &cluster.listen], &[&cluster.listen]),
        (&["topic", "ls"], &["control-1"]),
        (&["audit"], &["apply_job"]),
        (&["discover", &cluster.listen], &[&cluster.listen]),
    ];
    for (command, names) in tables {
        let command = match command[0] {
            "discover" => command.to_vec(),
            _ => via_control(command, &[]),
        };
        let piped = env.run(&command).out;
        assert!(!piped.contains('…') && !piped.contains(HINT), "piped output must be complete: {piped}");
        for columns in [40, 60, 80, 120] {
            let text = shown(&env, columns, &command);
            let has_names = names.iter().all(|name| text.contains(name));
            assert!(has_names, "{command:?} in {columns} columns: {names:?} must not be truncated\n{text}");
            let (table, hint) = text.split_once(HINT.trim_end()).unwrap_or((&text, ""));
            let hint = hint.replace('\n', " ");
            for name in line(&piped) {
                let is_mentioned = line(table).contains(&name) || hint.contains(name);
                assert!(
                    is_mentioned,
                    "{command:?} in {columns} columns: {name} must be shown or listed as omitted\n{text}"
                );
            }
            let widest = width(&text);
            assert!(
                widest <= usize::from(columns),
                "{command:?} in {columns} columns: the table is {widest} wide\n{text}"
            );
        }
    }
    // `data history` is never truncated, because reading an old version requires its full hash and its time.
    let history = via_control(&["data", "history", CAT], &[]);
    assert_eq!(shown(&env, 40, &history), env.run(&history).exits_with(0).out);
    let piped = cluster.cli(&["task", "ls"]).out;
    assert!(piped.contains(&long_arg), "piped output must have the full command line: {piped}");
}
