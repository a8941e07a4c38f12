//! Formats batches and pipelines for people.

use phalanx_operator::api::batches::{BatchView, FailureView, FileProblem, FileTotals, StorageView};
use phalanx_operator::forms::TimeSpan;

use crate::output::{Table, escape, plural};
use crate::size::Size;

/// Formats a duration in seconds, with a precision that suits its length.
pub(crate) fn rounded(seconds: f64) -> String {
    match seconds.round() as u64 {
        0..10 => format!("{seconds:.1}s"),
        whole @ 10..60 => format!("{whole}s"),
        whole @ 60..3_600 => format!("{}m{}s", whole / 60, whole % 60),
        whole => format!("{}h{}m", whole / 3_600, whole / 60 % 60),
    }
}

/// Formats an attempt's run time, CPU time and peak memory.
pub(crate) fn usage_cells(
    seconds: Option<f64>,
    cpu_seconds: Option<f64>,
    peak_memory: Option<u64>,
) -> [String; 3] {
    let time =
        |seconds: f64| if seconds < 1.0 { format!("{:.1}ms", seconds * 1e3) } else { rounded(seconds) };
    [
        seconds.map(time),
        cpu_seconds.map(time),
        peak_memory.map(|bytes| Size(bytes).to_string().replace(' ', "")),
    ]
    .map(|cell| cell.unwrap_or("?".to_owned()))
}

/// Formats the remark on a number of successes, if some come from the cache.
pub(super) fn cached(batch: &BatchView) -> String {
    if batch.cached > 0 { format!(" ({} cached)", batch.cached) } else { String::new() }
}

/// Formats the progress, such as `40 of 100 items succeeded, 2 failed, 8 running, 4.0/s, ETA 15s`.
pub(super) fn counts(batch: &BatchView) -> String {
    let mut parts =
        vec![format!("{} of {} succeeded{}", batch.succeeded, plural(batch.items, "item"), cached(batch))];
    parts.extend((batch.failed > 0).then(|| format!("{} failed", batch.failed)));
    parts.extend(warned(batch).map(|count| format!("{count} with warnings")));
    parts.extend(batch.running.filter(|count| *count > 0).map(|count| format!("{count} running")));
    if batch.state == "failed" && batch.max_failures.is_some_and(|max| batch.failed >= max) {
        parts.push("stopped by --max-failures".to_owned());
    }
    parts.extend(rate(batch).into_iter().chain(eta(batch)));
    parts.join(", ")
}

fn eta(batch: &BatchView) -> Option<String> {
    batch.eta_seconds.filter(|seconds| *seconds > 0).map(|seconds| format!("ETA {}", rounded(seconds as f64)))
}

/// Formats the rate of results, unless they are too rare for a steady one.
fn rate(batch: &BatchView) -> Option<String> {
    batch
        .items_per_second
        .filter(|rate| *rate >= 1.0 && batch.eta_seconds > Some(0))
        .map(|rate| format!("{rate:.1}/s"))
}

/// Formats the parts of a progress bar's text, the most important first.
pub(super) fn brief_counts(batch: &BatchView) -> Vec<String> {
    let parts = [
        Some(format!("{}/{} succeeded{}", batch.succeeded, batch.items, cached(batch))),
        (batch.failed > 0).then(|| format!("{} failed", batch.failed)),
        eta(batch),
        batch.running.filter(|count| *count > 0).map(|count| format!("{count} running")),
        warned(batch).map(|count| format!("{count} with warnings")),
        rate(batch),
    ];
    parts.into_iter().flatten().collect()
}

/// Returns the number of items with a warning, unless it is zero.
fn warned(batch: &BatchView) -> Option<u64> {
    batch.warnings.iter().map(|warning| warning.count).reduce(u64::saturating_add)
}

/// Returns what a view shows: a batch, a pipeline or a step.
pub(super) fn noun(batch: &BatchView) -> &'static str {
    match (&batch.step, batch.steps.is_empty()) {
        (Some(_), _) => "step",
        (None, true) => "batch",
        (None, false) => "pipeline",
    }
}

/// Formats the name, the state and the progress as one line.
pub(super) fn headline(batch: &BatchView) -> String {
    format!("{} {} {}: {}", noun(batch), batch.name, batch.display_state, counts(batch))
}

