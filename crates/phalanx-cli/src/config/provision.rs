//! The autoscaling settings: the programs with which a control node starts and stops workers, and the limits
//! on their number.

use std::path::PathBuf;
use std::time::Duration;

use phalanx::{NodeId, Role};

use super::settings::Reader;

/// Settings for provisioning workers on demand.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Provision {
    /// The program that starts the worker named in `PHALANX_NODE`.
    pub(crate) start: PathBuf,
    /// The program that stops the worker named in `PHALANX_NODE`.
    pub(crate) stop: PathBuf,
    /// The name prefix of provisioned workers.
    pub(crate) prefix: String,
    pub(crate) limits: Limits,
}

/// The minimum and maximum number of provisioned workers, and how long one may be idle before it is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Limits {
    pub(crate) min: usize,
    pub(crate) max: usize,
    pub(crate) idle: Duration,
}

/// An example of the suffix that follows the configured prefix in a provisioned worker's name. It is used to
/// check that the full names are not too long.
const SAMPLE_SUFFIX: &str = "-00000000";

/// Reads the provisioning settings. Returns `None` if neither program is set, which is the default.
pub(super) fn read(reader: &mut Reader<'_>, role: Role) -> Option<Provision> {
    let [start, stop]: [Option<PathBuf>; 2] =
        ["provision.start", "provision.stop"].map(|key| reader.one(key));
    let (min, max) = (reader.one_or("provision.min", 0), reader.one_or("provision.max", 0));
    let idle = reader.duration("provision.idle");
    let prefix = reader.one_or("provision.prefix", String::new());
    let (start, stop) = match (start, stop) {
        (None, None) => return None,
        (Some(start), Some(stop)) => (start, stop),
        (start, _) => {
            let (given, missing) = if start.is_some() {
                ("provision.start", "provision.stop")
            } else {
                ("provision.stop", "provision.start")
            };
            reader.add_error(
                given,
                format!(
                    "{given}: requires {missing}, because provisioned workers must be both started and \
                     stopped"
                ),
            );
            return None;
        }
    };
    if role != Role::Control {
        let message =
            "provision.start: only control nodes provision workers: set it on a control node".to_owned();
        reader.add_error("provision.start", message);
    }
    if min > max {
        reader.add_error("provision.min", format!("provision.min: {min} is more than provision.max ({max})"));
    }
    if NodeId::new(&format!("{prefix}{SAMPLE_SUFFIX}")).is_err() {
        let message = format!(
            "provision.prefix = {prefix:?}: use 1 to 50 of the characters a-z, A-Z, 0-9, '.', '_' and '-'"
        );
        reader.add_error("provision.prefix", message);
    }
    Some(Provision { start, stop, prefix, limits: Limits { min, max, idle } })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::key;
    use super::super::layers::{Layers, Origin};
    use super::super::settings::Settings;
    use super::*;

    fn read(values: &[(&str, &str)]) -> Result<Option<Provision>, String> {
        let mut layers = Layers::defaults();
        for (name, value) in [("cluster", "m")].iter().chain(values) {
            layers.set(key::find(name).unwrap(), vec![(*value).to_owned()], Origin::Flag);
        }
        let settings = Settings::read(&layers, Some(Path::new("/run")));
        settings.map(|settings| settings.provision).map_err(|errors| errors[0].to_string())
    }

    #[test]
    fn start_and_stop_are_sufficient_and_errors_name_the_problem() {
        assert_eq!(read(&[]), Ok(None));
        let both = [("provision.start", "/bin/a"), ("provision.stop", "/bin/b")];
        let provision = read(&both).unwrap().unwrap();
        let limits = Limits { min: 0, max: 10, idle: Duration::from_secs(600) };
        assert_eq!((provision.limits, provision.prefix.as_str()), (limits, "auto"));
        assert!(read(&both[..1]).unwrap_err().contains("requires provision.stop"));
        for (key, value, expected) in [
            ("role", "worker", "only control nodes"),
            ("provision.min", "11", "more than provision.max"),
            ("provision.prefix", "a/b", "use 1 to 50"),
        ] {
            let error = read(&[both[0], both[1], (key, value)]).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
