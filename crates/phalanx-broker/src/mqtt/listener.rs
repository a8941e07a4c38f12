//! Accepts MQTT connections.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::Spawn;
use phalanx_transport::TcpListener;
use tokio::sync::oneshot;
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;

use super::auth::AuthMethod;
use super::connection::Acceptor;
use super::slots::ConnectionSlots;
use super::{Mqtt, MqttError, rules};
use crate::log_throttle::LogThrottle;
use crate::{Inbox, ServiceContext};

/// The delay after `accept` fails, for example because the process has too many open files.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Starts a listener that accepts clients until the node stops. Returns its local address.
pub(super) async fn listen(
    context: &ServiceContext,
    inbox: Inbox,
    settings: &Mqtt,
) -> Result<SocketAddr, MqttError> {
    let tls = settings.prepare(&context.environment.tls)?;
    let tcp = context.environment.network.tcp().ok_or(MqttError::NoTcp)?;
    let auth = match (settings.is_open, settings.wants_certificates()) {
        (true, _) => AuthMethod::None,
        (false, true) if settings.has_certificate_users => AuthMethod::CertificateUser,
        (false, true) => AuthMethod::Certificate,
        (false, false) => AuthMethod::Password(context.seal.clone()),
    };
    let has_rules = !settings.is_open;
    let slots = ConnectionSlots::global();
    let (tls, proxies) = (tls.map(TlsAcceptor::from), settings.proxies.clone());
    let acceptor = Arc::new(Acceptor { proxies, tls, web: settings.web(), auth, slots, inbox });
    let (sender, receiver) = oneshot::channel();
    let (spawn, listen) = (context.spawn.clone(), settings.listen);
    // Bind on the topics thread, so that new connections wake that thread.
    context.spawn.spawn_topics(Box::pin(async move {
        let listener = match tcp.listen(listen) {
            Ok(listener) => listener,
            Err(error) => return drop(sender.send(Err(error))),
        };
        // Fall back to the requested address if the network does not report one.
        let address = listener.local_addr().unwrap_or(listen);
        if sender.send(Ok(address)).is_ok() {
            // Stored sessions expire, and their wills are published, even if no client connects.
            acceptor.inbox.start();
            if has_rules {
                // Load the access rules before accepting, or early clients would be wrongly denied. Until the
                // rules are loaded, clients wait in the listen backlog.
                rules::follow(&acceptor.inbox).await;
            }
            accept(&*listener, &acceptor, &*spawn).await;
        }
    }));
    let listening: io::Result<SocketAddr> = receiver.await.map_err(|_| MqttError::Stopped)?;
    listening.map_err(|error| MqttError::Listen { listen, error })
}

async fn accept(listener: &dyn TcpListener, acceptor: &Arc<Acceptor>, spawn: &dyn Spawn) {
    let mut failed = LogThrottle::default();
    loop {
        match poll_fn(|cx| listener.poll_accept(cx)).await {
            Ok((stream, address)) => {
                let (connection, slot) =
                    (acceptor.inbox.next_connection(), acceptor.slots.begin_handshake().await);
                let serving = acceptor.clone().serve(connection, stream, address, slot);
                spawn.spawn_topics(Box::pin(serving));
            }
            Err(error) => {
                if let Some(count) = failed.record() {
                    tracing::warn!(%error, count, "cannot accept an MQTT connection");
                }
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}
