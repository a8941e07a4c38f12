//! Writes a job spec as a job file that [`job_of`](super::job_of) parses back into the same spec.

use std::fmt::{Display, Write};
use std::time::Duration;

use phalanx::{
    Count, JobSpec, LostPolicy, Metric, Ranking, Resources, RestartPolicy, RestartWhen, UpdatePolicy,
};
use toml::Value;

use super::job_of;
use crate::forms::when;

/// A job file generated from a job spec.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobFile {
    /// The TOML text. Keys with default values are omitted.
    pub text: String,
    /// Whether applying the file reproduces the job exactly. A job created through the API may have settings
    /// that a file cannot express.
    pub is_whole: bool,
}

/// Returns the job file for `spec`. It includes the job's environment variables, which may be secrets.
#[must_use]
pub fn file_of(spec: &JobSpec) -> JobFile {
    let mut lines = Lines::default();
    write_top_level(&mut lines, spec);
    needs(&mut lines, &spec.requirements.needed());
    restart(&mut lines, &spec.restart);
    match spec.on_lost {
        LostPolicy::Keep => {}
        LostPolicy::StopAfter(after) => lines.table("on-lost").time("stop-after", after),
        LostPolicy::Replace { lost_after } => lines.table("on-lost").time("replace-after", lost_after),
    }
    update(&mut lines, &spec.update, spec.requirements.auto_reverts());
    super::work::write(&mut lines, spec);
    let text = lines.0;
    let parsed = toml::from_str(&text).ok().and_then(|table| job_of(table).ok());
    let (version, task_version) = (spec.version, spec.task_version);
    let is_complete = parsed
        .is_some_and(|parsed| JobSpec { version, task_version, ..parsed }.with_owner(spec.owner()) == *spec);
    JobFile { text, is_whole: is_complete }
}

/// A builder for the TOML text of a job file.
#[derive(Debug, Default)]
pub(super) struct Lines(String);

impl Lines {
    /// Starts a table. The following keys belong to it.
    pub(super) fn table(&mut self, name: &str) -> &mut Self {
        self.add(format_args!("\n[{name}]\n"))
    }

    pub(super) fn value(&mut self, key: &str, value: impl Into<Value>) {
        self.add(format_args!("{key} = {}\n", value.into()));
    }

    pub(super) fn text(&mut self, key: &str, value: impl Display) {
        self.value(key, value.to_string());
    }

    pub(super) fn texts<T: Display>(&mut self, key: &str, values: impl IntoIterator<Item = T>) {
        let values: Vec<String> = values.into_iter().map(|value| value.to_string()).collect();
        if !values.is_empty() {
            self.value(key, values);
        }
    }

    pub(super) fn number(&mut self, key: &str, number: Option<impl TryInto<i64>>) {
        if let Some(number) = number {
            // Saturate at `i64::MAX`, the largest TOML integer.
            self.value(key, number.try_into().unwrap_or(i64::MAX));
        }
    }

    pub(super) fn flag(&mut self, key: &str, is_set: bool) {
        if is_set {
            self.value(key, true);
        }
    }

    pub(super) fn comment(&mut self, text: &str) {
        self.add(format_args!("\n# {text}\n"));
    }

    /// Appends a table of names and values, such as environment variables, after the current table.
    #[cfg(any(feature = "process", feature = "docker"))]
    pub(super) fn named(&mut self, table: &str, values: &std::collections::BTreeMap<String, String>) {
        if values.keys().all(|name| name.starts_with('=')) {
            return;
        }
        self.table(table);
        // Names that start with `=` hold driver settings, and are not environment variables.
        for (name, value) in values.iter().filter(|(name, _)| !name.starts_with('=')) {
            // Serialize through a table, which quotes the name if needed.
            let line = toml::Table::from_iter([(name.clone(), Value::from(value.as_str()))]);
            self.add(format_args!("{line}"));
        }
    }

    fn time(&mut self, key: &str, time: Duration) {
        self.text(key, humantime::format_duration(time));
    }

    /// Writes a duration unless it equals the default.
    pub(super) fn time_unless_default(&mut self, key: &str, time: Duration, default: Duration) {
        if time != default {
            self.time(key, time);
        }
    }

    fn add(&mut self, text: std::fmt::Arguments<'_>) -> &mut Self {
        // Writing to a string never fails.
        let _ = self.0.write_fmt(text);
        self
    }
}

