//! The agent's log settings.

use std::str::FromStr;

/// The filter and format of the agent's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Log {
    pub(crate) filter: String,
    /// Whether each log line is a JSON object.
    pub(crate) is_json: bool,
}

/// The parsed value of `log-format`.
#[derive(Default)]
pub(super) struct LogFormat {
    pub(super) is_json: bool,
}

impl FromStr for LogFormat {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "text" => Ok(Self { is_json: false }),
            "json" => Ok(Self { is_json: true }),
            _ => Err("unknown log format: use text or json"),
        }
    }
}
