//! Checks that every command that connects to a node returns the exit codes that the manual documents.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::agents::Place;
use crate::texts::{Command, commands};

/// The commands that read or write a file before they connect, and would therefore fail for another reason
/// here.
const OF_FILES: [&str; 7] =
    ["agent", "config check", "config show", "debug", "invite operator", "invite worker", "class push"];

/// The commands that pass on a remote program's exit code, and exit with 255 if it cannot run.
const OF_PROGRAMS: [&str; 3] = ["exec", "docker run", "docker exec"];

/// The commands that succeed for a name that does not exist.
const OF_NEW_NAMES: [&str; 2] = ["data create", "revoke"];

/// Returns a value for each placeholder in a usage line. Each value is valid, but names nothing that exists.
fn values() -> BTreeMap<&'static str, String> {
    let words = [
        ("NODE", "absent"),
        ("TASK", "absent/caller@1#7"),
        ("JOB", "absent"),
        ("SRC", "absent:box/x"),
        ("DST", "copied"),
        ("SET", "absent"),
        ("SET[/PATH", "absent"),
        ("SET/NAME", "absent/x"),
        ("CLIENT", "absent"),
        ("FILE", "job.toml"),
        ("COUNT", "2"),
        ("ROLE", "read"),
        ("SIGNAL", "CONT"),
        ("FILTER", "#"),
        ("CHANGE", "gpu"),
        ("PREFIX", "x"),
        ("ADDRESS", "127.0.0.1:7000"),
    ];
    let any = ["COMMAND", "CONTAINER", "FUNCTION", "IMAGE", "INPUT", "KEY", "MESSAGE", "MODULE", "NAME"];
    let more = ["PATH", "PAYLOAD", "PROGRAM", "TEXT", "TOPIC", "VALUE", "VERSION", "ARG"];
    let any = any.into_iter().chain(more).map(|name| (name, "x"));
    words.into_iter().chain(any).map(|(name, value)| (name, value.to_owned())).collect()
}

/// Runs the commands concurrently against `socket`, and describes each one that does not exit with `code`.
fn others(place: &Place, commands: &[&Command], socket: &str, code: i32) -> Vec<String> {
    let (left, others) = (Mutex::new(commands.iter()), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                loop {
                    let Some(command) = left.lock().unwrap().next() else { return };
                    let arguments = command.arguments(&values());
                    let arguments: Vec<&str> = arguments
                        .iter()
                        .map(|word| if word == "control-1.sock" { socket } else { word })
                        .collect();
                    let said = place.run(&arguments);
                    if said.code != code {
                        others.lock().unwrap().push(format!("{arguments:?}: {said:?}"));
                    }
                }
            });
        }
    });
    others.into_inner().unwrap()
}

#[test]
fn every_command_has_the_codes_of_the_manual() {
    let place = Place::new();
    std::fs::write(place.path("job.toml"), "name = \"a\"\ncount = 0\n[process]\nprogram = \"sh\"\n").unwrap();
    let mut all = Vec::new();
    commands(&place, &[], &mut all);
    let is_one_of = |names: &[&str], command: &Command| names.contains(&command.name().as_str());
    let asking: Vec<&Command> =
        all.iter().filter(|command| command.asks_a_node() && !is_one_of(&OF_FILES, command)).collect();
    assert!(asking.len() > 40, "{} commands", asking.len());
    let (of_programs, plain): (Vec<_>, Vec<_>) =
        asking.into_iter().partition(|command| is_one_of(&OF_PROGRAMS, command));
    assert_eq!(others(&place, &plain, "absent.sock", 4), Vec::<String>::new(), "the node is unreachable");
    assert_eq!(
        others(&place, &of_programs, "absent.sock", 255),
        Vec::<String>::new(),
        "the node is unreachable"
    );

    let control = place.agent("control-1", &[]);
    control.wait_until_ready();
    let names = ["<NODE>", "[NODE]", "<TASK>", "<JOB>", "<SRC>", "<SET>", "<SET/NAME>", "<CLIENT>"];
    let named = |command: &&&Command| {
        names.iter().any(|name| command.usage().contains(name)) && !is_one_of(&OF_NEW_NAMES, command)
    };
    let named: Vec<&Command> = plain.iter().filter(named).copied().collect();
    assert!(named.len() > 20, "{} commands", named.len());
    assert_eq!(
        others(&place, &named, "control-1.sock", 3),
        Vec::<String>::new(),
        "the named item does not exist"
    );
    assert_eq!(
        others(&place, &of_programs, "control-1.sock", 255),
        Vec::<String>::new(),
        "the program cannot run"
    );

    control.ask(&["status", "--ready"]).ends_with(0);
    control.ask(&["status", "--no-such-flag"]).ends_with(2);
    control.ask(&["debug", "absent/x"]).ends_with(1);
    let stranger = ["status", "--address", &control.listen(), "--cluster", "media", "--secret-file", "other"];
    place.run(&stranger).ends_with(5);
}
