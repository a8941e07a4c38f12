//! The agent: one node, run as a service.
//!
//! Everything that can fail for the user's sake fails before the node begins, so that a cluster does not see a member that
//! goes at once. The end is in order: a signal, or an operator, lets the node leave; a second signal ends it there and then.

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

/// How long a node that does not serve yet may take to leave.
const GIVE_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Why an agent ends.
enum Ending {
    /// A signal has come, or an operator has asked for it.
    Asked,
    /// The control nodes that were expected did not come.
    GaveUp(String),
    /// The node has ended by itself.
    Ended,
    /// A part of the agent has panicked, and the node would go on without it.
    Broken,
}

/// Looks whether an agent would start here with these settings, and changes nothing.
///
/// # Errors
/// What the agent would refuse.
pub(crate) fn check(settings: &Settings) -> Result<(), Failure> {
    log::filter(&settings.log.filter)?;
    mqtt::check_files(&settings.mqtt)?;
    jobs::check(settings)
}

/// Runs a node until it is told to leave.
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
        cluster = settings.cluster, "the node runs"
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

/// Tells what is likely to be a mistake, and is none that keeps a node from its work.
fn warn(settings: &Settings, of_credential: Option<String>, has_secret: bool) {
    let variables = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let drivers = settings.drivers.warnings(has_secret);
    let overruled = settings.overruled.iter().cloned();
    for warning in overruled.chain(of_credential).chain(drivers).chain(likely_mistakes(variables)) {
        tracing::warn!("{warning}");
    }
}

/// Returns when a part of the agent has panicked.
async fn panics(part: Option<&mut JoinHandle<()>>) {
    if let Some(part) = part
        && part.await.is_err_and(|error| error.is_panic())
    {
        return;
    }
    std::future::pending().await
}

/// Returns when the node has given up waiting for others, with the reason.
async fn gave_up(node: &Operated) -> String {
    let mut watch = node.watch_readiness();
    while let Some(readiness) = watch.next().await {
        if readiness.gave_up {
            return readiness.explanation;
        }
        tracing::info!("{}", readiness.explanation);
    }
    // The node has stopped, which is another ending.
    std::future::pending().await
}

async fn end(node: &Node, ending: Ending, signals: &mut Signals) -> Result<(), Failure> {
    match ending {
        Ending::Asked => {
            systemd::stopping("leaving the cluster");
            tracing::info!("the node leaves its cluster; a second signal ends it at once");
            tokio::select! {
                biased;
                () = signals.next() => Err(Failure::failed("ended at once: the cluster sees a crash")),
                () = node.shutdown() => Ok(()),
                never = systemd::extend_stop_timeout() => match never {},
            }
        }
        Ending::GaveUp(words) => {
            systemd::stopping(&words);
            // It does not serve yet, so that no caller waits for what is cut off here.
            let _ = timeout(GIVE_UP_TIMEOUT, node.shutdown()).await;
            Err(Failure::new(Exit::Unreachable, words))
        }
        Ending::Broken => {
            let words = "a part of this agent has panicked, and the agent ends: start it again, and report this fault of phalanx";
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