fn write_top_level(lines: &mut Lines, spec: &JobSpec) {
    lines.text("name", &spec.name);
    match spec.count {
        Count::Exactly(count) => lines.value("count", i64::from(count)),
        Count::PerNode => lines.text("count", "per-node"),
    }
    let requirements = &spec.requirements;
    let selector = requirements.selector.of_labels();
    let labels = selector.clauses().iter().filter(|clause| clause.object().is_none());
    let labels: Vec<String> = labels.map(ToString::to_string).collect();
    if !labels.is_empty() {
        lines.text("where", labels.join(" && "));
    }
    if let Some(object) = requirements.object() {
        lines.text("near", object);
    }
    let preferred = spec.preferences.affinities().iter();
    lines.texts("prefer", preferred.map(|one| format!("{}:{}", one.selector, one.weight_percent)));
    let spread = spec.preferences.spreads().iter();
    lines.texts(
        "spread",
        spread.map(|over| match over.tasks_max {
            Some(limit) => format!("{}:{limit}", over.label),
            None => over.label.to_string(),
        }),
    );
    let used_max = requirements.used_max_percent.first_key_value();
    let (rank, by) = match spec.preferences.ranking() {
        Ranking::LeastLoaded(by) => (None, by),
        Ranking::Pack(by) => (Some("pack"), by),
        Ranking::Weighted(by) => (Some("weighted"), by),
        Ranking::Random => (Some("random"), used_max.map_or(Metric::Mix, |(by, _)| *by)),
    };
    if let Some(rank) = rank {
        lines.text("rank", rank);
    }
    if by != Metric::Mix {
        lines.text("by", by);
    }
    lines.number("used-max", used_max.map(|(_, percent)| *percent));
    lines.number("tasks-max", requirements.tasks_max);
    if let Some(delay) = requirements.shutdown_delay() {
        lines.time_unless_default("shutdown-delay", delay, phalanx_jobs::internal::SHUTDOWN_DELAY);
    }
    lines.time_unless_default("stop-grace", spec.stop_grace, JobSpec::STOP_GRACE);
    if let Some(timeout) = super::work::timeout_of(spec) {
        lines.time("timeout", timeout);
    }
    #[cfg(any(feature = "process", feature = "docker"))]
    lines.texts("ports", super::ports::ports_of(spec));
    lines.texts("artifacts", super::artifacts::artifacts_of(spec));
    lines.flag("shared", spec.is_shared());
    if spec.stopped {
        lines.value("stopped", true);
    }
}

fn needs(lines: &mut Lines, needs: &Resources) {
    if !needs.is_empty() {
        lines.table("needs");
    }
    for (name, _) in needs.iter() {
        let amount = needs.amount_text(name);
        if amount.ends_with('B') {
            lines.text(name, amount);
        } else {
            lines.add(format_args!("{name} = {amount}\n"));
        }
    }
}

fn restart(lines: &mut Lines, restart: &RestartPolicy) {
    let defaults = RestartPolicy::default();
    if *restart == defaults {
        return;
    }
    let lines = lines.table("restart");
    if restart.when != RestartWhen::default() {
        lines.text("when", when(restart.when));
    }
    lines.time_unless_default("pause-initial", restart.pause_initial, defaults.pause_initial);
    lines.time_unless_default("pause-max", restart.pause_max, defaults.pause_max);
    lines.number("restarts-max", restart.restarts_max);
    lines.time_unless_default("window", restart.window, defaults.window);
}

fn update(lines: &mut Lines, update: &UpdatePolicy, auto_reverts: bool) {
    let defaults = UpdatePolicy::default();
    if *update == defaults && !auto_reverts {
        return;
    }
    let lines = lines.table("update");
    lines.number(
        "max-parallel",
        (update.max_parallel != defaults.max_parallel).then_some(update.max_parallel),
    );
    lines.time_unless_default("healthy-after", update.healthy_after, defaults.healthy_after);
    lines.time_unless_default("progress-deadline", update.progress_deadline, defaults.progress_deadline);
    lines.flag("auto-revert", auto_reverts);
}

/// Formats a size exactly, in the largest binary unit that divides it.
#[cfg(any(feature = "process", feature = "docker"))]
pub(super) fn size(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let exact = units.into_iter().find(|(step, _)| bytes > 0 && bytes.trailing_zeros() >= *step);
    exact.map_or_else(|| bytes.to_string(), |(step, unit)| format!("{}{unit}", bytes >> step))
}

#[cfg(all(test, feature = "process"))]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use bytes::Bytes;
    use phalanx::{Class, Jobs};
    use phalanx_drivers::process::{Process, Run};

    use super::*;

    const FILE: &str = r#"name = "shop/web"
count = 2
where = "gpu && !spot"
near = "models/a cat (1).bin"
prefer = ["zone=a:50"]
spread = ["zone", "rack:1"]
rank = "pack"
by = "cpu"
used-max = 90
tasks-max = 8
stop-grace = "5s"
timeout = "1h 30m"
stopped = true

[needs]
cores = 0.5
gpu = 1
memory = "2GiB"

[restart]
when = "always"
pause-initial = "2s"
pause-max = "1m"
restarts-max = 5
window = "3m"

[on-lost]
replace-after = "30s"

