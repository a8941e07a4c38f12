//! One row of the report.

use std::fmt;

use serde::{Serialize, Serializer};

use super::bar::Bar;
use super::median::median;

/// The unit of a row's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unit {
    /// Calls per second. Higher is better, as for the other throughput units.
    CallsPerSecond,
    /// Task cycles (start, event, stop) per second.
    CyclesPerSecond,
    /// Events per second.
    EventsPerSecond,
    /// Delivered messages per second.
    MessagesPerSecond,
    /// Files per second.
    FilesPerSecond,
    /// Records per second.
    RecordsPerSecond,
    /// Items of a batch per second.
    ItemsPerSecond,
    /// The percentage of time in which slots run items.
    PercentOfSlots,
    /// MiB per second.
    MebibytesPerSecond,
    /// Latency in microseconds. Lower is better, as for all units below.
    Microseconds,
    /// CPU microseconds per program start, including the program itself.
    CpuMicrosecondsPerStart,
    /// CPU microseconds per item of a batch, for all processes together.
    CpuMicrosecondsPerItem,
    /// CPU microseconds per second and worker.
    CpuMicrosecondsPerSecond,
    /// The broker's CPU microseconds per delivered message.
    CpuMicrosecondsPerMessage,
    /// Elapsed or CPU time in milliseconds.
    Milliseconds,
    /// Peak resident memory.
    Mebibytes,
    /// Kilobytes of memory per worker.
    KilobytesPerWorker,
    /// Kilobytes of memory per MQTT client or session.
    KilobytesPerClient,
    /// CPU use as a percentage of one core.
    PercentOfACore,
    /// Traffic or disk space as a multiple of the size of the input.
    TimesTheInput,
}

impl fmt::Display for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::CallsPerSecond => "calls/s",
            Self::CyclesPerSecond => "cycles/s",
            Self::EventsPerSecond => "events/s",
            Self::MessagesPerSecond => "messages/s",
            Self::FilesPerSecond => "files/s",
            Self::RecordsPerSecond => "records/s",
            Self::ItemsPerSecond => "items/s",
            Self::PercentOfSlots => "% busy",
            Self::CpuMicrosecondsPerItem => "µs of CPU per item",
            Self::Mebibytes => "MiB",
            Self::MebibytesPerSecond => "MiB/s",
            Self::Microseconds => "µs",
            Self::CpuMicrosecondsPerStart => "µs of CPU per start",
            Self::CpuMicrosecondsPerSecond => "µs of CPU per second",
            Self::CpuMicrosecondsPerMessage => "µs of CPU per message",
            Self::Milliseconds => "ms",
            Self::KilobytesPerWorker => "kB per worker",
            Self::KilobytesPerClient => "kB per client",
            Self::PercentOfACore => "% of a core",
            Self::TimesTheInput => "× the input",
        })
    }
}

impl Serialize for Unit {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// A comparison of Phalanx with a baseline: the median of each over all rounds, and the median of the
/// per-round ratios.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Row {
    /// The name of the workload, often followed by that of the baseline, as in `calls_64/tcp`.
    pub(crate) name: String,
    /// The median of Phalanx's values.
    pub(crate) ours: Option<f64>,
    /// The name of the baseline, or empty if the row has none.
    pub(crate) peer: String,
    /// The median of the baseline's values.
    pub(crate) peer_value: Option<f64>,
    /// The median of the per-round ratios of Phalanx's value to the baseline's.
    pub(crate) ratio: Option<f64>,
    /// The lowest and highest ratio of Phalanx's value to the baseline's, over all rounds. Their spread shows
    /// how noisy the run was.
    pub(crate) ratios: Option<(f64, f64)>,
    /// The row's target.
    pub(crate) bar: Bar,
    /// Whether the row meets its target.
    pub(crate) holds: bool,
    /// The unit of `ours` and `peer_value`.
    pub(crate) unit: Unit,
    /// The number of rounds measured.
    pub(crate) rounds: usize,
    /// Remarks on the row, such as why it has no value or why its value is invalid.
    pub(crate) notes: Vec<String>,
}

impl Row {
    /// Creates a row without values.
    fn new(name: &str, peer: &str, unit: Unit, bar: Bar) -> Self {
        Self {
            name: name.to_owned(),
            ours: None,
            peer: peer.to_owned(),
            peer_value: None,
            ratio: None,
            ratios: None,
            bar,
            holds: false,
            unit,
            rounds: 0,
            notes: Vec::new(),
        }
    }

