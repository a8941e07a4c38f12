//! The agent, which runs one node as a service.
//!
//! Configuration and setup errors are detected before the node starts, so that the cluster does not see a
//! member that immediately disappears. A signal or an operator's request shuts the node down gracefully. A
//! second signal exits immediately.

mod allocation;
mod attempt_counter;
mod audit;
mod dns;
mod embedded;
mod expiry;
mod files;
mod http;
mod jobs;
mod log;
mod memory;
mod metrics;
mod mqtt;
mod node;
mod notify;
mod ownership;
mod pem;
mod personal;
mod probe;
mod program;
mod provision;
mod reload;
mod removal;
mod scratch;
mod secrets;
mod signals;
mod systemd;
pub(crate) mod temporary;
mod traces;
#[cfg(all(feature = "process", target_os = "linux"))]
mod user;

use std::net::SocketAddr;
use std::time::Duration;

use phalanx::Address;
use phalanx_operator::{Operated, Server, Socket};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::config::{Settings, Source, misspelled_variables};
use crate::exit::{Exit, Failure};
use crate::host_file::{HostFile, own_name};
use crate::installation::own_nodes;
use dns::Dns;
pub(crate) use embedded::Embedded;
use expiry::Expiry;
use http::Http;
use node::Node;
pub(crate) use personal::{Personal, current_directory, docker_socket};
use probe::Probe;
pub(crate) use provision::check_slurm_options;
use reload::Reload;
use removal::Removal;
pub(crate) use scratch::Scratch;
use secrets::SecretFile;
use signals::Signals;
use traces::Traces;

/// Shutdown timeout for a node that gave up waiting for its cluster to form.
const GIVE_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a starting node may be unready before the reason is logged.
const START_TIME: Duration = Duration::from_secs(1);

/// The reason why the agent shuts down.
enum ShutdownReason {
    /// A signal arrived, or an operator asked the node to leave.
    Requested,
    /// The expected control nodes did not join in time. Holds the explanation.
    GaveUp(String),
    /// The node stopped on its own.
    NodeStopped,
    /// One of the agent's tasks panicked. The agent shuts down, because the node would otherwise keep running
    /// without that task.
    Panicked,
}

/// Checks whether an agent could start on this machine with these settings, without side effects.
///
/// # Errors
/// Returns the error with which the agent would refuse to start, to reload a certificate, or to deliver a notice.
pub(crate) fn check(settings: &Settings) -> Result<(), Failure> {
    log::filter(&settings.log.filter)?;
    mqtt::check_files(&settings.mqtt)?;
    http::certificate(settings.http.as_ref())?;
    Expiry::read_all(settings).iter().flatten().try_for_each(Expiry::check)?;
    Traces::check()?;
    notify::check(settings.notify.as_deref())?;
    jobs::check(settings)
}

/// Runs a node until it is asked to leave, stops on its own, or fails.
pub(crate) async fn run(settings: Settings, source: Source) -> Result<(), Failure> {
    let filter = log::start(&settings.log)?;
    let removal = Removal::check(&settings)?;
    memory::protect();
    files::raise_limit();
    let (secrets, credential, warning) = SecretFile::open(&settings)?;
    warn(&settings, warning, credential.has_secret());
    let mut signals = Signals::listen()?;
    let (socket, _host_file) = claim(&settings).await?;
    let probe = Probe::bind_at(settings.probe).await?;
    let http = Http::bind_at(settings.http.clone()).await?;
    let dns = Dns::bind_at(&settings.services).await?;
    let mqtt = mqtt::Listeners::check(&settings.mqtt)?;
    let certificates = (mqtt.certificates(), http.as_ref().and_then(Http::certificate));
    let reload = Reload::listen(&settings, source, filter, certificates, secrets.reload_trigger())?;
    let (audit, traces) = (audit::open(&settings)?, Traces::open(&settings)?);
    let node = Node::start(&settings, credential, &traces, None).await?;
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
    let mut probe_task = probe.map(|probe| tokio::spawn(probe.serve(operated.clone())));
    let mut http_task = http.map(|http| tokio::spawn(http.serve(server.door())));
    let mut dns_task = dns.and_then(|dns| dns.spawn(&operated));
    let mut systemd_task = tokio::spawn(systemd::report_status(operated.clone()));
    let mut provisioning = match &operated {
        Operated::Control(control) if !settings.provision.is_empty() => {
            Some(tokio::spawn(provision::run(control.clone(), settings.provision, settings.cluster)))
        }
        _ => None,
    };

    let reason = tokio::select! {
        biased;
        () = signals.next() => ShutdownReason::Requested,
        () = reload.follow(&operated) => ShutdownReason::Requested,
        never = secrets.follow(&node) => match never {},
        never = Box::pin(ownership::maintain(&operated, settings.enforce_ownership)) => match never {},
        never = Box::pin(notify::run(&operated, settings.notify.as_deref())) => match never {},
        () = server.leave_asked() => ShutdownReason::Requested,
        () = node.stopped() => ShutdownReason::NodeStopped,
        message = gave_up(&operated) => ShutdownReason::GaveUp(message),
        () = server.has_panicked() => ShutdownReason::Panicked,
        () = wait_for_panic(Some(&mut systemd_task)) => ShutdownReason::Panicked,
        () = wait_for_panic(probe_task.as_mut()) => ShutdownReason::Panicked,
        () = wait_for_panic(http_task.as_mut()) => ShutdownReason::Panicked,
        () = wait_for_panic(dns_task.as_mut()) => ShutdownReason::Panicked,
        () = wait_for_panic(provisioning.as_mut()) => ShutdownReason::Panicked,
    };
    systemd_task.abort();
    provisioning.iter().for_each(JoinHandle::abort);

    let has_stopped = matches!(reason, ShutdownReason::NodeStopped);
    let mut result = shut_down(&node, reason, &mut signals).await;
    if let Some(removal) = removal
        && has_stopped
        && node.was_removed().await
    {
        result = Err(removal.record());
    }

    probe_task.iter().chain(&http_task).chain(&dns_task).for_each(JoinHandle::abort);
    server.close().await;
    traces.close().await;
    result
}

