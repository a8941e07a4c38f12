//! Tests how tables are rendered in terminals of several widths.

use std::fs;
use std::process::Stdio;

use crate::agents::{Place, eventually};
use crate::terminals::Screen;
use crate::workers::{Cluster, at_control};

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
fn shown(place: &Place, columns: u16, command: &[&str]) -> String {
    let screen = Screen::open();
    screen.resize(50, columns);
    place.start_at(command, Stdio::null(), screen.stream(), Stdio::piped()).end();
    // The header is bold, and `top` clears the screen.
    let marks = ["\r", "\u{1b}[1m", "\u{1b}[0m", "\u{1b}[H", "\u{1b}[J"];
    marks.iter().fold(screen.close(), |text, mark| text.replace(mark, ""))
}

/// Returns whether a line is a table header, which has no lowercase letters.
fn is_head(line: &str) -> bool {
    !line.is_empty() && !line.contains(|letter: char| letter.is_lowercase())
}

fn head(text: &str) -> Vec<&str> {
    let head =
        text.lines().find(|line| is_head(line)).unwrap_or_else(|| panic!("no table header in: {text}"));
    head.split("  ").map(str::trim).filter(|name| !name.is_empty()).collect()
}

/// Returns the width of the first table in `text`, ignoring the lines around it.
fn width(text: &str) -> usize {
    let rows = text.lines().skip_while(|line| !is_head(line));
    let rows = rows.take_while(|line| !line.is_empty() && !line.starts_with("job "));
    rows.map(|line| line.chars().count()).max().unwrap()
}

#[test]
fn names_stay_whole_and_what_is_left_out_is_named() {
    let place = Place::new();
    let cluster = Cluster::start(&place);
    let disk = place.path("disk");
    let told = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &cluster.listen];
    let data = ["--drivers.data.folder", disk.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
    let keeper = place.agent("disk-of-the-hall", &[&told[..], &data].concat());
    keeper.wait_until_ready();
    let word = "a-long-word-for-a-long-command-line".repeat(4);
    let run = at_control(&["task", "run", "worker-1"], &["sh", "-c", "exec sleep 600", &word]);
    let task = place.run(&run).ends_with(0).out.trim().to_owned();
    fs::write(place.path("web.toml"), JOB).unwrap();
    cluster.ask(&["job", "apply", "web.toml"]).ends_with(0);
    cluster.ask(&["kv", "put", "worker-1", "the/mode/of/the/lamp", "night"]).ends_with(0);
    cluster.ask(&["data", "create", SET, "--copies", "1"]).ends_with(0);
    fs::write(place.path("cat.jpg"), "meow").unwrap();
    cluster.ask(&["data", "put", CAT, "cat.jpg"]).ends_with(0);
    cluster
        .ask(&["invite", "operator", "night-shift-of-the-hall", "--may", "read", "--out", "invitation"])
        .ends_with(0);
    place.run(&["login", "invitation"]).ends_with(0);
    cluster.ask(&["node", "label", "worker-1", "rack=17", "room=cellar", "owner=night-shift"]).ends_with(0);
    eventually("the job waits for a worker", || {
        cluster.ask(&["job", "ls"]).out.contains("no worker").then_some(())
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
            _ => at_control(command, &[]),
        };
        let whole = place.run(&command).out;
        assert!(!whole.contains('…') && !whole.contains(HINT), "piped output must be complete: {whole}");
        for columns in [40, 60, 80, 120] {
            let text = shown(&place, columns, &command);
            let names_there = names.iter().all(|name| text.contains(name));
            assert!(names_there, "{command:?} in {columns} columns: {names:?} must not be truncated\n{text}");
            let (table, hint) = text.split_once(HINT.trim_end()).unwrap_or((&text, ""));
            let hint = hint.replace('\n', " ");
            for name in head(&whole) {
                let is_told = head(table).contains(&name) || hint.contains(name);
                assert!(
                    is_told,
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
    let history = at_control(&["data", "history", CAT], &[]);
    assert_eq!(shown(&place, 40, &history), place.run(&history).ends_with(0).out);
    let whole = cluster.ask(&["task", "ls"]).out;
    assert!(whole.contains(&word), "piped output must have the full command line: {whole}");
}
