//! A timestamped log of the demo's events, for the live view and the report page.

use std::collections::VecDeque;
use std::time::Duration;

/// The number of most recent lines to keep. More than a screen can show.
const LINES_MAX: usize = 500;

/// The maximum number of markers for cluster changes in the latency plot. More would make the plot
/// unreadable.
const MARKS_MAX: usize = 200;

/// The severity of a journal line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tone {
    /// The line reports an action or a fact that is neither a success nor a failure.
    Plain,
    /// A check passed.
    Good,
    /// A check failed, or an action is not possible.
    Bad,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Line {
    pub(crate) at: Duration,
    pub(crate) tone: Tone,
    pub(crate) text: String,
}

/// A change to the cluster, shown as a marker in the latency plot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) at: Duration,
    pub(crate) text: String,
}

/// The log of the demo's events, and the marks for the latency plot.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    /// Whether lines are stored without being printed, because the live view owns the terminal.
    pub(crate) is_quiet: bool,
    pub(crate) lines: VecDeque<Line>,
    pub(crate) marks: Vec<Mark>,
}

impl Journal {
    pub(crate) fn write(&mut self, at: Duration, tone: Tone, text: &str) {
        let line = Line { at, tone, text: text.to_owned() };
        if !self.is_quiet {
            println!("{line}");
        }
        if self.lines.len() == LINES_MAX {
            self.lines.pop_front();
        }
        self.lines.push_back(line);
    }

    pub(crate) fn mark(&mut self, at: Duration, text: &str) {
        if self.marks.len() < MARKS_MAX {
            self.marks.push(Mark { at, text: text.to_owned() });
        }
    }
}

impl std::fmt::Display for Line {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let sign = match self.tone {
            Tone::Plain => ' ',
            Tone::Good => '✓',
            Tone::Bad => '!',
        };
        write!(f, "{:>7.1} s  {sign} {}", self.at.as_secs_f64(), self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_keeps_its_newest_lines() {
        let mut journal = Journal { is_quiet: true, ..Journal::default() };
        for number in 0..LINES_MAX + 1 {
            journal.write(Duration::from_millis(1_250), Tone::Good, &number.to_string());
            journal.mark(Duration::ZERO, "m");
        }
        assert_eq!((journal.lines.len(), journal.marks.len()), (LINES_MAX, MARKS_MAX));
        assert_eq!(journal.lines[0].to_string(), "    1.2 s  ✓ 1");
    }
}
