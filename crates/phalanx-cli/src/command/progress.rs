//! Reports transfer progress: as bars on a terminal, as periodic lines if standard error is redirected, and
//! not at all with JSON output.

use std::io::IsTerminal;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use tokio::time::Instant;

use crate::output::{Format, escape};
use crate::size::Size;

/// Interval between progress lines when standard error is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// The progress bars of all transfers of one command.
pub(crate) struct Bars {
    kind: Kind,
}

enum Kind {
    Bars(MultiProgress),
    Lines,
    Nothing,
}

/// The progress indicator of one transfer.
#[derive(Clone)]
pub(crate) struct Bar(Arc<Indicator>);

enum Indicator {
    Bar(ProgressBar),
    Lines { name: String, last: Mutex<Option<Instant>> },
    Nothing,
}

impl Bars {
    pub(crate) fn new(format: Format) -> Self {
        let kind = match format {
            Format::Json => Kind::Nothing,
            Format::Table if std::io::stderr().is_terminal() => {
                Kind::Bars(MultiProgress::with_draw_target(ProgressDrawTarget::stderr()))
            }
            Format::Table => Kind::Lines,
        };
        Self { kind }
    }

    /// Adds a progress indicator for a transfer.
    pub(crate) fn bar(&self, name: &str) -> Bar {
        Bar(Arc::new(match &self.kind {
            Kind::Bars(bars) => {
                let bar = bars.add(ProgressBar::new(0));
                let template = "{prefix} [{bar:30}] {bytes}/{total_bytes} {binary_bytes_per_sec} {eta}";
                if let Ok(style) = ProgressStyle::with_template(template) {
                    bar.set_style(style);
                }
                bar.set_prefix(escape::line(name).into_owned());
                Indicator::Bar(bar)
            }
            Kind::Lines => Indicator::Lines { name: name.to_owned(), last: Mutex::new(None) },
            Kind::Nothing => Indicator::Nothing,
        }))
    }
}

impl Bar {
    /// Reports that `bytes` of `bytes_total` have been transferred.
    pub(crate) fn update(&self, bytes: u64, bytes_total: u64) {
        match &*self.0 {
            Indicator::Bar(bar) => {
                bar.set_length(bytes_total);
                bar.set_position(bytes);
            }
            Indicator::Lines { name, last } => {
                let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
                let now = Instant::now();
                if last.is_none_or(|last| now - last >= LINE_INTERVAL) {
                    *last = Some(now);
                    errln!("{}", line(name, bytes, bytes_total));
                }
            }
            Indicator::Nothing => {}
        }
    }

    /// Removes the bar when the transfer has ended.
    pub(crate) fn finish(&self) {
        if let Indicator::Bar(bar) = &*self.0 {
            bar.finish_and_clear();
        }
    }
}

fn line(name: &str, bytes: u64, bytes_total: u64) -> String {
    let percent = (bytes as f64 * 100.0 / bytes_total.max(1) as f64).floor();
    format!("{name}: {} of {}, {percent} %", Size(bytes), Size(bytes_total))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_line_shows_sizes_and_percentage() {
        assert_eq!(line("worker-1", 32 << 20, 64 << 20), "worker-1: 32.0 MiB of 64.0 MiB, 50 %");
        assert_eq!(line("worker-1", 0, 0), "worker-1: 0 B of 0 B, 0 %");
    }
}
