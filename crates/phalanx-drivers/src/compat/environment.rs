//! Stores [`RunOptions`] among a run's environment variables, under names that no real variable can have.
//!
//! The fields of both `Run` types are frozen, so this is how a `Run` value holds its options, and how jobs and
//! the records of kept programs store them. It is also what a worker of 0.1.12 or earlier is sent. A worker
//! that does not know a name rejects the run as invalid.

use std::time::Duration;

use phalanx_jobs::internal::{Extensions, SecretRef, SecretValues};
use phalanx_jobs::items::artifact::Artifact;

use crate::health::{HealthCheck, HealthError, Probe};
use crate::options::{Environment, RunOptions};
use crate::ports::PortRequest;
use crate::timeout::milliseconds;

const ATTACHED: &str = "=attached";
const HEALTH: &str = "=health";
/// The variable for the named ports, separated by commas.
const PORTS: &str = "=ports";
/// The variable for the timeout, in milliseconds.
const TIMEOUT: &str = "=timeout";

/// The format version, which is the first field of an encoded health check.
const VERSION: &str = "1";

/// The field separator of an encoded health check. It cannot occur in a program's arguments.
const SEPARATOR: char = '\0';

/// Adds the options that are set to `environment`.
pub(crate) fn store(options: &RunOptions, environment: &mut Environment) {
    let ports: Vec<String> = options.ports.iter().map(PortRequest::to_string).collect();
    let artifacts: Vec<String> = options.artifacts.iter().map(Artifact::to_string).collect();
    let variables = [
        (Artifact::KEY, (!artifacts.is_empty()).then(|| artifacts.join("\n"))),
        (PORTS, (!ports.is_empty()).then(|| ports.join(","))),
        (ATTACHED, options.is_attached.then(String::new)),
        (HEALTH, options.health.as_ref().map(HealthCheck::encode)),
        (TIMEOUT, options.timeout.map(|timeout| milliseconds(timeout).to_string())),
    ];
    environment.extend(variables.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))));
}

/// Lists `references` in a run's environment.
pub(crate) fn store_secrets(references: &[SecretRef], environment: &mut Environment) {
    if !references.is_empty() {
        environment.insert(SecretRef::KEY.to_owned(), SecretRef::join(references));
    }
}

/// Returns the values that came with a task's start, and removes their references from `environment`.
pub(crate) fn take_secrets(
    extensions: &Extensions,
    environment: &mut Environment,
) -> Result<SecretValues, String> {
    let values: SecretValues = extensions.get().map_err(|error| error.to_string())?.unwrap_or_default();
    if environment.remove(SecretRef::KEY).unwrap_or_default() != SecretRef::join(values.references()) {
        return Err("the task's secrets did not arrive: only jobs and batches get secrets, and only once all control \
                    nodes are upgraded"
            .to_owned());
    }
    values.check().map(|()| values)
}

pub(crate) fn health(environment: &Environment) -> Option<HealthCheck> {
    decode(environment.get(HEALTH)?).ok()
}

pub(crate) fn ports(environment: &Environment) -> Vec<PortRequest> {
    let parse = |text: &String| text.split(',').map(|port| port.parse().ok()).collect::<Option<_>>();
    environment.get(PORTS).and_then(parse).unwrap_or_default()
}

pub(crate) fn timeout(environment: &Environment) -> Option<Duration> {
    environment.get(TIMEOUT)?.parse().ok().map(Duration::from_millis)
}

/// Removes the options from `environment` and returns them. A timeout or port list that cannot be parsed is left in place, so
/// that the worker's policy refuses the run.
pub(crate) fn take(environment: &mut Environment) -> Result<RunOptions, HealthError> {
    let ports = ports(environment);
    if !ports.is_empty() {
        environment.remove(PORTS);
    }
    let artifacts = environment.get(Artifact::KEY).and_then(|text| Artifact::parse_list(text));
    Ok(RunOptions {
        secrets: Default::default(),
        artifacts: artifacts.inspect(|_| drop(environment.remove(Artifact::KEY))).unwrap_or_default(),
        ports,
        is_attached: environment.remove(ATTACHED).is_some(),
        health: environment.remove(HEALTH).map(|text| decode(&text)).transpose()?,
        timeout: timeout(environment).inspect(|_| drop(environment.remove(TIMEOUT))),
    })
}

