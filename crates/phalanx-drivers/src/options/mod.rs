//! The options of a program or container that are not fields of its `Run`, and the extensions that carry them
//! in a task's start.

pub(crate) mod methods;

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use phalanx_jobs::internal::{Extension, ExtensionError, Extensions, SecretValues};
use phalanx_jobs::items::artifact::Artifact;
use serde::{Deserialize, Serialize};

use crate::compat::environment as compat;
use crate::health::{HealthCheck, Probe};
use crate::ports::{self, PortRequest};

pub(crate) type Environment = BTreeMap<String, String>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RunOptions {
    pub(crate) health: Option<HealthCheck>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) ports: Vec<PortRequest>,
    /// The values that a job's supervisor has sent. They are never stored.
    pub(crate) secrets: SecretValues,
    pub(crate) artifacts: Vec<Artifact>,
    /// Whether the program waits for the reader of its output.
    pub(crate) is_attached: bool,
}

impl RunOptions {
    /// The tags of the extensions that [`take`](Self::take) reads.
    pub(crate) const TAGS: &[u16] =
        &[Health::TAG, Timeout::TAG, Attached::TAG, Ports::TAG, SecretValues::TAG, Artifacts::TAG];

    /// Returns the options of a task on its worker, and removes any that are stored in `environment`.
    pub(crate) fn take(
        extensions: &Extensions,
        environment: &mut Environment,
    ) -> Result<Self, Box<dyn Error>> {
        let stored = compat::take(environment)?;
        let health = extensions.get()?.map(|Health(check)| check).or(stored.health);
        health.as_ref().map_or(Ok(()), HealthCheck::check)?;
        let ports = extensions.get()?.map_or(stored.ports, |Ports(ports)| ports);
        ports::check(&ports, health.as_ref())?;
        Ok(Self {
            health,
            secrets: compat::take_secrets(extensions, environment)?,
            ports,
            artifacts: extensions.get()?.map_or(stored.artifacts, |Artifacts(artifacts)| artifacts),
            timeout: extensions.get()?.map(|Timeout(timeout)| timeout).or(stored.timeout),
            is_attached: extensions.get::<Attached>()?.is_some() || stored.is_attached,
        })
    }

    /// Returns a caller's environment without its options, and the options as extensions. Returns `None` if there
    /// are none, or if they are invalid or too large. The run is then sent as it is, and the worker validates it.
    pub(crate) fn split(environment: &Environment) -> Option<(Environment, Extensions)> {
        let mut environment = environment.clone();
        let extensions = compat::take(&mut environment).ok()?.into_extensions().ok()?;
        (!extensions.is_empty()).then_some((environment, extensions))
    }

    fn into_extensions(self) -> Result<Extensions, ExtensionError> {
        let mut list = Extensions::default();
        if let Some(check) = self.health {
            list = list.with(&Health(check))?;
        }
        if !self.artifacts.is_empty() {
            list = list.with(&Artifacts(self.artifacts))?;
        }
        if !self.ports.is_empty() {
            list = list.with(&Ports(self.ports))?;
        }
        if let Some(timeout) = self.timeout {
            list = list.with(&Timeout(timeout))?;
        }
        if self.is_attached { list.with(&Attached) } else { Ok(list) }
    }
}

#[derive(Serialize, Deserialize)]
struct Health(#[serde(with = "HealthCheckFormat")] HealthCheck);

impl Extension for Health {
    const TAG: u16 = 16;
    const IS_CRITICAL: bool = true;
}

#[derive(Serialize, Deserialize)]
struct Timeout(Duration);

impl Extension for Timeout {
    const TAG: u16 = 17;
    const IS_CRITICAL: bool = true;
}

#[derive(Serialize, Deserialize)]
struct Attached;

impl Extension for Attached {
    const TAG: u16 = 18;
    const IS_CRITICAL: bool = true;
}

#[derive(Serialize, Deserialize)]
struct Ports(Vec<PortRequest>);

impl Extension for Ports {
    const TAG: u16 = 19;
    const IS_CRITICAL: bool = true;
}

#[derive(Serialize, Deserialize)]
struct Artifacts(Vec<Artifact>);

impl Extension for Artifacts {
    const TAG: u16 = 21;
    const IS_CRITICAL: bool = true;
}

/// The wire format of a [`HealthCheck`]. It is separate so that the public type promises no serialized form.
#[derive(Serialize, Deserialize)]
#[serde(remote = "HealthCheck")]
struct HealthCheckFormat {
    #[serde(with = "ProbeFormat")]
    probe: Probe,
    every: Duration,
    timeout: Duration,
    failures_max: u32,
    start_period: Duration,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Probe")]
enum ProbeFormat {
    Command(Vec<String>),
    Port(u16),
    Http { port: u16, path: String },
    Named { port: String, path: Option<String> },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment_with(options: &RunOptions) -> Environment {
        let mut environment = Environment::from([("A".to_owned(), "1".to_owned())]);
        compat::store(options, &mut environment);
        environment
    }

    #[test]
    fn both_forms_give_the_same_options() {
        let options = RunOptions {
            health: Some(HealthCheck::new(Probe::Port(80))),
            timeout: Some(Duration::from_secs(90)),
            is_attached: true,
            ..RunOptions::default()
        };
        let (plain, stored) = (environment_with(&RunOptions::default()), environment_with(&options));
        assert_eq!(RunOptions::split(&plain), None);
        let (rest, extensions) = RunOptions::split(&stored).unwrap();
        assert_eq!(
            extensions.as_bytes(),
            [16, 1, 9, 1, 80, 10, 0, 2, 0, 3, 30, 0, 17, 1, 2, 90, 0, 18, 1, 0]
        );
        assert_eq!((&rest, extensions.check(RunOptions::TAGS)), (&plain, Ok(())));
        for (extensions, mut environment) in [(extensions, rest), (Extensions::default(), stored)] {
            assert_eq!(RunOptions::take(&extensions, &mut environment).unwrap(), options);
            assert_eq!(environment, plain);
        }
    }

    #[test]
    fn check_that_exceeds_the_list_stays_in_the_run() {
        let health = Some(HealthCheck::new(Probe::Command(vec!["x".repeat(90_000)])));
        assert_eq!(
            RunOptions::split(&environment_with(&RunOptions { health, ..RunOptions::default() })),
            None
        );
    }

    #[test]
    fn invalid_check_is_refused_in_both_forms() {
        let check = HealthCheck::new(Probe::Port(0));
        let extensions = Extensions::default().with(&Health(check.clone())).unwrap();
        let stored = environment_with(&RunOptions { health: Some(check), ..RunOptions::default() });
        assert_eq!(RunOptions::split(&stored), None);
        for (extensions, mut environment) in
            [(extensions, Environment::new()), (Extensions::default(), stored)]
        {
            let error = RunOptions::take(&extensions, &mut environment).unwrap_err();
            assert!(error.to_string().contains("invalid port 0"), "{error}");
        }
    }

    #[test]
    fn messages_match_the_released_vectors() {
        test_kit::check_vectors!("options": Health, Timeout, Attached, Ports, Artifacts);
    }
}
