//! SIGHUP: an agent reads its files again, and goes on with what it can take over while it runs. The log names the rest.
//!
//! The same signal says that a terminal has gone. An agent that was started there ends with it, as other programs do, unless
//! it was started with the signal ignored, as by `nohup`. Such an agent still reloads.

use std::fs::File;
use std::future::pending;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::log::Filter;
use super::mqtt::Certificates;
use super::secrets::{Mark, mark};
use super::systemd;
use crate::config::{Settings, Source};
use crate::exit::Failure;
use crate::ignored::is_ignored;

/// The terminal of a process that has one.
const TERMINAL: &str = "/dev/tty";

/// How long the kernel may take to take the terminal away, once it has sent the signal.
const TERMINAL_PAUSE: Duration = Duration::from_millis(100);

/// Waits for the signal.
pub(super) struct Reload {
    hangups: Signal,
    ends_with_terminal: bool,
    parts: Parts,
}

/// What is read again.
struct Parts {
    source: Source,
    filter: Filter,
    certificates: Certificates,
    /// Lets the file of the secret be read again.
    secrets: Arc<Notify>,
    /// The files that are read at the start only, with their keys, as they were then.
    at_start: Vec<(&'static str, PathBuf, Option<Mark>)>,
}

impl Reload {
    /// From here on the signal ends nothing by itself.
    pub(super) fn listen(
        settings: &Settings,
        source: Source,
        filter: Filter,
        certificates: Certificates,
        secrets: Arc<Notify>,
    ) -> Result<Self, Failure> {
        let kind = SignalKind::hangup();
        // Installing the handler replaces the inherited disposition, so that is read first.
        let ends_with_terminal = !is_ignored(kind) && File::open(TERMINAL).is_ok();
        let hangups = signal(kind).map_err(Failure::failed)?;
        let authorities = settings.mqtt.tls.as_ref().and_then(|tls| tls.client_authorities.as_ref());
        let files = [("mqtt-client-authorities", authorities)];
        let files = files.into_iter().filter_map(|(key, path)| Some((key, path?.clone())));
        let at_start = files.map(|(key, path)| (key, path.clone(), mark(&path))).collect();
        let parts = Parts { source, filter, certificates, secrets, at_start };
        Ok(Self { hangups, ends_with_terminal, parts })
    }

    /// Reads everything again at each signal. Returns once the terminal has gone at which the agent was started.
    pub(super) async fn follow(mut self) {
        while self.hangups.recv().await.is_some() {
            if self.ends_with_terminal {
                sleep(TERMINAL_PAUSE).await;
                if File::open(TERMINAL).is_err() {
                    return;
                }
            }
            systemd::reloading();
            self.parts.read_again();
            systemd::runs();
        }
        pending().await
    }
}

impl Parts {
    fn read_again(&self) {
        self.secrets.notify_one();
        let (settings, mut later) = match self.source.read_again() {
            Ok(read) => read,
            Err(failure) => {
                return tracing::error!(
                    "the configuration is wrong now, and what was read before stays: {failure}"
                );
            }
        };
        if let Err(failure) = self.filter.set(&settings.log.filter) {
            tracing::error!("{failure}");
        }
        let renewed = self.certificates.renew(&settings.mqtt).unwrap_or_else(|failure| {
            tracing::error!("MQTT clients are shown the former certificate: {failure}");
            false
        });
        let is_new = |(_, path, former): &&(_, PathBuf, Option<Mark>)| mark(path) != *former;
        later.extend(self.at_start.iter().filter(is_new).map(|(key, ..)| *key));
        let and_certificate = if renewed { ", and the certificate for MQTT clients" } else { "" };
        tracing::info!("SIGHUP: the filter of the log was read again{and_certificate}");
        if !later.is_empty() {
            tracing::warn!(
                "changed, and in force from the next start of this agent on: {}",
                later.join(", ")
            );
        }
    }
}
