//! Reloads the agent's configuration on SIGHUP. Settings that can change at run time take effect, and the log
//! names the changed settings that need a restart.
//!
//! SIGHUP also signals that the terminal was closed. In that case an agent that was started from the terminal
//! exits, like other programs. An agent that was started with SIGHUP ignored, for example by `nohup`, does
//! not exit, and still reloads on the signal.

use std::fs::File;
use std::future::pending;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use phalanx_operator::Operated;
use phalanx_web::HttpCertificate;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::expiry::Expiry;
use super::log::Filter;
use super::mqtt::Certificates;
use super::secrets::{Fingerprint, fingerprint};
use super::{http, systemd};
use crate::config::{Settings, Source};
use crate::exit::Failure;
use crate::ignored_signals::is_ignored;

/// The device path of the process's controlling terminal.
const TERMINAL: &str = "/dev/tty";

/// Time allowed for the kernel to revoke the terminal after it has sent SIGHUP.
const TERMINAL_REVOKE_DELAY: Duration = Duration::from_millis(100);

/// The agent's SIGHUP handler.
pub(super) struct Reload {
    hangups: Signal,
    ends_with_terminal: bool,
    /// The expiry of the certificates that were loaded at startup.
    expiries: [Option<Expiry>; 2],
    reloadable: Reloadable,
}

/// The components of the agent that SIGHUP reloads.
struct Reloadable {
    source: Source,
    filter: Filter,
    certificates: Certificates,
    http_certificate: Option<HttpCertificate>,
    /// Triggers a reload of the secret file.
    secrets: Arc<Notify>,
    /// The files that are read only at startup, each with its configuration key and its fingerprint at that
    /// time.
    startup_files: Vec<(&'static str, PathBuf, Option<Fingerprint>)>,
}

impl Reload {
    /// Installs the SIGHUP handler, so that the signal no longer terminates the process.
    pub(super) fn listen(
        settings: &Settings,
        source: Source,
        filter: Filter,
        (certificates, http_certificate): (Certificates, Option<HttpCertificate>),
        secrets: Arc<Notify>,
    ) -> Result<Self, Failure> {
        let kind = SignalKind::hangup();
        // Installing the handler replaces the inherited disposition, so read that first.
        let ends_with_terminal = !is_ignored(kind) && File::open(TERMINAL).is_ok();
        let hangups = signal(kind).map_err(Failure::failed)?;
        let authorities = settings.mqtt.tls.as_ref().and_then(|tls| tls.client_authorities.as_ref());
        let files = [("mqtt-client-authorities", authorities)];
        let files = files.into_iter().filter_map(|(key, path)| Some((key, path?.clone())));
        let startup_files = files.map(|(key, path)| (key, path.clone(), fingerprint(&path))).collect();
        let reloadable =
            Reloadable { source, filter, certificates, http_certificate, secrets, startup_files };
        Ok(Self { hangups, ends_with_terminal, expiries: Expiry::read_all(settings), reloadable })
    }

    /// Reloads the configuration on every SIGHUP. Returns if the terminal from which the agent was started
    /// has closed.
    pub(super) async fn follow(mut self, node: &Operated) {
        for expiry in self.expiries.iter().flatten() {
            expiry.export(node);
            // The cluster needs the node even if some of its clients cannot connect.
            if let Err(failure) = expiry.check() {
                tracing::warn!("{failure}");
            }
        }
        while self.hangups.recv().await.is_some() {
            if self.ends_with_terminal {
                sleep(TERMINAL_REVOKE_DELAY).await;
                if File::open(TERMINAL).is_err() {
                    return;
                }
            }
            systemd::reloading();
            self.reloadable.reload(node);
            systemd::ready();
        }
        pending().await
    }
}

impl Reloadable {
    fn reload(&self, node: &Operated) {
        self.secrets.notify_one();
        let (settings, mut needs_restart) = match self.source.reload() {
            Ok(read) => read,
            Err(failure) => {
                return tracing::error!(
                    "cannot reload the configuration, so the previous one stays in effect: {failure}"
                );
            }
        };
        if let Err(failure) = self.filter.set(&settings.log.filter) {
            tracing::error!("{failure}");
        }
        for key in self.source.fixed_credentials() {
            tracing::warn!(
                "a reload cannot renew {key}, because systemd copies a credential only when the service starts: \
                 restart the service, or replace LoadCredential= with a file that the service's group can read"
            );
        }
        let [http_expiry, mqtt_expiry] = Expiry::read_all(&settings);
        let renewed =
            renew(node, mqtt_expiry, || self.certificates.renew(&settings.mqtt)).unwrap_or_else(|failure| {
                let failure = settings.relative_paths.explain(failure);
                tracing::error!(
                    "cannot reload the MQTT certificate, so the previous one stays in use: {failure}"
                );
                false
            });
        match renew(node, http_expiry, || http::renew(self.http_certificate.as_ref(), settings.http.as_ref()))
        {
            Ok(true) => tracing::info!("SIGHUP: reloaded the HTTP certificate"),
            Ok(false) => {}
            Err(failure) => tracing::error!(
                "cannot reload the HTTP certificate, so the listener is unchanged: {}",
                settings.relative_paths.explain(failure)
            ),
        }
        let is_new = |(_, path, former): &&(_, PathBuf, Option<Fingerprint>)| fingerprint(path) != *former;
        needs_restart.extend(self.startup_files.iter().filter(is_new).map(|(key, ..)| *key));
        let and_certificate = if renewed { " and the MQTT certificate" } else { "" };
        tracing::info!("SIGHUP: reloaded the log filter{and_certificate}");
        if !needs_restart.is_empty() {
            tracing::warn!(
                "these changed settings take effect only after the agent restarts: {}",
                needs_restart.join(", ")
            );
        }
    }
}

/// Calls `load` unless the new certificate has expired, and exports its expiry if `load` has put it to use.
fn renew(
    node: &Operated,
    expiry: Option<Expiry>,
    load: impl FnOnce() -> Result<bool, Failure>,
) -> Result<bool, Failure> {
    expiry.iter().try_for_each(Expiry::check)?;
    let is_renewed = load()?;
    if let Some(expiry) = expiry.filter(|_| is_renewed) {
        expiry.export(node);
    }
    Ok(is_renewed)
}
