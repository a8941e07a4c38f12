//! The agent, which runs one node as a service.
//!
//! Configuration and setup errors are detected before the node starts, so that the cluster does not see a
//! member that immediately disappears. A signal or an operator's request shuts the node down gracefully. A
//! second signal exits immediately.

mod audit;
mod files;
mod http;
mod jobs;
mod log;
mod memory;
mod metrics;
mod mqtt;
mod node;
mod probe;
mod provision;
mod reload;
mod secrets;
mod signals;
mod systemd;
mod traces;
#[cfg(feature = "process")]
mod user;

use std::time::Duration;

use phalanx_operator::{Operated, Server, Socket};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::config::{Settings, Source, likely_mistakes};
use crate::exit::{Exit, Failure};
use http::Http;
use node::Node;
use probe::Probe;
use reload::Reload;
use secrets::SecretFile;
use signals::Signals;
use traces::Traces;

/// Shutdown timeout for a node that gave up waiting for its cluster to form.
const GIVE_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why the agent shuts down.
enum Ending {
    /// A signal arrived, or an operator asked the node to leave.
    Asked,
    /// The expected control nodes did not join in time. Holds the explanation.
    GaveUp(String),
    /// The node stopped on its own.
    Ended,
    /// One of the agent's tasks panicked, and the node would keep running without it.
    Broken,
}

/// Checks whether an agent could start on this machine with these settings, without side effects.
///
/// # Errors
/// Returns the error with which the agent would refuse to start.
pub(crate) fn check(settings: &Settings) -> Result<(), Failure> {
    log::filter(&settings.log.filter)?;
    mqtt::check_files(&settings.mqtt)?;
    jobs::check(settings)
}

/// Runs a node until it is asked to leave, stops on its own, or fails.
pub(crate) async fn run(settings: Settings, source: Source) -> Result<(), Failure> {
    let filter = log::start(&settings.log)?;
    memory::guard();
    files::allow_many();
    let (secrets, proof, warning) = SecretFile::open(&settings)?;
    warn(&settings, warning, proof.has_secret());
    let mut signals = Signals::listen()?;
    let socket = Socket::bind(&settings.socket).await.map_err(Failure::failed)?;
    let probe = Probe::bind_at(settings.probe).await?;
    let http = Http::bind_at(settings.http.clone()).await?;
    let mqtt = mqtt::Listeners::check(&settings.mqtt)?;
    let reload = Reload::listen(&settings, source, filter, mqtt.certificates(), secrets.again())?;
    let (audit, traces) = (audit::open(&settings)?, Traces::open(&settings)?);
    let node = Node::start(&settings, proof, &traces).await?;
    if let Err(failure) = node.open(mqtt).await {
        node.shutdown().await;
        return Err(failure);
    }
    let operated = node.operated(&settings.cluster);
    tracing::info!(
        node = %node.boot(), listen = %node.local_addr(), socket = %settings.socket.display(), role = %settings.role,
        cluster = settings.cluster, "node started"
    );
    let server = Server::start_audited(operated.clone(), Some(socket), audit);
    let mut serving = probe.map(|probe| tokio::spawn(probe.serve(operated.clone())));
    let mut answering = http.map(|http| tokio::spawn(http.serve(server.door())));
    let mut telling = tokio::spawn(systemd::tell(operated.clone()));
    let mut provisioning = match (&operated, settings.provision) {
        (Operated::Control(control), Some(provision)) => {
            Some(tokio::spawn(provision::run(control.clone(), provision, settings.cluster)))
        }
        _ => None,
    };

    let ending = tokio::select! {
        biased;
        () = signals.next() => Ending::Asked,
        () = reload.follow() => Ending::Asked,
        never = secrets.follow(&node) => match never {},
        () = server.leave_asked() => Ending::Asked,
        () = node.stopped() => Ending::Ended,
        words = gave_up(&operated) => Ending::GaveUp(words),
        () = server.has_panicked() => Ending::Broken,
        () = panics(Some(&mut telling)) => Ending::Broken,
        () = panics(serving.as_mut()) => Ending::Broken,
        () = panics(answering.as_mut()) => Ending::Broken,
        () = panics(provisioning.as_mut()) => Ending::Broken,
    };
    telling.abort();
    if let Some(provisioning) = provisioning {
        provisioning.abort();
    }
    let result = end(&node, ending, &mut signals).await;
    for serving in serving.into_iter().chain(answering) {
        serving.abort();
    }
    server.close().await;
    traces.close().await;
    result
}

/// Logs warnings about likely configuration mistakes that do not prevent the node from running.
fn warn(settings: &Settings, of_credential: Option<String>, has_secret: bool) {
    let variables = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let drivers = settings.drivers.warnings(has_secret);
    let overruled = settings.overruled.iter().cloned();
    for warning in overruled.chain(of_credential).chain(drivers).chain(likely_mistakes(variables)) {
        tracing::warn!("{warning}");
    }
}

/// Completes if the given task panics. Stays pending otherwise.
async fn panics(part: Option<&mut JoinHandle<()>>) {
    if let Some(part) = part
        && part.await.is_err_and(|error| error.is_panic())
    {
        return;
    }
    std::future::pending().await
}

/// Completes with the explanation when the node gives up waiting for the expected control nodes.
async fn gave_up(node: &Operated) -> String {
    let mut watch = node.watch_readiness();
    while let Some(readiness) = watch.next().await {
        if readiness.gave_up {
            return readiness.explanation;
        }
        tracing::info!("{}", readiness.explanation);
    }
    // The node has stopped, which the caller detects separately.
    std::future::pending().await
}

async fn end(node: &Node, ending: Ending, signals: &mut Signals) -> Result<(), Failure> {
    match ending {
        Ending::Asked => {
            systemd::stopping("leaving the cluster");
            tracing::info!("leaving the cluster; send a second signal to exit immediately");
            tokio::select! {
                biased;
                () = signals.next() => Err(Failure::failed("exited without leaving gracefully: the cluster will treat this as a crash")),
                () = node.shutdown() => Ok(()),
                never = systemd::extend_stop_timeout() => match never {},
            }
        }
        Ending::GaveUp(words) => {
            systemd::stopping(&words);
            // The node is not serving yet, so cutting the shutdown short affects no caller.
            let _ = timeout(GIVE_UP_TIMEOUT, node.shutdown()).await;
            Err(Failure::new(Exit::Unreachable, words))
        }
        Ending::Broken => {
            let words = "the agent is exiting because one of its tasks panicked; restart it, and report this as \
                 a bug in phalanx";
            systemd::stopping(words);
            tracing::error!("{words}");
            tokio::select! {
                biased;
                () = signals.next() => {}
                () = node.shutdown() => {}
                never = systemd::extend_stop_timeout() => match never {},
            }
            Err(Failure::failed(words))
        }
        Ending::Ended => {
            let reason = node.reason().await;
            systemd::stopping(&reason);
            Err(Failure::failed(reason))
        }
    }
}
