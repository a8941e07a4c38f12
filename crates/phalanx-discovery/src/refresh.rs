//! The interval between a strategy's lookups.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use phalanx_base::TimeSpan;

/// How often a strategy repeats its lookup until the cluster has formed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refresh {
    /// Repeat the lookup at this interval.
    Every(Duration),
    /// Look up once, and again only when the strategy reports a change. A failed lookup is retried until it
    /// succeeds.
    Once,
}

/// An error from parsing a [`Refresh`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid refresh interval {0:?}: expected 100ms to 24h, such as 500ms, 5s or 2m, or infinity")]
pub struct RefreshError(String);

impl Refresh {
    /// The minimum refresh interval, which protects the servers that strategies query.
    pub const PAUSE_MIN: Duration = Duration::from_millis(100);
    /// The maximum refresh interval. For anything longer, use `infinity`.
    pub const PAUSE_MAX: Duration = Duration::from_secs(24 * 3_600);
}

impl Default for Refresh {
    /// Returns an interval of five seconds.
    fn default() -> Self {
        Self::Every(Duration::from_secs(5))
    }
}

impl FromStr for Refresh {
    type Err = RefreshError;

    fn from_str(text: &str) -> Result<Self, RefreshError> {
        let invalid = || RefreshError(text.chars().take(40).collect());
        if text.trim().eq_ignore_ascii_case("infinity") {
            return Ok(Self::Once);
        }
        let TimeSpan(interval) = text.parse().map_err(|_| invalid())?;
        if (Self::PAUSE_MIN..=Self::PAUSE_MAX).contains(&interval) {
            Ok(Self::Every(interval))
        } else {
            Err(invalid())
        }
    }
}

impl fmt::Display for Refresh {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Once => f.pad("infinity"),
            Self::Every(interval) if interval.subsec_millis() == 0 => {
                f.pad(&format!("{}s", interval.as_secs()))
            }
            Self::Every(interval) => f.pad(&format!("{}ms", interval.as_millis())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_are_parsed_and_displayed() {
        for (text, printed) in [
            ("5s", "5s"),
            ("1500ms", "1500ms"),
            ("2m", "120s"),
            ("24h", "86400s"),
            ("5 S", "5s"),
            ("infinity", "infinity"),
        ] {
            assert_eq!(text.parse::<Refresh>().unwrap().to_string(), printed);
        }
        for invalid in ["", "5", "s", "-5s", "5M", "0s", "99ms", "25h", "99999999999999999h", "forever"] {
            assert!(invalid.parse::<Refresh>().is_err(), "{invalid}");
        }
    }
}