    /// Creates a row from Phalanx's and the baseline's value in each round.
    pub(crate) fn compared(name: &str, peer: &str, unit: Unit, bar: Bar, rounds: &[(f64, f64)]) -> Self {
        let mut row = Self::new(name, peer, unit, bar);
        row.rounds = rounds.len();
        row.ours = median(rounds.iter().map(|(ours, _)| *ours));
        row.peer_value = median(rounds.iter().map(|(_, peer)| *peer));
        // A baseline value of zero gives no usable ratio.
        let ratios: Vec<f64> = rounds.iter().map(|(ours, peer)| ours / peer).collect();
        row.ratio = median(ratios.iter().copied()).filter(|ratio| ratio.is_finite());
        let (least, most) = ratios
            .iter()
            .fold((f64::INFINITY, 0.0_f64), |(least, most), ratio| (least.min(*ratio), most.max(*ratio)));
        row.ratios = row.ratio.map(|_| (least, most));
        row.holds = row.ours.is_some_and(|ours| row.ratio.is_some() && bar.holds(ours, row.ratio));
        if row.ratio.is_none() {
            row.notes.push("no ratio: the baseline is zero or was not measured".to_owned());
        }
        row
    }

    /// Creates a row without a baseline from Phalanx's value in each round.
    pub(crate) fn absolute(name: &str, unit: Unit, bar: Bar, rounds: &[f64]) -> Self {
        let mut row = Self::new(name, "", unit, bar);
        row.rounds = rounds.len();
        row.ours = median(rounds.iter().copied());
        row.holds = row.ours.is_some_and(|ours| bar.holds(ours, None));
        row
    }

    /// Returns whether the target lies between the lowest and highest per-round ratio. If so, a few rounds
    /// cannot decide whether it is met.
    pub(crate) fn is_undecided(&self) -> bool {
        let within = |(bar, (least, most)): (f64, (f64, f64))| least < bar && bar < most;
        self.bar.ratio().zip(self.ratios).is_some_and(within)
    }

    /// Creates a row that could not be measured, with the reason as its note.
    pub(crate) fn missing(name: &str, peer: &str, unit: Unit, bar: Bar, why: &str) -> Self {
        let mut row = Self::new(name, peer, unit, bar);
        row.notes.push(why.to_owned());
        row
    }

    /// Marks the row as missing its target if `reason` is given, and adds the reason as a note.
    pub(crate) fn invalidate(mut self, reason: Option<String>) -> Self {
        self.holds &= reason.is_none();
        self.notes.extend(reason);
        self
    }

    /// Adds a note with the median CPU time per `operation`. `rounds` holds the microseconds of Phalanx and of
    /// the baseline.
    pub(crate) fn with_cpu(self, operation: &str, rounds: &[(f64, f64)]) -> Self {
        let ours = median(rounds.iter().map(|(ours, _)| *ours));
        let Some((ours, theirs)) = ours.zip(median(rounds.iter().map(|(_, peer)| *peer))) else {
            return self;
        };
        let note = format!("CPU per {operation}: {} µs, {} {} µs", rounded(ours), self.peer, rounded(theirs));
        self.with_note(note)
    }

    /// Adds a note to the row.
    pub(crate) fn with_note(mut self, note: impl Into<String>) -> Self {
        self.notes.push(note.into());
        self
    }
}

/// Formats a number with about three significant digits, keeping all digits before the decimal point.
pub(crate) fn rounded(value: f64) -> String {
    match value.abs() {
        size if size >= 100.0 => format!("{value:.0}"),
        size if size >= 10.0 => format!("{value:.1}"),
        size if size >= 0.1 => format!("{value:.2}"),
        _ => format!("{value:.4}"),
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let display = |value: Option<f64>| value.map_or("-".to_owned(), rounded);
        write!(f, "{}: {} {}", self.name, display(self.ours), self.unit)?;
        if !self.peer.is_empty() {
            write!(f, ", {} {}, ratio {}", self.peer, display(self.peer_value), display(self.ratio))?;
        }
        match (self.bar, self.holds) {
            (Bar::Reported, true) => {}
            (bar, true) => write!(f, ", target {bar}: met")?,
            (bar, false) => write!(f, ", target {bar}: MISSED")?,
        }
        for note in &self.notes {
            write!(f, " ({note})")?;
        }
        Ok(())
    }
}
