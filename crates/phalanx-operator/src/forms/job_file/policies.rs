//! The `[restart]`, `[on-lost]` and `[update]` tables of a job file.

use std::str::FromStr;
use std::time::Duration;

use phalanx::{LostPolicy, RestartPolicy, RestartWhen, UpdatePolicy};
use phalanx_commands::text::Section;

use crate::forms::TimeSpan;

/// The value of the key `restart.when`.
struct When(RestartWhen);

impl FromStr for When {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "never" => Ok(Self(RestartWhen::Never)),
            "on-failure" => Ok(Self(RestartWhen::OnFailure)),
            "always" => Ok(Self(RestartWhen::Always)),
            _ => Err("use \"never\", \"on-failure\" or \"always\""),
        }
    }
}

/// Reads a duration, or returns `default` if the key is absent or invalid.
pub(super) fn duration(section: &mut Section, key: &'static str, default: Duration) -> Duration {
    section.one::<TimeSpan>(key).map_or(default, Duration::from)
}

pub(super) fn restart(section: &mut Section) -> RestartPolicy {
    let defaults = RestartPolicy::default();
    let read = |section: &mut Section| RestartPolicy {
        when: section.one::<When>("when").map_or(defaults.when, |when| when.0),
        pause_initial: duration(section, "pause-initial", defaults.pause_initial),
        pause_max: duration(section, "pause-max", defaults.pause_max),
        restarts_max: section.one("restarts-max"),
        window: duration(section, "window", defaults.window),
    };
    section.subtable("restart", read).unwrap_or_default()
}

pub(super) fn on_lost(section: &mut Section) -> LostPolicy {
    let read = |section: &mut Section| {
        let mut after = |key| section.one::<TimeSpan>(key).map(Duration::from);
        let (stop, replace) = (after("stop-after"), after("replace-after"));
        match (stop, replace) {
            (Some(after), None) => LostPolicy::StopAfter(after),
            (None, Some(lost_after)) => LostPolicy::Replace { lost_after },
            (None, None) => LostPolicy::Keep,
            (Some(_), Some(_)) => {
                section.add_error("stop-after", "give either stop-after or replace-after, not both");
                LostPolicy::Keep
            }
        }
    };
    section.subtable("on-lost", read).unwrap_or_default()
}

/// Returns the update policy and the value of `auto-revert`.
pub(super) fn update(section: &mut Section) -> (UpdatePolicy, bool) {
    let defaults = UpdatePolicy::default();
    let read = |section: &mut Section| UpdatePolicy {
        max_parallel: section.one("max-parallel").unwrap_or(defaults.max_parallel),
        healthy_after: duration(section, "healthy-after", defaults.healthy_after),
        progress_deadline: duration(section, "progress-deadline", defaults.progress_deadline),
    };
    let read = |section: &mut Section| (read(section), section.one("auto-revert").unwrap_or(false));
    section.subtable("update", read).unwrap_or_default()
}