/// Formats the state and the progress of each step of a pipeline as aligned lines.
pub(super) fn step_lines(pipeline: &BatchView) -> Vec<String> {
    step_labels(pipeline).map(|(label, step)| label + &counts(step)).collect()
}

/// Returns the steps of a pipeline, each with its name and state in aligned columns.
pub(super) fn step_labels(pipeline: &BatchView) -> impl Iterator<Item = (String, &BatchView)> {
    let name = |step: &BatchView| step.step.clone().unwrap_or_default();
    let names = pipeline.steps.iter().map(|step| name(step).len()).max().unwrap_or(0);
    let states = pipeline.steps.iter().map(|step| step.state.len()).max().unwrap_or(0);
    let label = move |step: &BatchView| format!("  {:names$}  {:states$}  ", name(step), step.state);
    pipeline.steps.iter().map(move |step| (escape::line(&label(step)).into_owned(), step))
}

/// Formats the dependencies of a step, such as `each convert; after fetch, clean`.
pub(crate) fn dependencies(step: &BatchView) -> String {
    let items = match &step.join[..] {
        [] => step.each.as_ref().map(|each| format!("each {each}")),
        steps => Some(format!("join {}", steps.join(", "))),
    };

    let awaited =
        Vec::from_iter(step.after.iter().filter(|name| !step.join.contains(name)).map(String::as_str));
    let after = (!awaited.is_empty()).then(|| format!("after {}", awaited.join(", ")));
    Vec::from_iter(items.into_iter().chain(after)).join("; ")
}

pub(super) fn file_totals(FileTotals { files, bytes }: FileTotals) -> String {
    format!("{} ({})", plural(files, "file"), Size(bytes))
}

/// Formats a command for a shell.
pub(crate) fn command_line(words: &[String]) -> String {
    words.iter().map(|word| quote(word.as_bytes())).collect::<Vec<_>>().join(" ")
}

/// Formats a group of failures as one line. `label` formats the number of an item.
pub(super) fn failure(group: &FailureView, label: impl Fn(u64) -> String) -> String {
    let mut items: Vec<String> = group.items.iter().copied().map(label).collect();
    let others = group.count.saturating_sub(items.len() as u64);
    items.extend((others > 0).then(|| format!("and {others} more")));
    let noun = if group.count == 1 { "item" } else { "items" };

    // The message is only that of the first item.
    let example = match items.first() {
        _ if group.count == 1 => String::new(),
        Some(first) if !group.items.is_empty() => format!(", for example {first}"),
        _ => ", for example".to_owned(),
    };
    let message =
        if group.message.is_empty() { String::new() } else { format!("{example}: {}", group.message) };
    let items = if items.is_empty() { String::new() } else { format!(" for {noun} {}", items.join(", ")) };
    escape::line(&format!("{}{items}{message}", group.cause)).into_owned()
}

pub(super) fn table(batches: &[BatchView]) -> Table {
    let header = ["BATCH", "STATE", "ITEMS", "SUCCEEDED", "FAILED", "RUNNING", "ETA", "OWNER", "CREATED"];
    let has_warnings = batches.iter().any(|batch| warned(batch).is_some());
    let has_problems = batches.iter().any(|batch| batch.file_problem.is_some());
    let mut header = Vec::from(header);
    header.extend(has_warnings.then_some("WARNINGS"));
    header.extend(has_problems.then_some("FILES"));

    let keys = if has_problems { &["BATCH", "STATE", "FILES"][..] } else { &["BATCH", "STATE"] };
    let mut table = Table::new(&header).key_columns(keys);
    for batch in batches.iter().flat_map(|batch| [batch].into_iter().chain(&batch.steps)) {
        let mut cells = vec![
            batch.name.clone(),
            batch.display_state.clone(),
            batch.items.to_string(),
            batch.succeeded.to_string(),
            batch.failed.to_string(),
            batch.running.map_or("?".to_owned(), |count| count.to_string()),
            batch.eta_seconds.map(|seconds| rounded(seconds as f64)).unwrap_or_default(),
            batch.owner.clone(),
            batch.created.clone(),
        ];
        cells.extend(has_warnings.then(|| warned(batch).unwrap_or(0).to_string()));
        cells.extend(has_problems.then(|| batch.file_problem.map_or("", FileProblem::name).to_owned()));
        table.row(cells);
    }
    table
}

