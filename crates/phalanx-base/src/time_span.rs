//! Human-readable durations: `90s`, `5 min`, `1h 30m`.
//!
//! Configuration, flags, job files and addresses share this parser. The parser accepts every unambiguous
//! spelling.

use std::fmt;
use std::ops::Deref;
use std::str::FromStr;
use std::time::Duration;

/// A duration parsed from human-readable text.
///
/// The units are `ms`, `s`, `m`, `h`, `d`, `w` and their full names. Case and spaces are ignored. A number
/// without a unit is rejected, and so is `M`, which could mean minutes or months.
///
/// ```
/// use phalanx_base::TimeSpan;
///
/// assert_eq!("1H 30min".parse::<TimeSpan>().unwrap().as_secs(), 5_400);
/// assert!("5M".parse::<TimeSpan>().unwrap_err().to_string().contains("5m"));
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct TimeSpan(pub Duration);

/// An error from parsing a [`TimeSpan`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TimeSpanError {
    /// A number has no unit.
    #[error("no unit: write {0}s for seconds, {0}m for minutes or {0}h for hours")]
    NoUnit(String),
    /// The unit is `M`, which could mean minutes or months.
    #[error("the unit M is ambiguous: write {0}m for minutes or {0}months for months")]
    MinuteOrMonth(String),
    /// A number contains a comma, which could be a decimal or thousands separator.
    #[error("a comma in a number is ambiguous: write {0}")]
    Comma(String),
    /// The text is not a duration for any other reason.
    #[error("invalid time: write a number and ms, s, m, h or d, such as 90s or 1h 30m")]
    Invalid,
}

impl FromStr for TimeSpan {
    type Err = TimeSpanError;

    fn from_str(text: &str) -> Result<Self, TimeSpanError> {
        let text = text.trim();
        if !text.is_empty() && text.bytes().all(|digit| digit == b'0') {
            return Ok(Self(Duration::ZERO));
        }
        if let Some(error) = find_ambiguity(text) {
            return Err(error);
        }
        let plain = text.to_lowercase().replace('\u{3bc}', "\u{b5}");
        humantime::parse_duration(&plain).map(Self).map_err(|_| TimeSpanError::Invalid)
    }
}

/// Returns an error if `text` has a missing unit, the unit `M`, or a comma in a number.
fn find_ambiguity(text: &str) -> Option<TimeSpanError> {
    let is_number = |c: char| c.is_ascii_digit() || c == '.';
    let mut rest = text;
    while rest.starts_with(is_number) {
        let (number, after) = rest.split_at(rest.find(|c| !is_number(c)).unwrap_or(rest.len()));
        let after = after.trim_start();
        if after.starts_with(',') {
            return Some(TimeSpanError::Comma(text.replace(',', ".")));
        }
        let (unit, next) = after.split_at(after.find(|c: char| !c.is_alphabetic()).unwrap_or(after.len()));
        match unit {
            "" if after.is_empty() => return Some(TimeSpanError::NoUnit(number.to_owned())),
            "M" => return Some(TimeSpanError::MinuteOrMonth(number.to_owned())),
            _ => rest = next.trim_start(),
        }
    }
    None
}

impl Deref for TimeSpan {
    type Target = Duration;
    fn deref(&self) -> &Duration {
        &self.0
    }
}

impl From<TimeSpan> for Duration {
    fn from(span: TimeSpan) -> Self {
        span.0
    }
}

impl fmt::Display for TimeSpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        humantime::format_duration(self.0).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn unambiguous_spellings_are_accepted() {
        for (ms, texts) in [
            (90_000, &["90s", "90S", " 90 s ", "90 Seconds", "1m 30s", "1m30s", "1.5 min", "1.5m"][..]),
            (500, &["500ms", "500MS", "0.5s", "500 millis"]),
            (7_200_000, &["2h", "2H", "2 hours", "120 m"]),
            (86_400_000, &["1d", "1D", "1 day", "24h"]),
            (0, &["0", "0s"]),
        ] {
            for text in texts {
                assert_eq!(text.parse(), Ok(TimeSpan(Duration::from_millis(ms))), "{text}");
            }
        }
        assert_eq!("5months".parse::<TimeSpan>().unwrap().as_secs(), 5 * 2_630_016);
    }

    #[test]
    fn invalid_duration_error_suggests_correct_spelling() {
        for (text, hint) in [
            ("5M", "write 5m for minutes or 5months"),
            ("1h 5 M", "write 5m for minutes"),
            ("30", "write 30s for seconds"),
            ("1h 30", "write 30s for seconds"),
            ("1,5h", "write 1.5h"),
            ("", "such as 90s"),
            ("soon", "such as 90s"),
            ("-5s", "such as 90s"),
            ("5 parsecs", "such as 90s"),
            ("99999999999999999999s", "such as 90s"),
        ] {
            let error = text.parse::<TimeSpan>().unwrap_err().to_string();
            assert!(error.contains(hint), "{text}: {error}");
        }
    }

    proptest! {
        #[test]
        fn duration_round_trips_through_text(ms in 0..10_000_000_000_u64) {
            let span = TimeSpan(Duration::from_millis(ms));
            prop_assert_eq!(span.to_string().parse::<TimeSpan>(), Ok(span));
        }

        #[test]
        fn arbitrary_text_does_not_panic(text in "\\PC{0,20}|[0-9smhdM ,.]{0,12}") {
            let _ = text.parse::<TimeSpan>();
        }
    }
}
