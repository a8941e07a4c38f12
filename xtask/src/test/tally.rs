//! Counts passed, failed and skipped checks by parsing the output of test runners.

use std::fmt;

/// The numbers of passed, failed and skipped checks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) passed: usize,
    pub(super) failed: usize,
    pub(super) skipped: usize,
}

impl Tally {
    /// The tally of a successful step that runs no tests.
    pub(super) const ONE_PASSED: Tally = Tally { passed: 1, failed: 0, skipped: 0 };

    /// Returns the sum of both tallies.
    #[must_use]
    pub(super) fn plus(self, other: Tally) -> Self {
        Tally {
            passed: self.passed + other.passed,
            failed: self.failed + other.failed,
            skipped: self.skipped + other.skipped,
        }
    }

    /// Parses a line of runner output: the summary of pytest, or the result of one `cargo test`
    /// binary. Any other line yields zero counts.
    pub(super) fn of_line(line: &str) -> Self {
        let line = without_colours(line);
        if let Some((_, counts)) =
            line.strip_prefix("test result: ").and_then(|result| result.split_once(". "))
        {
            return of_counts(counts.split(';'));
        }
        // The last line of `pytest --quiet`, such as `1 failed, 5 passed in 61.20s (0:01:01)`.
        if let Some((counts, time)) = line.split_once(" in ")
            && counts.starts_with(|first: char| first.is_ascii_digit())
            && time.split_once('s').is_some_and(|(seconds, _)| seconds.parse::<f64>().is_ok())
        {
            return of_counts(counts.split(','));
        }
        Tally::default()
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} passed, {} failed, {} skipped", self.passed, self.failed, self.skipped)
    }
}

/// Adds up counts such as `3 passed` and `2 ignored`, and ignores anything else.
fn of_counts<'a>(parts: impl Iterator<Item = &'a str>) -> Tally {
    let mut tally = Tally::default();
    for part in parts {
        let Some((number, what)) = part.trim().split_once(' ') else { continue };
        let Ok(number) = number.parse::<usize>() else { continue };
        match what {
            "passed" => tally.passed += number,
            "failed" | "error" | "errors" => tally.failed += number,
            "skipped" | "ignored" => tally.skipped += number,
            _ => {}
        }
    }
    tally
}

/// Removes terminal colour escape sequences.
fn without_colours(text: &str) -> String {
    let mut parts = text.split("\u{1b}[");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |plain, part| plain + part.split_once('m').map_or("", |(_, rest)| rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(passed: usize, failed: usize, skipped: usize) -> Tally {
        Tally { passed, failed, skipped }
    }

    #[test]
    fn cargo_test_output_is_parsed() {
        let line =
            "test result: ok. 12 passed; 0 failed; 3 ignored; 0 measured; 5 filtered out; finished in 0.01s";
        assert_eq!(Tally::of_line(line), tally(12, 0, 3));
        let line = "test result: FAILED. 1 passed; 2 failed; 0 ignored; 0 measured; 0 filtered out";
        assert_eq!(Tally::of_line(line), tally(1, 2, 0));
        let line = "test result: \u{1b}[32mok\u{1b}[m. 12 passed; 0 failed; 0 ignored; 0 measured";
        assert_eq!(Tally::of_line(line), tally(12, 0, 0));
    }

    #[test]
    fn pytest_output_is_parsed() {
        let line = "1 failed, 5 passed, 3 skipped, 2 warnings, 1 error in 61.20s (0:01:01)\n";
        assert_eq!(Tally::of_line(line), tally(5, 2, 3));
    }

    #[test]
    fn other_lines_count_nothing() {
        for line in ["", "running 3 tests", "test a ... ok", "3 passed", "test result: odd"] {
            assert_eq!(Tally::of_line(line), Tally::default(), "{line}");
        }
    }

    #[test]
    fn tallies_add_up_and_print() {
        assert_eq!(tally(1, 2, 3).plus(Tally::ONE_PASSED).to_string(), "2 passed, 2 failed, 3 skipped");
    }
}
