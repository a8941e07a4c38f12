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

use super::connection::Entrance;
use super::places::Places;
use super::proof::Proof;
use super::{Mqtt, MqttError, rules};
use crate::topics::seldom::Seldom;
use crate::topics::{Inbox, Parts};

/// The delay after `accept` fails, for example because the process has too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Starts a listener that accepts clients until the node stops. Returns its local address.
pub(super) async fn listen(parts: &Parts, inbox: Inbox, settings: &Mqtt) -> Result<SocketAddr, MqttError> {
    let tls = settings.prepare(&parts.environment.tls)?;
    let tcp = parts.environment.network.tcp().ok_or(MqttError::NoTcp)?;
    let proof = match (settings.is_open, settings.wants_certificates()) {
        (true, _) => Proof::None,
        (false, true) => Proof::Certificate,
        (false, false) => Proof::Password(parts.seal.clone()),
    };
    let has_rules = !settings.is_open;
    let places = Places::of_process();
    let entrance =
        Arc::new(Entrance { tls: tls.map(TlsAcceptor::from), web: settings.web(), proof, places, inbox });
    let (tell, told) = oneshot::channel();
    let (spawn, listen) = (parts.spawn.clone(), settings.listen);
    // Bind on the topics thread, so that new connections wake that thread.
    parts.spawn.spawn_topics(Box::pin(async move {
        let listener = match tcp.listen(listen) {
            Ok(listener) => listener,
            Err(error) => return drop(tell.send(Err(error))),
        };
        // Fall back to the requested address if the network does not report one.
        let address = listener.local_addr().unwrap_or(listen);
        if tell.send(Ok(address)).is_ok() {
            if has_rules {
                // Load the rules first, or early clients would be wrongly denied. They wait in the listen
                // backlog until then.
                rules::follow(&entrance.inbox).await;
            }
            accept(&*listener, &entrance, &*spawn).await;
        }
    }));
    let listening: io::Result<SocketAddr> = told.await.map_err(|_| MqttError::Stopped)?;
    listening.map_err(|error| MqttError::Listen { listen, error })
}

async fn accept(listener: &dyn TcpListener, entrance: &Arc<Entrance>, spawn: &dyn Spawn) {
    let mut failed = Seldom::default();
    loop {
        match poll_fn(|cx| listener.poll_accept(cx)).await {
            Ok((stream, address)) => {
                let (connection, place) =
                    (entrance.inbox.next_connection(), entrance.places.introduce().await);
                let serving = entrance.clone().serve(connection, stream, address, place);
                spawn.spawn_topics(Box::pin(serving));
            }
            Err(error) => {
                if let Some(count) = failed.again() {
                    tracing::warn!(%error, count, "cannot accept an MQTT connection");
                }
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
