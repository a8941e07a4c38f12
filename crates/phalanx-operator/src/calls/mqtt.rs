//! Operations on the MQTT clients of any control node.

use phalanx::NodeId;

use super::Calls;
use crate::message::{ReplyV2, RequestV2};
use crate::mqtt::{MqttReply, MqttRequest};
use crate::{Failure, MqttClient};

impl Calls {
    /// Returns the MQTT clients of a control node, sorted by client ID.
    ///
    /// # Errors
    /// Returns a [`Failure`]. Its kind is [`NotUnderstood`](crate::FailureKind::NotUnderstood) if that node
    /// is older than 0.1.4.
    pub async fn mqtt_clients_of(&self, node: &NodeId) -> Result<Vec<MqttClient>, Failure> {
        let mut all: Vec<MqttClient> = Vec::new();
        loop {
            let after = all.last().map(|last| last.id.clone());
            let page = self.clients(node, MqttRequest::Clients { only: None, after }).await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }

    /// Returns the MQTT client with this ID, if the given control node has it.
    ///
    /// # Errors
    /// See [`mqtt_clients_of`](Self::mqtt_clients_of).
    pub async fn mqtt_client_of(&self, node: &NodeId, id: &str) -> Result<Option<MqttClient>, Failure> {
        let request = MqttRequest::Clients { only: Some(id.to_owned()), after: None };
        Ok(self.clients(node, request).await?.into_iter().next())
    }

    /// Disconnects an MQTT client from the given control node. If the client is already disconnected,
    /// discards its persistent session. Returns whether the client existed.
    ///
    /// # Errors
    /// See [`mqtt_clients_of`](Self::mqtt_clients_of).
    pub async fn kick_mqtt_client_of(&self, node: &NodeId, id: &str) -> Result<bool, Failure> {
        match self.request_mqtt(node, MqttRequest::Kick(id.to_owned())).await? {
            MqttReply::Removed(existed) => Ok(existed),
            _ => Err(super::unexpected()),
        }
    }

    async fn clients(&self, node: &NodeId, request: MqttRequest) -> Result<Vec<MqttClient>, Failure> {
        match self.request_mqtt(node, request).await? {
            MqttReply::Clients(clients) => Ok(clients),
            _ => Err(super::unexpected()),
        }
    }

    async fn request_mqtt(&self, node: &NodeId, request: MqttRequest) -> Result<MqttReply, Failure> {
        match self.request_node(node, &RequestV2::Mqtt(request), 0).await? {
            ReplyV2::Mqtt(reply) => Ok(reply),
            _ => Err(super::unexpected()),
        }
    }
}
