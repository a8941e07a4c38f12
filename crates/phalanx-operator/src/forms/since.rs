//! The starting point of an event query.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use super::{TimeSpan, TimeSpanError, time};

/// The point from which events are requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Since {
    /// Request the events that follow the event with this number.
    Number(u64),
    /// This long before now.
    Span(Duration),
    /// At this time, in milliseconds since the Unix epoch.
    Time(u64),
}

impl Since {
    /// Returns the starting point in milliseconds since the Unix epoch, or `None` if it is an event number.
    pub fn unix_ms(self, now: u64) -> Option<u64> {
        match self {
            Self::Number(_) => None,
            Self::Span(span) => Some(now.saturating_sub(u64::try_from(span.as_millis()).unwrap_or(u64::MAX))),
            Self::Time(unix_ms) => Some(unix_ms),
        }
    }
}

impl fmt::Display for Since {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Number(number) => number.fmt(f),
            Self::Span(span) => TimeSpan(span).fmt(f),
            Self::Time(unix_ms) => time(unix_ms).fmt(f),
        }
    }
}

impl FromStr for Since {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        since(text)
    }
}

/// Parses an event number, a duration such as `10m`, or an RFC 3339 time.
///
/// # Errors
/// Returns a message that describes the valid formats.
pub fn since(text: &str) -> Result<Since, String> {
    let text = text.trim();
    if let Ok(number) = text.parse() {
        return Ok(Since::Number(number));
    }
    match text.parse::<TimeSpan>() {
        Ok(span) => return Ok(Since::Span(span.into())),
        Err(error @ TimeSpanError::MinuteOrMonth(_)) => return Err(error.to_string()),
        Err(_) => {}
    }
    let time = humantime::parse_rfc3339_weak(text).ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let unix_ms = time.and_then(|time| u64::try_from(time.as_millis()).ok());
    unix_ms.map(Since::Time).ok_or_else(|| {
        "use a duration such as 10m, a time such as 2026-05-01T12:00:00Z, or an event number".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn since_accepts_a_number_a_duration_or_a_time() {
        assert_eq!(since("17"), Ok(Since::Number(17)));
        assert_eq!(since("10m"), Ok(Since::Span(Duration::from_secs(600))));
        assert_eq!(since("1970-01-01T00:00:02Z"), Ok(Since::Time(2_000)));
        assert_eq!(since("1970-01-01 00:00:02"), Ok(Since::Time(2_000)));
        assert_eq!(
            (since(" 17"), since("10 MIN")),
            (Ok(Since::Number(17)), Ok(Since::Span(Duration::from_secs(600))))
        );
        assert!(since("soon").is_err() && since("-1").is_err());
        assert!(since("10M").unwrap_err().contains("10m for minutes"));
    }

    #[test]
    fn display_round_trips() {
        let spans = [0, 1_500, 90 * 86_400_000].map(|ms| Since::Span(Duration::from_millis(ms)));
        for value in spans.into_iter().chain([Since::Number(0), Since::Time(1_700_000_000_123)]) {
            assert_eq!(since(&value.to_string()), Ok(value));
        }
    }
}
