//! Encodes a health check as one string, which is sent among a run's environment variables.
//!
//! The serialized form of a run is the same in all versions. No real environment variable can have this name,
//! so a worker without health check support rejects the run as invalid.

use std::time::Duration;

use super::{HealthCheck, HealthError, Probe};

/// The name of the pseudo environment variable that holds an encoded health check.
pub(crate) const HEALTH_VARIABLE: &str = "=health";

/// The format version, which is the first field of an encoded check.
const VERSION: &str = "1";

/// The field separator. It cannot occur in a program's arguments.
const SEPARATOR: char = '\0';

impl HealthCheck {
    /// Encodes the check as the string that [`decode`] parses.
    pub(crate) fn encode(&self) -> String {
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
        }
        fields.join(&SEPARATOR.to_string())
    }
}

/// Decodes and validates a health check.
///
/// # Errors
///
/// Fails if the format is unknown to this version or the check is invalid.
pub(crate) fn decode(text: &str) -> Result<HealthCheck, HealthError> {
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