impl HealthCheck {
    /// Encodes the check as the string that [`decode`] parses.
    fn encode(&self) -> String {
        let milliseconds = |time: Duration| time.as_millis().to_string();
        let mut fields = vec![
            VERSION.to_owned(),
            milliseconds(self.every),
            milliseconds(self.timeout),
            self.failures_max.to_string(),
            milliseconds(self.start_period),
        ];
        match &self.probe {
            Probe::Command(argv) => {
                fields.push("command".to_owned());
                fields.extend(argv.iter().cloned());
            }
            Probe::Port(port) => fields.extend(["port".to_owned(), port.to_string()]),
            Probe::Http { port, path } => {
                fields.extend(["http".to_owned(), port.to_string(), path.clone()]);
            }
            Probe::Named { port, path } => {
                fields.extend(["named".to_owned(), port.clone()].into_iter().chain(path.clone()));
            }
        }
        fields.join(&SEPARATOR.to_string())
    }
}

/// Decodes and validates a health check.
///
/// # Errors
///
/// Fails if the format is unknown to this version or the check is invalid.
fn decode(text: &str) -> Result<HealthCheck, HealthError> {
    let check = parse_fields(text).ok_or(HealthError::Unknown)?;
    check.check()?;
    Ok(check)
}

fn parse_fields(text: &str) -> Option<HealthCheck> {
    let mut fields = text.split(SEPARATOR);
    if fields.next()? != VERSION {
        return None;
    }
    let mut number = || fields.next()?.parse::<u64>().ok();
    let (every, timeout, failures, start) = (number()?, number()?, number()?, number()?);
    let kind = fields.next()?;
    let rest: Vec<String> = fields.map(str::to_owned).collect();
    let probe = match (kind, rest.as_slice()) {
        ("command", _) => Probe::Command(rest),
        ("port", [port]) => Probe::Port(port.parse().ok()?),
        ("http", [port, path]) => Probe::Http { port: port.parse().ok()?, path: path.clone() },
        ("named", [port]) => Probe::Named { port: port.clone(), path: None },
        ("named", [port, path]) => Probe::Named { port: port.clone(), path: Some(path.clone()) },
        _ => return None,
    };
    Some(HealthCheck {
        probe,
        every: Duration::from_millis(every),
        timeout: Duration::from_millis(timeout),
        failures_max: u32::try_from(failures).ok()?,
        start_period: Duration::from_millis(start),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Checks that the encoding does not change, because jobs are stored in this format and workers of
    /// adjacent versions read it.
    #[test]
    fn encoding_is_pinned() {
        for (probe, text) in [
            (Probe::Port(80), "1\x0010000\x002000\x003\x0030000\0port\x0080"),
            (
                Probe::Http { port: 8080, path: "/health".into() },
                "1\x0010000\x002000\x003\x0030000\0http\08080\0/health",
            ),
            (
                Probe::Command(vec!["sh".into(), "-c".into(), String::new()]),
                "1\x0010000\x002000\x003\x0030000\0command\0sh\0-c\0",
            ),
        ] {
            let check = HealthCheck::new(probe);
            assert_eq!(check.encode(), text);
            assert_eq!(decode(text), Ok(check));
        }
        assert_eq!(decode("2\0x"), Err(HealthError::Unknown));
        assert_eq!(decode("1\x001000\x002000\x000\x000\0port\x0080"), Err(HealthError::Failures));
    }

    /// Checks that the names and values do not change, for the same reason.
    #[test]
    fn variables_are_pinned() {
        let options = RunOptions {
            health: Some(HealthCheck::new(Probe::Port(80))),
            timeout: Some(Duration::from_secs(90)),
            is_attached: true,
            ..RunOptions::default()
        };
        let recorded = [
            ("=attached", ""),
            ("=health", "1\x0010000\x002000\x003\x0030000\0port\x0080"),
            ("=timeout", "90000"),
        ];
        let mut environment = Environment::new();
        store(&options, &mut environment);
        assert_eq!(environment, recorded.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
        assert_eq!((take(&mut environment), environment.len()), (Ok(options), 0));
        environment.insert(TIMEOUT.to_owned(), "soon".to_owned());
        assert_eq!((take(&mut environment), environment.len()), (Ok(RunOptions::default()), 1));
    }

    proptest! {
        #[test]
        fn any_text_is_decoded_or_rejected(text in "\\PC*", kind in "(1\0[0-9]{1,5}\0[0-9]{1,5}\0[0-9]\0[0-9]\0)?(port|http|command|x)(\0[^\0]*){0,3}") {
            let _ = decode(&text);
            if let Ok(check) = decode(&kind) {
                prop_assert_eq!(decode(&check.encode()), Ok(check));
            }
        }
    }
}
