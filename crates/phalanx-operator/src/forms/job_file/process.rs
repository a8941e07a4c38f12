//! The `[process]` table of a job file.

use phalanx_commands::text::Section;
use phalanx_drivers::process::{Limits, Run, WhenAgentEnds};

use super::writer::{Lines, size};
use crate::forms::MemoryLimit;

/// Reads the `[process]` table. Any exit code other than 0 counts as a failure. Output goes to the task's
/// log, and does not produce events.
pub(super) fn run(section: &mut Section) -> Run {
    let program = section.one::<String>("program").filter(|program| !program.trim().is_empty());
    if program.is_none() && !section.has_error("program") {
        section.add_error("program", "missing: name a program that the workers' configuration allows");
    }
    let mut run = Run::new(program.unwrap_or_default())
        .arguments(section.all::<String>("arguments"))
        .limits(limits(section))
        .must_succeed()
        .without_output_events();
    run.environment.extend(section.named::<String>("environment"));
    run.folder = section.directory();
    if section.one("keep").unwrap_or(false) { run.keep() } else { run }
}

fn limits(section: &mut Section) -> Limits {
    let limits = Limits {
        memory_bytes: section.one::<MemoryLimit>("memory").map(|size| size.0),
        processes: section.one("processes"),
        cpu_percent: section.one("cpu-percent"),
        cpu_seconds: section.one("cpu-seconds"),
        open_files: section.one("open-files"),
    };
    let amounts =
        [("memory", limits.memory_bytes), ("processes", limits.processes), ("open-files", limits.open_files)];
    for (key, _) in amounts.into_iter().filter(|(_, amount)| *amount == Some(0)) {
        section.add_error(key, "nothing can run with a limit of 0: remove the key to set no limit");
    }
    limits
}

/// Writes the keys of the `[process]` table.
pub(super) fn write(lines: &mut Lines, run: &Run) {
    lines.text("program", &run.program);
    lines.texts("arguments", &run.arguments);
    if let Some(directory) = &run.folder {
        lines.text("folder", directory);
    }
    lines.flag("keep", run.when_agent_ends == WhenAgentEnds::Keep);
    let limits = &run.limits;
    if let Some(bytes) = limits.memory_bytes {
        lines.text("memory", size(bytes));
    }
    lines.number("processes", limits.processes);
    lines.number("cpu-percent", limits.cpu_percent);
    lines.number("cpu-seconds", limits.cpu_seconds);
    lines.number("open-files", limits.open_files);
    lines.named("process.environment", &run.environment);
}
