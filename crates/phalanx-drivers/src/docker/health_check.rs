//! Health checks for a running container: a command inside it, or a probe of a host port.

use std::net::{IpAddr, Ipv4Addr};
use std::pin::pin;
use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_jobs::TaskContext;
use phalanx_jobs::internal::Extensions;
use tokio::time::{Instant, sleep, timeout};

use super::class::{Docker, Exec, ExecOutput, Finished};
use super::control::ContainerControl;
use super::error::DockerError;
use super::exec;
use super::run::{Protocol, Run};
use crate::health::{HealthCheck, HealthError, HealthTracker, Probe, run_probe, timeout_message};
use crate::options::RunOptions;
use crate::output::Mask;

/// How long a container that failed its health check has to exit before it is killed.
const GRACE: Duration = Duration::from_secs(10);

/// The name of Docker's host network.
pub(super) const HOST_NETWORK: &str = "host";

impl Run {
    /// Adds a health check. If the container fails the check, it is stopped and its task fails. A command
    /// probe runs inside the container. A port probe connects to a port of the worker's host, so the port
    /// must be published.
    ///
    /// The check is stored among the [environment variables](Run::environment) but is not passed to the
    /// container. Workers of 0.1.0 reject it with [`DockerError::Invalid`].
    ///
    /// # Errors
    ///
    /// [`HealthError::Unpublished`] if the container does not publish the probed port.
    pub fn health_check(self, check: &HealthCheck) -> Result<Self, HealthError> {
        self.check_probe_port(check)?;
        Ok(self.with(&RunOptions { health: Some(check.clone()), ..RunOptions::default() }))
    }

    /// Returns the options of this run's task, and removes any that are stored in the run.
    pub(super) fn take_options(&mut self, extensions: &Extensions) -> Result<RunOptions, DockerError> {
        let options = RunOptions::take(extensions, &mut self.environment);
        let options = options.map_err(|error| DockerError::Invalid(error.to_string()))?;
        if let Some(check) = &options.health {
            self.check_probe_port(check).map_err(|error| DockerError::Invalid(error.to_string()))?;
        }
        Ok(options)
    }

    fn check_probe_port(&self, check: &HealthCheck) -> Result<(), HealthError> {
        let wanted = match check.probe {
            Probe::Command(_) | Probe::Named { .. } => return Ok(()),
            Probe::Port(port) | Probe::Http { port, .. } => port,
        };
        let is_published =
            |port: &super::run::Port| port.protocol == Protocol::Tcp && port.host_port == wanted;
        match self.network == HOST_NETWORK || self.ports.iter().any(is_published) {
            true => Ok(()),
            false => Err(HealthError::Unpublished(wanted)),
        }
    }

    /// Returns the address at which to probe the container's ports, given the address on which the policy
    /// publishes them.
    pub(super) fn probe_address(&self, published: IpAddr) -> IpAddr {
        if self.network == HOST_NETWORK { Ipv4Addr::UNSPECIFIED.into() } else { published }
    }
}

/// The state needed to run a container's health check.
pub(super) struct HealthChecker<'a> {
    pub(super) cx: &'a TaskContext<Docker>,
    pub(super) check: HealthCheck,
    pub(super) control: ContainerControl,
    /// The address at which the container's ports are probed.
    pub(super) address: IpAddr,
    pub(super) mask: &'a Mask,
}

