//! Plugs topics and the MQTT server into a control node.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use phalanx_jobs::wire::Opening;
use phalanx_mqtt::ClientSettings;
use phalanx_node::internal::{ControlContext, Definition, Families, Service, StopPhase};
use tokio::sync::watch;

use crate::inbox::Inbox;
use crate::peer_client::{ClientClass, ShareClass, TopicClass};
use crate::peer_handler::PeerHandler;
use crate::service::ServiceContext;
use crate::{Topics, metrics, mqtt};

/// Adds the [`Topics`] service to a control node. Its task and its thread start on first use.
pub fn start(cx: &mut ControlContext, mqtt_limits: ClientSettings) {
    let mqtt_accounts = Arc::new(mqtt::Accounts::new());
    let (on_rule_change, rule_changes) = watch::channel(());
    let topics = Topics(Inbox::new(ServiceContext {
        boot: cx.node.boot.clone(),
        seal: cx.node.seal.clone(),
        environment: cx.node.environment.clone(),
        control: cx.control.service.clone(),
        records: cx.control.records.clone(),
        state: cx.control.state.clone(),
        rule_changes,
        mqtt_accounts: mqtt_accounts.clone(),
        mqtt_limits,
        has_listener: watch::Sender::new(false),
        has_lost_quorum: watch::Sender::new(false),
        started_at: tokio::time::Instant::now(),
        view: cx.control.membership.view(),
        without_services: cx.control.releases.without_services(),
        formation: cx.control.formation.clone(),
        spawn: cx.node.spawn.clone(),
        store_writer: cx.node.store_writer.clone(),
        events: cx.events.clone(),
    }));
    cx.observed_table(mqtt::ACCOUNTS, mqtt_accounts);
    cx.observed_table(mqtt::REVOCATIONS, Arc::new(mqtt::RuleObserver(on_rule_change.clone())));
    cx.observed_table(mqtt::RULES, Arc::new(mqtt::RuleObserver(on_rule_change)));
    cx.class::<TopicClass>(PeerHandler(topics.0.clone()));
    cx.class::<ClientClass>(PeerHandler(topics.0.clone()));
    cx.class::<ShareClass>(PeerHandler(topics.0.clone()));
    cx.add(topics.clone());
    cx.worker_stream(Opening::Topics, move |link, stream| {
        let (topics, worker, address) = (topics.clone(), link.peer().boot.node.clone(), link.remote());
        Box::pin(async move { topics.serve_worker(&worker, address, stream).await })
    });
}

#[doc(hidden)]
impl Service for Topics {
    fn metrics(&self) -> &'static [Definition] {
        metrics::DEFINITIONS
    }

    fn collect<'a>(&'a self, families: &'a mut Families) -> BoxFuture<'a, ()> {
        Box::pin(async { metrics::collect(families, &self.status_with(0).await) })
    }

    fn stop(&self, phase: StopPhase) -> BoxFuture<'_, ()> {
        match phase {
            StopPhase::Begin => Box::pin(async {}),
            StopPhase::HandOver => Box::pin(self.disconnect_clients()),
            StopPhase::Flush => Box::pin(self.store()),
            StopPhase::Close => Box::pin(self.end()),
        }
    }
}
