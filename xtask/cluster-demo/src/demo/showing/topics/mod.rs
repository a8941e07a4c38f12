//! The topics scenario. Applications on the control nodes and simulated vehicles publish and subscribe while
//! faults are injected.

mod mqtt;
mod vehicle;

use std::time::Duration;

use crate::AnyError;
use crate::cluster::PATIENCE;
use crate::demo::{Demo, now};
use crate::protocol::{Order, TopicsSaid};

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
            let doors = demo.topics.as_ref().map(|topics| &topics.fleet.doors);
            doors.is_some_and(|doors| demo.board.controls.iter().all(|control| doors.contains_key(control)))
        };
        if !self.pump_until(PATIENCE, is_open).await? {
            return Err("not all control nodes opened an MQTT listener in time".into());
        }
        for number in 1..=VEHICLES {
            tokio::spawn(vehicle::drive(number, self.fleet.subscribe(), self.processes.parent()));
        }
        let are_in =
            |demo: &Demo| demo.topics.as_ref().is_some_and(|topics| topics.living(false) == VEHICLES);
        if !self.pump_until(PATIENCE, are_in).await? {
            return Err("not all MQTT clients connected and subscribed in time".into());
        }
        self.check("applications and MQTT clients are publishing and subscribing on all control nodes");
        Ok(())
    }

    /// Handles a topics notice from `control`, or from a vehicle connected to it.
    pub(crate) fn handle_topics(&mut self, control: &str, said: TopicsSaid) {
        if let Some(topics) = &mut self.topics {
            topics.handle(now(), control, said, self.board.controls.len());
        }
    }

    /// Logs unexpected disconnects, and sends changed instructions and listener addresses to the publishers
    /// and vehicles.
    pub(crate) async fn run_topics(&mut self) -> std::io::Result<()> {
        let Some(topics) = &mut self.topics else { return Ok(()) };
        topics.tick(now());
        let complaints = std::mem::take(&mut topics.complaints);
        complaints.iter().for_each(|complaint| self.complain(complaint));
        let Some(topics) = &self.topics else { return Ok(()) };
        if *self.fleet.borrow() == topics.fleet {
            return Ok(());
        }
        let before = self.fleet.send_replace(topics.fleet.clone());
        let course = topics.fleet.course;
        if before.course != course {
            for control in self.board.fit_controls().cloned().collect::<Vec<_>>() {
                self.processes.order(&control, &Order::Topics(course)).await?;
            }
        }
        Ok(())
    }

    /// Stops the publishers, and waits until every subscriber has received the last messages.
    pub(crate) async fn end_topics(&mut self, patience: Duration) -> Result<(), AnyError> {
        let Some(topics) = &mut self.topics else { return Ok(()) };
        topics.fleet.course.is_over = true;
        self.pump_until(patience, |demo| demo.topics.as_ref().is_none_or(|topics| topics.is_done())).await?;
        let Some(found) = self.topics.as_ref().map(|topics| topics.found()) else { return Ok(()) };
        self.check(&format!(
            "messages: {} published, {} acknowledged; deliveries: {} made, {} missing",
            found.published, found.acknowledged, found.delivered, found.missing
        ));
        if !found.gone.is_empty() {
            self.say(&format!(
                "expected losses from lost control nodes: {} unacknowledged messages, {} missed deliveries",
                found.unacknowledged, found.undelivered_by_loss
            ));
        }
        Ok(())
    }
}
