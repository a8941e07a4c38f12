//! The `[docker]` table of a job file.

use phalanx_commands::text::Section;
use phalanx_drivers::docker::{Limits, Run};

use super::container_options::{MountWord, PortWord, PullWord};
use super::writer::{Lines, size};
use crate::forms::MemoryLimit;

/// Reads the `[docker]` table. Any exit code other than 0 counts as a failure, and output does not produce
/// events.
pub(super) fn run(section: &mut Section) -> Run {
    let image: Option<String> = section.one("image");
    if image.is_none() && !section.has_error("image") {
        section.add_error("image", "missing: name an image that the workers' configuration allows");
    }
    let mut run =
        Run::new(image.unwrap_or_default()).limits(limits(section)).must_succeed().without_output_events();
    run.pull = section.one::<PullWord>("pull").map_or(run.pull, |parsed| parsed.0);
    run.entrypoint = arguments(section, "entrypoint");
    run.command = arguments(section, "command");
    run.environment.extend(section.named::<String>("environment"));
    run.folder = section.directory();
    run.user = section.one("user");
    run.network = section.one("network").unwrap_or(run.network);
    run.ports = section.all::<PortWord>("ports").into_iter().map(|parsed| parsed.0).collect();
    run.mounts = section.all::<MountWord>("mounts").into_iter().map(|parsed| parsed.0).collect();
    let mut flag = |key| section.one(key).unwrap_or(false);
    run.read_only = flag("read-only");
    run.init = flag("init");
    run.privileged = flag("privileged");
    run
}

/// Reads a list of arguments. Returns `None` if it is empty, so that the image's default applies.
fn arguments(section: &mut Section, key: &'static str) -> Option<Vec<String>> {
    let arguments = section.all::<String>(key);
    (!arguments.is_empty()).then_some(arguments)
}

fn limits(section: &mut Section) -> Limits {
    Limits {
        memory_bytes: section.one::<MemoryLimit>("memory").map(|size| size.0),
        cpu_percent: section.one("cpu-percent"),
        processes: section.one("processes"),
    }
}

/// Writes the keys of the `[docker]` table.
pub(super) fn write(lines: &mut Lines, run: &Run) {
    let defaults = Run::new("");
    lines.text("image", &run.image);
    if run.pull != defaults.pull {
        lines.text("pull", PullWord(run.pull));
    }
    lines.texts("entrypoint", run.entrypoint.iter().flatten());
    lines.texts("command", run.command.iter().flatten());
    for (key, value) in [("folder", &run.folder), ("user", &run.user)] {
        if let Some(value) = value {
            lines.text(key, value);
        }
    }
    if run.network != defaults.network {
        lines.text("network", &run.network);
    }
    lines.texts("ports", run.ports.iter().copied().map(PortWord));
    lines.texts("mounts", run.mounts.iter().cloned().map(MountWord));
    lines.flag("read-only", run.read_only);
    lines.flag("init", run.init);
    lines.flag("privileged", run.privileged);
    if let Some(bytes) = run.limits.memory_bytes {
        lines.text("memory", size(bytes));
    }
    lines.number("processes", run.limits.processes);
    lines.number("cpu-percent", run.limits.cpu_percent);
    lines.named("docker.environment", &run.environment);
}
