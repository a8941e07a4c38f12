//! Checks that every command that connects to a node returns the exit codes that the manual documents.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::agents::TestEnv;
use crate::escaping::{Command, commands};

/// The commands that read or write a file before they connect, and would therefore fail for another reason
/// here.
const FILE_COMMANDS: [&str; 9] = [
    "backup restore",
    "agent",
    "config check",
    "config show",
    "debug",
    "invite operator",
    "invite worker",
    "class push",
    "secret retire",
];

/// The CLI commands that exit with a remote program's exit code, or with 255 if the program cannot run.
const EXEC_COMMANDS: [&str; 3] = ["exec", "docker run", "docker exec"];

/// The commands that succeed even if their argument names something that does not exist.
const ANY_NAME_COMMANDS: [&str; 1] = ["data create"];

/// Returns a value for each placeholder in a usage line. Each value is valid, but names nothing that exists.
fn values() -> BTreeMap<&'static str, String> {
    let specific = [
        ("NODE", "absent"),
        ("TASK", "absent/caller@1#7"),
        ("JOB", "absent"),
        ("BATCH", "absent"),
        ("SCHEDULE", "absent"),
        ("ITEM", "1"),
        ("DIR", "collected"),
        ("DIRECTORY", "backups"),
        ("SRC", "absent:box/x"),
        ("DST", "copied"),
        ("SET", "absent"),
        ("SET[/PATH", "absent"),
        ("SET/NAME", "absent/x"),
        ("CLIENT", "absent"),
        ("FILE", "job.toml"),
        ("COUNT", "2"),
        ("ID", "0123456789abcdef"),
        ("ROLE", "read"),
        ("SIGNAL", "CONT"),
        ("FILTER", "#"),
        ("CHANGE", "gpu"),
        ("PREFIX", "x"),
        ("ADDRESS", "127.0.0.1:7000"),
    ];
    let any = ["COMMAND", "CONTAINER", "FUNCTION", "IMAGE", "INPUT", "KEY", "MESSAGE", "MODULE", "NAME"];
    let more = ["PATH", "PAYLOAD", "PROGRAM", "TEXT", "TOPIC", "VALUE", "VALUES", "VERSION", "ARG"];
    let any = any.into_iter().chain(more).map(|name| (name, "x"));
    specific.into_iter().chain(any).map(|(name, value)| (name, value.to_owned())).collect()
}

/// Runs the commands concurrently against `socket`, and describes each one that does not exit with `code`.
fn failures(env: &TestEnv, commands: &[&Command], socket: &str, code: i32) -> Vec<String> {
    let (left, failures) = (Mutex::new(commands.iter()), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                loop {
                    let Some(command) = left.lock().unwrap().next() else { return };
                    let arguments = command.arguments(&values());
                    let arguments: Vec<&str> = arguments
                        .iter()
                        .map(|arg| match arg.as_str() {
                            "control-1.sock" => socket,
                            "job.toml" if command.name() == "schedule apply" => "daily.toml",
                            arg => arg,
                        })
                        .collect();
                    let output = env.run(&arguments);
                    if output.code != code {
                        failures.lock().unwrap().push(format!("{arguments:?}: {output:?}"));
                    }
                }
            });
        }
    });
    failures.into_inner().unwrap()
}

#[test]
fn every_command_returns_the_documented_exit_codes() {
    let env = TestEnv::new();
    std::fs::write(env.path("job.toml"), "name = \"a\"\ncount = 0\n[process]\nprogram = \"sh\"\n").unwrap();
    std::fs::write(env.path("daily.toml"), "name = 'a'\nevery = '@daily'\ncommand = ['true']").unwrap();
    let mut all = Vec::new();
    commands(&env, &[], &mut all);
    let is_one_of = |names: &[&str], command: &Command| names.contains(&command.name().as_str());
    let remote: Vec<&Command> = all
        .iter()
        .filter(|command| command.connects_to_node() && !is_one_of(&FILE_COMMANDS, command))
        .collect();
    assert!(remote.len() > 40, "{} commands", remote.len());
    let (execs, plain): (Vec<_>, Vec<_>) =
        remote.into_iter().partition(|command| is_one_of(&EXEC_COMMANDS, command));
    assert_eq!(failures(&env, &plain, "absent.sock", 4), Vec::<String>::new(), "the node is unreachable");
    assert_eq!(failures(&env, &execs, "absent.sock", 255), Vec::<String>::new(), "the node is unreachable");

    let control = env.agent("control-1", &[]);
    control.wait_until_ready();
    let names = [
        "<NODE>",
        "[NODE]",
        "<TASK>",
        "<JOB>",
        "<BATCH>",
        "[BATCH]",
        "<SCHEDULE>",
        "<SRC>",
        "<SET>",
        "<SET/NAME>",
        "<CLIENT>",
    ];
    let named = |command: &&&Command| {
        names.iter().any(|name| command.usage().contains(name)) && !is_one_of(&ANY_NAME_COMMANDS, command)
    };
    let named: Vec<&Command> = plain.iter().filter(named).copied().collect();
    assert!(named.len() > 20, "{} commands", named.len());
    assert_eq!(
        failures(&env, &named, "control-1.sock", 3),
        Vec::<String>::new(),
        "the named item does not exist"
    );
    assert_eq!(failures(&env, &execs, "control-1.sock", 255), Vec::<String>::new(), "the program cannot run");

    control.cli(&["status", "--ready"]).exits_with(0);
    control.cli(&["status", "--no-such-flag"]).exits_with(2);
    control.cli(&["debug", "absent/x"]).exits_with(1);
    let wrong_secret =
        ["status", "--address", &control.listen(), "--cluster", "media", "--secret-file", "other"];
    env.run(&wrong_secret).exits_with(5);
}