/// Formats the steps of a pipeline.
pub(super) fn step_table(pipeline: &BatchView) -> Table {
    let mut table = Table::new(&["STEP", "STATE", "DEPENDS", "PROGRESS"]).key_columns(&["STEP", "STATE"]);
    for step in &pipeline.steps {
        table.row([step.name.clone(), step.display_state.clone(), dependencies(step), counts(step)]);
    }
    table
}

/// Returns the settings of a batch or step. A pipeline has none of its own.
fn settings(batch: &BatchView) -> Vec<(&'static str, Option<String>)> {
    let need = |(name, amount): (&String, &f64)| match name.as_str() {
        "memory" => format!("memory={}", Size(*amount as u64)),
        _ => format!("{name}={amount}"),
    };
    if !batch.steps.is_empty() {
        return Vec::new();
    }
    vec![
        ("depends on", Some(dependencies(batch)).filter(|text| !text.is_empty())),
        ("class", Some(batch.class.clone())),
        ("command", batch.command.as_deref().map(command_line)),
        ("uploads", batch.uploads.map(file_totals)),
        ("shared", batch.shared.map(file_totals)),
        ("needs", Some(batch.needs.iter().map(need).collect::<Vec<_>>().join(", "))),
        ("max memory", batch.max_memory.map(|bytes| Size(bytes).to_string())),
        ("where", batch.selector.clone()),
        ("retries", Some(batch.retries.to_string())),
        ("retry delay", batch.retry_delay.clone()),
        ("timeout", batch.timeout.clone()),
        ("max running", batch.max_running.map(|count| count.to_string())),
        ("retention", batch.retention.clone()),
        ("expired", (batch.expired > 0).then(|| plural(batch.expired, "result"))),
        ("max failures", batch.max_failures.map(|count| count.to_string())),
        ("priority", (batch.priority != 0).then(|| batch.priority.to_string())),
        ("when lost", batch.kill_when_lost.then(|| format!("killed within {}", batch.lost_after))),
        ("strict", batch.strict.then(|| "yes".to_owned())),
        (
            "revision",
            batch
                .submitted_settings
                .as_ref()
                .map(|it| format!("{}; submitted with {}", batch.revision, it.summary)),
        ),
        ("data set", batch.data_set.clone()),
    ]
}

/// Returns the peak memory, the stragglers and the suspect workers of a batch or step.
fn diagnosis(batch: &BatchView) -> Vec<(&'static str, String)> {
    let peak = batch.peak_memory.zip(batch.peak_memory_item).map(|(bytes, item)| {
        let request = match batch.needs.get("memory").filter(|need| **need > 0.0) {
            Some(need) => {
                format!("{:.0} % of the requested {}", bytes as f64 * 100.0 / need, Size(*need as u64))
            }
            None => "none requested with --memory".to_owned(),
        };
        format!("{} in item {item}, {request}", Size(bytes))
    });
    let mut lines = vec![("peak memory", peak.unwrap_or("not measured".to_owned()))];
    lines.extend(batch.stragglers.is_none().then(|| ("stragglers", "unknown".to_owned())));
    for it in batch.stragglers.iter().flatten() {
        let (age, usual) = (
            rounded(it.seconds),
            rounded(batch.busy_seconds / batch.succeeded.saturating_sub(batch.cached) as f64),
        );
        lines.push((
            "straggler",
            format!("item {} has run for {age} on {}; the mean is {usual}", it.item, it.worker),
        ));
    }
    for it in &batch.suspect_workers {
        let share = format!("{} of its last {} attempts", it.failed, it.attempts);
        lines.push(("suspect", format!("worker {} has failed {share}, far more than the others", it.worker)));
    }
    lines
}

/// The time for which the cluster keeps a finished batch that has no retention.
pub(super) const DEFAULT_RETENTION: TimeSpan = TimeSpan(phalanx_batch::internal::Retention::DEFAULT);

