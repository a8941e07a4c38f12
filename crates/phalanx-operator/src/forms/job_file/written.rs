//! Writes a job spec as a job file that [`job_of`](super::job_of) parses back into the same spec.

use std::fmt::{Display, Write};
use std::time::Duration;

use phalanx::{Count, JobSpec, LostPolicy, Metric, Ranking, RestartPolicy, RestartWhen, UpdatePolicy};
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
    head(&mut lines, spec);
    restart(&mut lines, &spec.restart);
    match spec.on_lost {
        LostPolicy::Keep => {}
        LostPolicy::StopAfter(after) => lines.table("on-lost").time("stop-after", after),
        LostPolicy::Replace { lost_after } => lines.table("on-lost").time("replace-after", lost_after),
    }
    update(&mut lines, &spec.update);
    super::work::write(&mut lines, spec);
    let text = lines.0;
    let read = toml::from_str(&text).ok().and_then(|table| job_of(table).ok());
    let (version, task_version) = (spec.version, spec.task_version);
    let is_whole = read.is_some_and(|read| JobSpec { version, task_version, ..read } == *spec);
    JobFile { text, is_whole }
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
            // TOML has no larger integers.
            self.value(key, number.try_into().unwrap_or(i64::MAX));
        }
    }

    #[cfg(any(feature = "process", feature = "docker"))]
    pub(super) fn is(&mut self, key: &str, truth: bool) {
        if truth {
            self.value(key, true);
        }
    }

    pub(super) fn comment(&mut self, words: &str) {
        self.add(format_args!("\n# {words}\n"));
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
    pub(super) fn own_time(&mut self, key: &str, time: Duration, usual: Duration) {
        if time != usual {
            self.time(key, time);
        }
    }

    fn add(&mut self, text: std::fmt::Arguments<'_>) -> &mut Self {
        // Writing to a string never fails.
        let _ = self.0.write_fmt(text);
        self
    }
}

fn head(lines: &mut Lines, spec: &JobSpec) {
    lines.text("name", &spec.name);
    match spec.count {
        Count::Exactly(count) => lines.value("count", i64::from(count)),
        Count::PerNode => lines.text("count", "per-node"),
    }
    let wanted = &spec.requirements;
    let labels = wanted.selector.clauses().iter();
    let labels = labels.filter(|clause| clause.object().is_none() && !clause.is_check());
    let labels: Vec<String> = labels.map(ToString::to_string).collect();
    if !labels.is_empty() {
        lines.text("where", labels.join(" && "));
    }
    if let Some(object) = wanted.object() {
        lines.text("near", object);
    }
    let preferred = spec.preferences.affinities().iter();
    lines.texts("prefer", preferred.map(|one| format!("{}:{}", one.selector, one.weight_percent)));
    let spread = spec.preferences.spreads().iter();
    lines.texts(
        "spread",
        spread.map(|over| match over.tasks_max {
            Some(most) => format!("{}:{most}", over.label),
            None => over.label.to_string(),
        }),
    );
    let used_max = wanted.used_max_percent.first_key_value();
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
    lines.number("tasks-max", wanted.tasks_max);
    lines.own_time("stop-grace", spec.stop_grace, JobSpec::STOP_GRACE);
    if let Some(timeout) = super::work::timeout_of(spec) {
        lines.time("timeout", timeout);
    }
    if spec.stopped {
        lines.value("stopped", true);
    }
}

fn restart(lines: &mut Lines, restart: &RestartPolicy) {
    let usual = RestartPolicy::default();
    if *restart == usual {
        return;
    }
    let lines = lines.table("restart");
    if restart.when != RestartWhen::default() {
        lines.text("when", when(restart.when));
    }
    lines.own_time("pause-initial", restart.pause_initial, usual.pause_initial);
    lines.own_time("pause-max", restart.pause_max, usual.pause_max);
    lines.number("restarts-max", restart.restarts_max);
    lines.own_time("window", restart.window, usual.window);
}

fn update(lines: &mut Lines, update: &UpdatePolicy) {
    let usual = UpdatePolicy::default();
    if *update == usual {
        return;
    }
    let lines = lines.table("update");
    lines.number("max-parallel", (update.max_parallel != usual.max_parallel).then_some(update.max_parallel));
    lines.own_time("healthy-after", update.healthy_after, usual.healthy_after);
    lines.own_time("progress-deadline", update.progress_deadline, usual.progress_deadline);
}

/// Formats a size exactly, in the largest binary unit that divides it.
#[cfg(any(feature = "process", feature = "docker"))]
pub(super) fn size(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let whole = units.into_iter().find(|(step, _)| bytes > 0 && bytes.trailing_zeros() >= *step);
    whole.map_or_else(|| bytes.to_string(), |(step, unit)| format!("{}{unit}", bytes >> step))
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
    fn a_file_comes_back_as_it_was_written() {
        for text in [FILE, "name = \"web\"\ncount = \"per-node\"\n\n[process]\nprogram = \"sh\"\n"] {
            let file = file_of(&read(text));
            assert_eq!((file.text.as_str(), file.is_whole), (text, true));
        }
    }

    #[test]
    fn each_usual_value_may_stand_alone() {
        let least = "name = \"web\"\ncount = 1\n[process]\nprogram = \"sh\"\n";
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
            let spec = read(&format!("{line}\n{least}"));
            let file = file_of(&spec);
            assert!(file.is_whole, "{line}: {}", file.text);
            assert_eq!(read(&file.text), spec, "{line}");
        }
    }

    #[test]
    fn a_timeout_of_zero_is_refused() {
        let text = "name = \"web\"\ncount = 1\ntimeout = \"0s\"\n[process]\nprogram = \"sh\"\n";
        let mistakes = job_of(toml::from_str(text).unwrap()).unwrap_err();
        assert!(mistakes[0].starts_with("timeout"), "{mistakes:?}");
    }

    #[test]
    fn a_health_check_comes_back_in_each_form() {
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
    fn a_job_without_a_check_is_kept_as_before_there_were_any() {
        let spec = read("name = \"web\"\ncount = 1\n[process]\nprogram = \"sh\"\n");
        let run = Run::new("sh").must_succeed().without_output_events();
        assert_eq!(spec, Jobs::spec::<Process>("web".parse().unwrap(), &run, Count::Exactly(1)).unwrap());
        assert!(spec.requirements.selector.is_empty() && run.environment.is_empty());
    }

    #[cfg(feature = "docker")]
    #[test]
    fn containers_come_back_too() {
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
    fn what_no_file_can_say_is_told() {
        let name = || "web".parse().unwrap();
        let class = Class { name: "transcode".into(), version: 1 };
        let foreign = JobSpec::new(name(), class, Bytes::from_static(b"x"), Count::Exactly(1));
        let listening = Jobs::spec::<Process>(name(), &Run::new("sh"), Count::Exactly(1)).unwrap();
        for spec in [foreign, listening] {
            let file = file_of(&spec);
            assert!(!file.is_whole && file.text.starts_with("name = \"web\"\ncount = 1\n"), "{file:?}");
        }
    }
}