/// Binds the node's socket. For a user's node from `phalanx init`, whose directory other machines may share, also records
/// that this machine runs it.
async fn claim(settings: &Settings) -> Result<(Socket, Option<HostFile>), Failure> {
    let is_personal = own_nodes().any(|(_, node)| !node.is_system && node.socket == settings.socket);
    if is_personal {
        HostFile::check(&settings.socket)?;
    }

    let socket = Socket::bind(&settings.socket).await.map_err(Failure::failed)?;
    let host_file = is_personal.then(|| HostFile::create(&settings.socket, &own_addresses(settings)));
    Ok((socket, host_file.transpose()?))
}

/// Returns the addresses at which other login nodes may reach a control node.
fn own_addresses(settings: &Settings) -> Vec<Address> {
    let listen = settings.listen_address();
    let mut addresses = settings.advertise.clone();
    if listen.ip().is_unspecified() {
        addresses.extend(format!("{}:{}", own_name(), listen.port()).parse::<Address>());
        let all = provision::interfaces().into_iter().filter(|ip| ip.is_ipv4() || listen.is_ipv6());
        addresses.extend(all.map(|ip| Address::from(SocketAddr::new(ip, listen.port()))));
    } else {
        addresses.push(listen.into());
    }
    addresses
}

/// Logs warnings about likely configuration mistakes that do not prevent the node from running.
fn warn(settings: &Settings, credential_warning: Option<String>, has_secret: bool) {
    let variables = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let drivers = settings.drivers.warnings(has_secret);
    let warnings = settings.warnings.iter().cloned();
    for warning in warnings.chain(credential_warning).chain(drivers).chain(misspelled_variables(variables)) {
        tracing::warn!("{warning}");
    }
}

/// Completes if the given task panics. Stays pending otherwise.
async fn wait_for_panic(task: Option<&mut JoinHandle<()>>) {
    if let Some(task) = task
        && task.await.is_err_and(|error| error.is_panic())
    {
        return;
    }
    std::future::pending().await
}

/// Completes with the explanation when the node gives up waiting for the expected control nodes.
async fn gave_up(node: &Operated) -> String {
    let mut watch = node.watch_readiness();
    let mut is_first = true;
    while let Some(mut readiness) = watch.next().await {
        // A node that is ready a moment after its start has no problem to log.
        if std::mem::take(&mut is_first)
            && !readiness.ready
            && !readiness.gave_up
            && let Ok(Some(next)) = timeout(START_TIME, watch.next()).await
        {
            readiness = next;
        }
        if readiness.gave_up {
            return readiness.explanation;
        }
        tracing::info!("{}", readiness.explanation);
    }
    // The node has stopped, which the caller detects separately.
    std::future::pending().await
}

async fn shut_down(node: &Node, cause: ShutdownReason, signals: &mut Signals) -> Result<(), Failure> {
    match cause {
        ShutdownReason::Requested => {
            systemd::stopping("leaving the cluster");
            tracing::info!("leaving the cluster; send a second signal to exit immediately");
            tokio::select! {
                biased;
                () = signals.next() => Err(Failure::failed("exited without leaving gracefully: the cluster will treat this as a crash")),
                () = node.shutdown() => Ok(()),
                never = systemd::extend_stop_timeout() => match never {},
            }
        }
        ShutdownReason::GaveUp(message) => {
            systemd::stopping(&message);
            // The node is not serving yet, so cutting the shutdown short affects no caller.
            let _ = timeout(GIVE_UP_TIMEOUT, node.shutdown()).await;
            Err(Failure::new(Exit::Unreachable, message))
        }
        ShutdownReason::Panicked => {
            let message = "the agent is exiting because one of its tasks panicked; restart it, and report this as \
                 a bug in phalanx";
            systemd::stopping(message);
            tracing::error!("{message}");
            tokio::select! {
                biased;
                () = signals.next() => {}
                () = node.shutdown() => {}
                never = systemd::extend_stop_timeout() => match never {},
            }
            Err(Failure::failed(message))
        }
        ShutdownReason::NodeStopped => {
            let reason = node.reason().await;
            systemd::stopping(&reason);
            Err(Failure::failed(reason))
        }
    }
}
