//! Shows a batch's progress on standard error: as a bar on a terminal, and elsewhere only why nothing runs.

use std::io::{self, IsTerminal};
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};
use phalanx_batch::internal::Status;
use phalanx_commands::staging::uplink::TransferMeter;
use phalanx_jobs::items::BatchId;
use phalanx_operator::api::batches::BatchView;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::connection::Connection;
use super::meter::Meter;
use super::views::{brief_counts, step_labels};
use crate::exit::Failure;
use crate::output::{Format, escape, plural, width_of};

/// The interval between two updates.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);

/// The longest interval between two polls of a batch that runs no item.
const IDLE_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The interval between two updates of a transfer.
const TRANSFER_INTERVAL: Duration = Duration::from_millis(200);

/// How long a status may be overdue before the control node is reported as unresponsive.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(9);

/// How long items must wait without any result before the reason is shown.
const STALL_TIME: Duration = Duration::from_secs(3);

/// The limit on the columns of the bar and its text.
const WIDTH_MAX: usize = 80;

/// Joins as many of the first `parts` as fit into `width` columns.
fn fit(mut parts: Vec<String>, width: usize) -> String {
    while parts.len() > 1 && parts.join(", ").len() > width {
        parts.pop();
    }
    escape::truncate(&parts.join(", "), width).into_owned()
}

/// Returns the template and the text of a line of at most `width` columns. A narrow line has no bar.
fn layout(parts: Vec<String>, width: usize) -> (String, String) {
    match width.saturating_sub(65) {
        0..5 => ("{msg}".to_owned(), fit(parts, width)),
        bar => (format!("[{{bar:{bar}}}] {{msg}}"), fit(parts, width - bar - "[] ".len())),
    }
}

/// The start of the current wait, and the number of results at that time.
#[derive(Default)]
struct Stall(Option<(Instant, u64)>);

impl Stall {
    /// Returns `reason` if the batch has waited for [`STALL_TIME`] without progress, and otherwise no text.
    fn filter(&mut self, now: Instant, results: u64, reason: String) -> String {
        let since = self.0.filter(|(_, before)| *before == results).map_or(now, |(since, _)| since);
        self.0 = (!reason.is_empty()).then_some((since, results));
        if now - since >= STALL_TIME { reason } else { String::new() }
    }
}

/// A progress bar, which appears with its first update and is cleared on drop.
pub(super) struct Progress {
    bar: ProgressBar,
    pub(super) meter: Meter,
    /// Held while outputs are printed, so that those of a pipeline's steps do not interleave.
    pub(super) output: Mutex<()>,
}

