//! Runs the commands of all manual pages in one shell and directory, and compares their output with what the
//! pages show.

use std::fmt::Write;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use test_kit::{Process, TestDirectory, free_port, set_home};

use crate::agents::within;
use crate::page::{Block, Location, Step, When, blocks, is_as_shown, pages};

/// The timeout for one command, long enough for a busy machine.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// The MQTT port that the manual uses. The test substitutes a free port, because this one may be in use.
const MQTT_PORT: &str = "1883";

/// Builds a shell script that saves the manual's files and runs its commands in order, with the `run last`
/// blocks at the end. Appends each command to `steps`.
fn script(steps: &mut Vec<Step>) -> String {
    let all: Vec<Block> = pages().iter().flat_map(|(name, text)| blocks(name, text)).collect();
    let mut script = String::new();
    for now in [When::InTurn, When::Last] {
        for block_or_file in &all {
            match block_or_file {
                Block::File { name, text } if now == When::InTurn => {
                    writeln!(script, "cat >{name} <<'END OF FILE'\n{text}END OF FILE").unwrap();
                }
                Block::Commands { when, steps: block } if *when == now => {
                    for step in block {
                        script += &recorded(steps.len(), step);
                        steps.push(step.clone());
                    }
                }
                _ => {}
            }
        }
    }
    script
}

/// Returns the shell code that runs a step, and records its output and exit code under `number`.
pub(crate) fn recorded(number: usize, Step { command, .. }: &Step) -> String {
    format!("{{\n{command}\n}} >step-output/{number} 2>&1 </dev/null; echo $? >step-output/{number}.code\n")
}

/// Waits for a [`recorded`] step, and returns how it differs from the page. `earlier` is shown after a timeout.
pub(crate) fn mismatch(dir: &Path, number: usize, step: &Step, earlier: &str) -> Option<String> {
    let read_output =
        |name: String| fs::read_to_string(dir.join("step-output").join(name)).unwrap_or_default();
    let code = within(COMMAND_TIMEOUT, &format!("{step:?} finishes; earlier mismatches: {earlier}"), || {
        Some(read_output(format!("{number}.code"))).filter(|code| code.ends_with('\n'))
    });
    let printed = read_output(number.to_string());
    let is_shown = step.shown.is_empty() || is_as_shown(&step.shown, &printed.lines().collect::<Vec<_>>());
    let (Location { page, line }, command, shown) = (&step.place, &step.command, step.shown.join("\n"));
    (code.trim() != "0" || !is_shown).then(|| {
        format!(
            "---- {page}:{line}: {command}\nexit code: {code}output:\n{printed}expected output:\n{shown}\n"
        )
    })
}

/// The shell that runs the script. Its whole process group is killed on drop.
pub(crate) struct Shell {
    process: Process,
    /// The shell's `HOME` and `TMPDIR`, apart from the directory that the pages list.
    _private: TestDirectory,
}

impl Shell {
    pub(crate) fn start(dir: &Path, script: &str) -> Self {
        fs::create_dir(dir.join("step-output")).unwrap();
        fs::write(dir.join("script"), script).unwrap();
        let program = Path::new(env!("CARGO_BIN_EXE_phalanx")).parent().unwrap();
        let path = format!("{}:{}", program.display(), std::env::var("PATH").unwrap());
        let mut command = Command::new("sh");
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("PHALANX_")) {
            command.env_remove(name);
        }

        let private = TestDirectory::new();
        let [home, temporary] = ["home", "tmp"].map(|name| private.path().join(name));
        fs::create_dir(&home).unwrap();
        fs::create_dir(&temporary).unwrap();
        set_home(&mut command, &home);
        command.env("TMPDIR", temporary);

        command.arg("script").current_dir(dir).env("PATH", path).env("XDG_RUNTIME_DIR", dir);
        command.env("XDG_STATE_HOME", dir.join("state"));
        command.env("DOCKER_HOST", format!("unix://{}", dir.join("no-docker.sock").display()));
        command.env("XDG_CONFIG_HOME", dir.join("settings"));
        command.env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).process_group(0);
        Self { process: Process::spawn(&mut command).unwrap(), _private: private }
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // Killing fails if the manual's commands have already stopped all agents.
        let _ = kill_process_group(Pid::from_child(&self.process), Signal::KILL);
    }
}

#[test]
#[ignore = "needs: mosquitto_sub"]
fn the_commands_of_the_pages_print_what_they_show() {
    let dir = TestDirectory::new();
    let mut steps = Vec::new();
    let script = script(&mut steps).replace(MQTT_PORT, &free_port().to_string());
    let _shell = Shell::start(dir.path(), &script);
    let mut wrong = String::new();
    for (number, step) in steps.iter().enumerate() {
        wrong += &mismatch(dir.path(), number, step, &wrong).unwrap_or_default();
    }
    assert!(wrong.is_empty(), "{wrong}");
}