fn expiry(batch: &BatchView) -> String {
    let mut retentions = [batch].into_iter().chain(&batch.steps).map(|it| it.retention.as_deref());
    match retentions.any(|retention| retention.is_some()) {
        true => "after its retention, counted from its end".to_owned(),
        false => {
            format!("{DEFAULT_RETENTION} after its end; a schedule's run stays until later ones replace it")
        }
    }
}

pub(super) fn description(batch: &BatchView) -> String {
    let workers: Vec<String> =
        batch.workers.iter().map(|(worker, count)| format!("{worker} ({count})")).collect();
    let is_queue = batch.open && batch.steps.is_empty();
    let mut fields = vec![
        (noun(batch), Some(format!("{} ({})", batch.name, batch.id))),
        (
            "state",
            Some(format!("{}{}", batch.display_state, if is_queue { ", open for more items" } else { "" })),
        ),
        ("progress", Some(counts(batch))),
        ("retried", (batch.retried > 0).then(|| plural(batch.retried, "attempt"))),
        ("run time", Some(format!("{} in all", rounded(batch.busy_seconds)))),
        ("owner", Some(batch.owner.clone())),
    ];
    fields.extend(settings(batch));
    fields.extend([
        ("stored", batch.storage.as_ref().map(|files| stored(files, batch.file_problem))),
        ("created", Some(batch.created.clone())),
        ("finished", batch.finished.clone()),
        ("expires", (!batch.open).then(|| expiry(batch))),
        ("scheduler", batch.scheduler.clone()),
        ("workers", (!workers.is_empty()).then(|| workers.join(", "))),
    ]);
    fields.extend(batch.waiting.iter().map(|reason| ("waiting", Some(reason.clone()))));
    fields.extend(batch.warnings.iter().map(|warning| ("warning", Some(warning.message.clone()))));
    let line = |group: &FailureView| failure(group, |item| item.to_string());
    if batch.steps.is_empty() {
        fields.extend(diagnosis(batch).into_iter().map(|(field, text)| (field, Some(text))));
        fields.extend(batch.failures.iter().map(|group| ("failed", Some(line(group)))));
    }
    for step in &batch.steps {
        let name = step.step.as_deref().unwrap_or_default();
        fields.extend(
            diagnosis(step).into_iter().map(|(field, text)| (field, Some(format!("{name}: {text}")))),
        );
        fields.extend(step.failures.iter().map(|group| ("failed", Some(format!("{name}: {}", line(group))))));
    }
    escape::lines(fields.into_iter().filter_map(|(name, value)| Some(format!("{name:<13} {}", value?))))
}

fn stored(files: &StorageView, problem: Option<FileProblem>) -> String {
    let mut parts =
        vec![format!("{} in all replicas, on {}", Size(files.bytes), plural(u64::from(files.nodes), "node"))];
    parts.extend(
        (files.unanswered > 0)
            .then(|| format!("{} did not answer", plural(u64::from(files.unanswered), "node"))),
    );
    parts.extend(problem.map(FileProblem::describe));
    parts.join("; ")
}

/// Quotes an argument for a shell. Control characters and invalid UTF-8 use the `$'…'` syntax.
pub(super) fn quote(word: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"%+,-./:=@_".contains(byte);
    match std::str::from_utf8(word) {
        Ok(text) if !word.is_empty() && word.iter().all(is_plain) => text.to_owned(),
        Ok(text) if escape::line(text) == text => format!("'{}'", text.replace('\'', r"'\''")),
        _ => format!("$'{}'", word.escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_quoted_for_a_shell() {
        let words = [&b"./a-1.txt"[..], b"", b"a b;$(c)", b"it's", "ü".as_bytes(), b"\x1b'\n\xff"];
        assert_eq!(words.map(quote).join(" "), r"./a-1.txt '' 'a b;$(c)' 'it'\''s' 'ü' $'\x1b\'\n\xff'");
    }

    #[test]
    fn failures_stay_on_one_line() {
        let (cause, message) = ("exit code 1".to_owned(), "a\n\u{1b}[2J".to_owned());
        let line =
            failure(&FailureView { cause, count: 9, items: vec![3, 5], message }, |item| item.to_string());
        assert_eq!(line, r"exit code 1 for items 3, 5, and 7 more, for example 3: a\n\u{1b}[2J");
    }
}