impl Progress {
    pub(super) fn new(format: Format) -> Self {
        let is_shown = format == Format::Table && io::stderr().is_terminal();
        let target = if is_shown { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
        let style = ProgressStyle::with_template("").unwrap_or_else(|_| ProgressStyle::default_bar());
        let bar = ProgressBar::with_draw_target(None, target).with_style(style);
        Self {
            bar: bar.with_finish(ProgressFinish::AndClear),
            meter: Meter::default(),
            output: Mutex::new(()),
        }
    }

    fn show(&self, template: &str, message: &str) {
        if let Ok(style) = ProgressStyle::with_template(template) {
            self.bar.set_style(style);
        }
        self.bar.set_message(escape::line(message).into_owned());
    }

    /// Shows the bar, a line for each step, and the whole `reason` for waiting, which the terminal wraps.
    fn draw(&self, batch: &BatchView, reason: &str) {
        let width = width_of(io::stderr()).map_or(WIDTH_MAX, |width| width.min(WIDTH_MAX));
        let steps = step_labels(batch).map(|(label, step)| {
            let counts = fit(brief_counts(step), width.saturating_sub(label.len()));
            escape::truncate(&(label + &counts), width).into_owned()
        });
        let saved = self.meter.describe(Instant::now()).map(|text| format!("saved {text}"));
        let reason = (!reason.is_empty()).then(|| escape::line(reason).into_owned());
        let lines: Vec<_> = steps.chain(saved).chain(reason).collect();
        self.bar.set_prefix(lines.join("\n"));
        let (template, text) = layout(brief_counts(batch), width);
        self.show(&(template + if lines.is_empty() { "" } else { "\n{prefix}" }), &text);
    }

    /// Replaces the bar with one line of text.
    pub(super) fn note(&self, text: &str) {
        self.show("{wide_msg}", text);
    }

    pub(super) fn is_shown(&self) -> bool {
        !self.bar.is_hidden()
    }

    /// Adds the files below `root` to the meter's total, in the background.
    fn expect_directory(&self, root: Option<&Path>) {
        if let Some(root) = root.filter(|_| self.is_shown()) {
            let (meter, root) = (self.meter.clone(), root.to_owned());
            drop(std::thread::Builder::new().spawn(move || meter.add_directory(&root)));
        }
    }

    /// Runs a transfer, and shows the meter after `verb` unless the bar shows the progress of the batch.
    pub(super) async fn transfer<T>(&self, verb: &str, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        while self.is_shown() {
            if let Some(text) = self.meter.describe(Instant::now()).filter(|_| self.bar.length().is_none()) {
                self.note(&format!("{verb} {text}"));
            }
            if let Ok(output) = timeout(TRANSFER_INTERVAL, &mut work).await {
                return output;
            }
        }
        work.await
    }

    /// Hides the bar while `write` writes to the terminal.
    pub(super) fn suspend<T>(&self, write: impl FnOnce() -> T) -> T {
        self.bar.suspend(write)
    }

    /// Updates the bar until the batch is finished, and returns its last status.
    pub(super) async fn watch(&self, connection: &Connection, id: BatchId) -> Result<Status, Failure> {
        let (mut reported, mut stall) = (String::new(), Stall::default());
        let mut report = |reason: String| {
            if reason != reported && !reason.is_empty() && self.bar.is_hidden() {
                errln!("phalanx: {}", escape::line(&reason));
            }
            reported = reason;
        };

        let mut active_at = Instant::now();
        loop {
            let wait = idle_interval(INTERVAL, active_at);
            let mut request = pin!(connection.status(id, wait));
            let status = match timeout(wait + RESPONSE_TIMEOUT, &mut request).await {
                Ok(status) => status?,
                Err(_) => {
                    let reason =
                        "the control node is not responding; the batch is not affected, reconnecting";
                    self.note(reason);
                    report(reason.to_owned());
                    request.await?
                }
            };
            if status.is_settled() {
                self.bar.unset_length();
                return Ok(status);
            }
            let batch = BatchView::from(&status);
            let results = batch.succeeded + batch.failed;
            if batch.running.is_some_and(|running| running > 0) || results != self.bar.position() {
                active_at = Instant::now();
            }

            let reason = stall.filter(Instant::now(), results, wait_reason(&batch));
            self.bar.set_length(status.items.max(1));
            self.bar.set_position(results);
            self.draw(&batch, &reason);
            let is_stuck = batch.held || batch.saving_blocked || batch.running.unwrap_or(0) == 0;
            report(if is_stuck { reason } else { String::new() });
            if status.state.is_finished() {
                sleep(INTERVAL).await;
            }
        }
    }
}

impl TransferMeter for Progress {
    fn expect(&self, bytes: u64, directory: Option<&Path>) {
        self.meter.counts().total += bytes;
        self.expect_directory(directory);
    }

    fn add_bytes(&self, bytes: u64) {
        self.meter.counts().done += bytes;
    }

    fn note_items(&self, count: u64) {
        if self.meter.counts().total == 0 {
            self.note(&format!("submitted {}", plural(count, "item")));
        }
    }
}

/// Returns the interval between two polls of a batch that has run no item since `active_at`. It grows with the wait,
/// so that a thousand waiting commands do not keep the control node busy.
pub(super) fn idle_interval(shortest: Duration, active_at: Instant) -> Duration {
    (active_at.elapsed() / 4).clamp(shortest, IDLE_INTERVAL_MAX)
}

fn wait_reason(batch: &BatchView) -> String {
    match batch.state.as_str() {
        _ if batch.stale => "waiting: the control node has no quorum; see `phalanx state`".to_owned(),
        "paused" => {
            format!("paused: continue with `phalanx batch resume {}`", batch.name)
        }
        "waiting" if batch.pipeline.is_some() && !batch.stalled => {
            "waiting: earlier steps of the pipeline have not finished".to_owned()
        }
        "submitting" => "waiting: the batch is still being submitted".to_owned(),
        _ if batch.waiting.is_empty()
            || !batch.at_quota && !batch.held && batch.running > Some(0) && !batch.stalled =>
        {
            String::new()
        }
        _ => format!("waiting: {}", batch.waiting.join(" ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_drops_the_least_important_parts_to_fit() {
        let parts = ["500000/1000000 succeeded", "1000 failed", "ETA 12m30s", "1600 running", "666.6/s"];
        for (width, template, shown) in [(80, "[{bar:15}] {msg}", 3), (66, "{msg}", 4), (40, "{msg}", 2)] {
            let line = layout(parts.map(str::to_owned).into(), width);
            assert_eq!(line, (template.to_owned(), parts[..shown].join(", ")));
        }
        assert_eq!(layout(parts.map(str::to_owned).into(), 8).1, "500000/…");
    }

    #[test]
    fn reason_is_shown_only_after_a_wait_without_progress() {
        let (mut stall, start) = (Stall::default(), Instant::now());
        let steps =
            [(0, 0, "a"), (2, 0, "b"), (3, 0, "c"), (4, 1, "d"), (6, 1, ""), (8, 1, "e"), (11, 1, "f")];
        let shown = steps.map(|(seconds, results, reason)| {
            stall.filter(start + Duration::from_secs(seconds), results, reason.to_owned())
        });
        assert_eq!(shown.concat(), "cf");
    }
}