impl HealthChecker<'_> {
    /// Runs the health check repeatedly until the container is unhealthy, then returns the reason.
    async fn run_until_unhealthy(&self) -> String {
        let mut course = HealthTracker::new(self.check.clone(), Instant::now().into_std());
        let mut previous = None;
        loop {
            sleep(course.next_delay(Instant::now().into_std())).await;
            let probed = match course.probe() {
                Probe::Command(argv) => {
                    self.command(argv, &mut previous).await.map_err(|error| error.to_string())
                }
                probe => {
                    run_probe(probe, self.address, course.timeout()).await.map_err(|error| error.to_string())
                }
            };
            let mut outcome = match probed {
                Ok(outcome) => outcome,
                Err(error) => {
                    // The daemon may be down or the worker out of file descriptors. Neither is the
                    // container's fault.
                    tracing::warn!(task = %self.cx.id(), error, "cannot run the health check; this attempt is not counted");
                    continue;
                }
            };
            if let Err(why) = &mut outcome {
                self.mask.apply(why);
            }
            if self.cx.is_stop_requested() {
                // The container is stopping and has its own grace period.
                std::future::pending::<()>().await;
            }
            self.cx.note_health(outcome.is_ok()).await;
            if let Some(reason) = course.handle(Instant::now().into_std(), outcome) {
                return reason;
            }
        }
    }

    /// Runs a probe command in the container. Docker cannot kill an exec, so no new command starts while the
    /// previous one is still running.
    async fn command<'f>(
        &'f self,
        argv: &[String],
        previous: &mut Option<BoxFuture<'f, Result<ExecOutput, DockerError>>>,
    ) -> Result<Result<(), String>, DockerError> {
        let time_limit = self.check.timeout;
        if let Some(running) = previous {
            if timeout(time_limit, running).await.is_err() {
                return Ok(Err(format!(
                    "the previous health check command is still running: {}",
                    timeout_message(time_limit)
                )));
            }
            *previous = None;
        }
        let exec = Exec { command: argv.to_vec(), ..Exec::default() };
        let running = previous.insert(Box::pin(exec::run(&self.control.api, &self.control.container, exec)));
        let Ok(ended) = timeout(time_limit, running).await else {
            return Ok(Err(timeout_message(time_limit)));
        };
        *previous = None;
        match ended {
            Ok(output) => Ok(probe_result(&output)),
            // The daemon returns this error if the command does not exist in the container.
            Err(DockerError::Api { text, .. }) => Ok(Err(text)),
            Err(error) => Err(error),
        }
    }

    /// Sends the stop signal, then kills the container after the grace period. Never returns.
    async fn stop(&self) -> ! {
        // If the signal is not delivered, the container is still killed below.
        let _ = self.control.kill(&self.control.stop_signal).await;
        sleep(GRACE).await;
        let _ = self.control.kill("SIGKILL").await;
        std::future::pending().await
    }
}

fn probe_result(output: &ExecOutput) -> Result<(), String> {
    if output.exit_code == 0 {
        return Ok(());
    }
    let printed = if output.stderr.is_empty() { &output.stdout } else { &output.stderr };
    let last =
        String::from_utf8_lossy(printed).lines().last().map_or(String::new(), |line| format!(": {line}"));
    Err(format!("exit code {}{last}", output.exit_code))
}

/// Runs a container to completion while checking its health. Also returns the reason if it was stopped for
/// failing the check.
pub(super) async fn with_health_check<T>(
    checks: Option<HealthChecker<'_>>,
    running: impl Future<Output = T>,
) -> (T, Option<String>) {
    let mut running = pin!(running);
    let Some(checks) = checks else { return (running.await, None) };
    let why = tokio::select! {
        biased;
        ended = &mut running => return (ended, None),
        why = checks.run_until_unhealthy() => why,
    };
    tracing::info!(task = %checks.cx.id(), why, "stopping an unhealthy container");
    tokio::select! {
        biased;
        ended = &mut running => (ended, Some(why)),
        never = checks.stop() => match never {},
    }
}

/// Fails the task of an unhealthy container, logging its last output lines and the reason.
pub(super) async fn fail(
    cx: &TaskContext<Docker>,
    finished: Finished,
    reason: &str,
) -> Result<Finished, DockerError> {
    for line in &finished.last_lines {
        cx.log(line).await;
    }
    crate::explain::explain_failure(cx, reason).await;
    Err(DockerError::ExitedBadly(Box::new(finished)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probed_port_must_be_published() {
        let check = HealthCheck::new(Probe::Port(8080));
        let refused = Run::new("app").health_check(&check).unwrap_err();
        assert_eq!(refused, HealthError::Unpublished(8080));
        assert!(refused.to_string().contains("publish it"));
        let published = Run::new("app").network("bridge").port(80, 8080);
        for run in [published, Run::new("app").network("host")] {
            let mut checked = run.clone().health_check(&check).unwrap();
            assert_eq!(checked.health().as_ref(), Some(&check));
            let taken = checked.take_options(&Extensions::default()).map(|options| options.health);
            assert_eq!((taken, checked), (Ok(Some(check.clone())), run));
        }
        let inside = HealthCheck::new(Probe::Command(vec!["true".into()]));
        let mut tampered = Run::new("app").health_check(&inside).unwrap();
        tampered = tampered.with(&RunOptions { health: Some(check), ..RunOptions::default() });
        assert!(matches!(tampered.take_options(&Extensions::default()), Err(DockerError::Invalid(_))));
    }
}