[update]
max-parallel = 2
healthy-after = "1s"
progress-deadline = "2m"

[process]
program = "sh"
arguments = ["-c", 'exit "1"']
folder = "/srv"
keep = true
memory = "1GiB"
processes = 9
cpu-percent = 50
cpu-seconds = 7
open-files = 64

[process.environment]
NAME = "a b"
PORT = "80"
"#;

    fn read(text: &str) -> JobSpec {
        job_of(toml::from_str(text).unwrap()).unwrap()
    }

    #[test]
    fn job_file_round_trips() {
        for text in [FILE, "name = \"web\"\ncount = \"per-node\"\n\n[process]\nprogram = \"sh\"\n"] {
            let file = file_of(&read(text));
            assert_eq!((file.text.as_str(), file.is_whole), (text, true));
        }
    }

    #[test]
    fn each_option_round_trips_on_its_own() {
        let minimal = "name = \"web\"\ncount = 1\n[process]\nprogram = \"sh\"\n";
        for line in [
            "rank = \"random\"\nby = \"disk\"\nused-max = 3",
            "rank = \"weighted\"",
            "restart = { when = \"never\" }",
            "restart = { restarts-max = 0 }",
            "update = { healthy-after = \"1ms\" }",
            "on-lost = { stop-after = \"1h 1m 1s\" }",
            "near = \"a/b\"",
            "where = \"a || b\"\nnear = \"a/b\"",
        ] {
            let spec = read(&format!("{line}\n{minimal}"));
            let file = file_of(&spec);
            assert!(file.is_whole, "{line}: {}", file.text);
            assert_eq!(read(&file.text), spec, "{line}");
        }
    }

    #[test]
    fn zero_timeout_is_rejected() {
        let text = "name = \"web\"\ncount = 1\ntimeout = \"0s\"\n[process]\nprogram = \"sh\"\n";
        let errors = job_of(toml::from_str(text).unwrap()).unwrap_err();
        assert!(errors[0].starts_with("timeout"), "{errors:?}");
    }

    #[test]
    fn each_health_check_type_round_trips() {
        for check in [
            "command = [\"curl\", \"-f\", \"http://localhost/\"]",
            "port = 8080",
            "http = \"8080/health?deep=1\"\nevery = \"5s\"\ntimeout = \"1s\"\nfailures-max = 1\nstart-period = \"0s\"",
        ] {
            let text =
                format!("name = \"web\"\ncount = 1\n\n[health]\n{check}\n\n[process]\nprogram = \"sh\"\n");
            let spec = read(&text);
            assert!(spec.requirements.is_checked());
            assert_eq!(file_of(&spec), JobFile { text, is_whole: true });
        }
    }

    #[test]
    fn job_without_a_health_check_keeps_the_original_encoding() {
        let spec = read("name = \"web\"\ncount = 1\n[process]\nprogram = \"sh\"\n");
        let run = Run::new("sh").must_succeed().without_output_events();
        assert_eq!(spec, Jobs::spec::<Process>("web".parse().unwrap(), &run, Count::Exactly(1)).unwrap());
        assert!(spec.requirements.selector.is_empty() && run.environment.is_empty());
    }

    #[cfg(feature = "docker")]
    #[test]
    fn container_job_round_trips() {
        let file = r#"name = "web"
count = 1
timeout = "500ms"

[health]
http = "8080/"

[docker]
image = "app:3"
pull = "always"
entrypoint = ["serve"]
command = ["--port", "80"]
folder = "/work"
user = "1000:1000"
network = "bridge"
ports = ["8080:80", "53:53/udp"]
mounts = ["data:/data:ro", "/srv:/srv", "memory=1MiB:/tmp"]
read-only = true
init = true
privileged = true
memory = "1GiB"
processes = 9
cpu-percent = 50

[docker.environment]
"a.b" = "c"
"#;
        assert_eq!(file_of(&read(file)), JobFile { text: file.to_owned(), is_whole: true });
    }

    #[test]
    fn inexpressible_job_is_marked_incomplete() {
        let name = || "web".parse().unwrap();
        let class = Class { name: "transcode".into(), version: 1 };
        let foreign = JobSpec::new(name(), class, Bytes::from_static(b"x"), Count::Exactly(1));
        let listening = Jobs::spec::<Process>(name(), &Run::new("sh"), Count::Exactly(1)).unwrap();
        for spec in [foreign, listening] {
            let file = file_of(&spec);
            assert!(!file.is_whole && file.text.starts_with("name = \"web\"\ncount = 1\n"), "{file:?}");
        }
        let class = Class { name: "process".into(), version: 1 };
        let redacted = file_of(&JobSpec::new(name(), class, Bytes::new(), Count::Exactly(1)));
        assert!(redacted.text.contains("# the task definition is hidden"), "{redacted:?}");
    }
}
