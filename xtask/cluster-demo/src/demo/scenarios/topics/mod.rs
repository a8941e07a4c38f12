//! The topics scenario. Applications on the control nodes and simulated vehicles publish and subscribe while
//! faults are injected.

mod mqtt;
mod vehicle;

use std::time::Duration;

use crate::AnyError;
use crate::cluster::WAIT_TIMEOUT;
use crate::demo::{Demo, now};
use crate::protocol::{Order, TopicsNotice};

/// The number of MQTT clients.
const VEHICLES: usize = 6;

impl Demo {
    /// Waits until every control node has subscribed and opened its MQTT listener, then connects the
    /// vehicles.
    pub(crate) async fn begin_topics(&mut self) -> Result<(), AnyError> {
        if self.topics.is_none() {
            return Ok(());
        }
        let is_open = |demo: &Demo| {
            let listeners = demo.topics.as_ref().map(|topics| &topics.fleet.listeners);
            listeners.is_some_and(|listeners| {
                demo.cluster.controls.iter().all(|control| listeners.contains_key(control))
            })
        };
        if !self.run_until(WAIT_TIMEOUT, is_open).await? {
            return Err("not all control nodes opened an MQTT listener in time".into());
        }
        for number in 1..=VEHICLES {
            tokio::spawn(vehicle::drive(number, self.fleet.subscribe(), self.processes.sender()));
        }
        let all_connected =
            |demo: &Demo| demo.topics.as_ref().is_some_and(|topics| topics.connected(false) == VEHICLES);
        if !self.run_until(WAIT_TIMEOUT, all_connected).await? {
            return Err("not all MQTT clients connected and subscribed in time".into());
        }
        self.log_success("applications and MQTT clients are publishing and subscribing on all control nodes");
        Ok(())
    }

    /// Handles a topics notice from `control`, or from a vehicle connected to it.
    pub(crate) fn handle_topics(&mut self, control: &str, notice: TopicsNotice) {
        if let Some(topics) = &mut self.topics {
            topics.handle(now(), control, notice, self.cluster.controls.len());
        }
    }

    /// Logs unexpected disconnects, and sends changed instructions and listener addresses to the publishers
    /// and vehicles.
    pub(crate) async fn run_topics(&mut self) -> std::io::Result<()> {
        let Some(topics) = &mut self.topics else { return Ok(()) };
        topics.tick(now());
        let errors = std::mem::take(&mut topics.errors);
        errors.iter().for_each(|error| self.log_error(error));
        let Some(topics) = &self.topics else { return Ok(()) };
        if *self.fleet.borrow() == topics.fleet {
            return Ok(());
        }
        let before = self.fleet.send_replace(topics.fleet.clone());
        let plan = topics.fleet.plan;
        if before.plan != plan {
            for control in self.cluster.available_controls().cloned().collect::<Vec<_>>() {
                self.processes.send(&control, &Order::Topics(plan)).await?;
            }
        }
        Ok(())
    }

    /// Stops the publishers, and waits until every subscriber has received the last messages.
    pub(crate) async fn end_topics(&mut self, timeout: Duration) -> Result<(), AnyError> {
        let Some(topics) = &mut self.topics else { return Ok(()) };
        topics.fleet.plan.is_over = true;
        self.run_until(timeout, |demo| demo.topics.as_ref().is_none_or(|topics| topics.is_done())).await?;
        let Some(report) = self.topics.as_ref().map(|topics| topics.report()) else { return Ok(()) };
        self.log_success(&format!(
            "messages: {} published, {} acknowledged; deliveries: {} made, {} missing",
            report.published, report.acknowledged, report.delivered, report.missing
        ));
        let losses = self.topics.as_ref().map(|topics| topics.losses()).unwrap_or_default();
        losses.iter().for_each(|loss| self.log_error(loss));
        if !report.gone.is_empty() {
            self.log(&format!(
                "expected losses from lost control nodes: {} unacknowledged messages, {} missed deliveries",
                report.unacknowledged, report.undelivered_by_loss
            ));
        }
        Ok(())
    }
}
