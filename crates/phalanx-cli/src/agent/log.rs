//! The agent's log. It goes to standard error, so that the service manager decides where it ends up.
//!
//! A blocked or failing standard error never stops or stalls the node: see [`errors`].

use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic::PanicHookInfo;
use std::thread;

use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::reload::{self, Handle};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, fmt};

use crate::config::Log;
use crate::exit::Failure;
use crate::output::events::JsonEvents;
use crate::output::{errors, may_colour};

/// A handle for changing the log filter at run time.
pub(super) struct Filter(Handle<EnvFilter, Registry>);

impl Filter {
    /// Replaces the log filter with the one that `text` specifies.
    pub(super) fn set(&self, text: &str) -> Result<(), Failure> {
        self.0.reload(self::filter(text)?).map_err(Failure::failed)
    }
}

/// Level names of other logging systems, each with its equivalent here. `EnvFilter` would read such a name as
/// a target, and hide the logs of all other targets.
const LEVELS: [(&str, &str); 9] = [
    ("warning", "warn"),
    ("err", "error"),
    ("critical", "error"),
    ("fatal", "error"),
    ("notice", "info"),
    ("information", "info"),
    ("verbose", "debug"),
    ("all", "trace"),
    ("none", "off"),
];

/// Parses a log filter, and rejects the level names of other logging systems.
pub(super) fn filter(text: &str) -> Result<EnvFilter, Failure> {
    let invalid = |message: String| Failure::usage(format!("log = {text:?}: {message}"));
    let levels = text.split(',').map(|directive| directive.rsplit('=').next().unwrap_or_default().trim());
    for level in levels {
        if let Some((_, known)) = LEVELS.iter().find(|(other, _)| level.eq_ignore_ascii_case(other)) {
            return Err(invalid(format!("unknown level {level}: use {known}")));
        }
    }
    text.parse().map_err(|error| {
        invalid(format!("{error}: use a level such as info, or a directive such as phalanx=debug"))
    })
}

/// Installs the global log subscriber and the panic hook.
pub(super) fn start(settings: &Log) -> Result<Filter, Failure> {
    let (filter, handle) = reload::Layer::new(filter(&settings.filter)?);
    let log = errors::start_log(settings.is_json).map_err(Failure::failed)?;
    let lines = fmt::layer()
        .with_writer(move || log.clone())
        // Reporting a failed write would itself panic.
        .log_internal_errors(false);
    let lines = match settings.is_json {
        true => lines.with_ansi(false).event_format(JsonEvents).boxed(),
        false => lines.with_ansi(may_colour(&std::io::stderr())).boxed(),
    };
    tracing_subscriber::registry().with(filter).with(lines).try_init().map_err(Failure::failed)?;
    // The default hook blocks on standard error, which could stall a thread that others wait for.
    std::panic::set_hook(Box::new(log_panic));
    Ok(Filter(handle))
}

fn log_panic(panic: &PanicHookInfo<'_>) {
    let thread = thread::current();
    let thread = thread.name().unwrap_or("unnamed");
    let at = panic.location().map(ToString::to_string).unwrap_or_default();
    let message = panic.payload_as_str().unwrap_or("(no message)");
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        tracing::error!(thread, at, "panicked: {message}\n{backtrace}");
    } else {
        tracing::error!(thread, at, "panicked: {message}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_level_names_are_rejected() {
        for good in ["info", "DEBUG", "warn,phalanx=debug", "off", "phalanx"] {
            assert!(filter(good).is_ok(), "{good}");
        }
        for (wrong, expected) in [("warning", "warn"), ("info,phalanx=Verbose", "debug"), ("none", "off")] {
            let refused = filter(wrong).unwrap_err().to_string();
            assert!(refused.contains(&format!("use {expected}")), "{refused}");
        }
        assert!(filter("phalanx=loud").unwrap_err().to_string().contains("such as info"));
    }
}
