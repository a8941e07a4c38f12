//! Client requests for MQTT passwords and topic rules.

use phalanx_mqtt::Rule;

use crate::message::{ReplyV2, RequestV2};
use crate::mqtt::{MqttReply, MqttRequest, WireRule};
use crate::{AskError, Client};

impl Client {
    /// Returns the password of the MQTT client with this ID. It is valid at every control node.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn mqtt_password(&mut self, id: &str) -> Result<String, AskError> {
        self.password(MqttRequest::Password(id.to_owned())).await
    }

    /// Returns the password of an MQTT user. It authenticates all clients of the user.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn mqtt_user_password(&mut self, user: &str) -> Result<String, AskError> {
        self.password(MqttRequest::UserPassword(user.to_owned())).await
    }

    async fn password(&mut self, request: MqttRequest) -> Result<String, AskError> {
        unpack!(self.request_mqtt(request).await?, MqttReply::Password(password) => password.0)
    }

    /// Returns the rules that grant MQTT clients access to topics other than their own.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn topic_rules(&mut self) -> Result<Vec<Rule>, AskError> {
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let MqttReply::Rules { rules, more } = self.request_mqtt(MqttRequest::Rules { after }).await?
            else {
                return Err(AskError::Unexpected);
            };
            for rule in &rules {
                all.push(rule.to_rule().map_err(|_| AskError::Unexpected)?);
            }
            after = rules.into_iter().next_back();
            if !more || after.is_none() {
                return Ok(all);
            }
        }
    }

    /// Adds a topic access rule, which applies at all control nodes.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn allow_topics(&mut self, rule: &Rule) -> Result<(), AskError> {
        let rule = WireRule::from_rule(rule).ok_or(AskError::Unexpected)?;
        unpack!(self.request_mqtt(MqttRequest::Allow(rule)).await?, MqttReply::Done => ())
    }

    /// Removes a topic access rule from all control nodes. Returns whether the rule existed.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn revoke_topics(&mut self, rule: &Rule) -> Result<bool, AskError> {
        let rule = WireRule::from_rule(rule).ok_or(AskError::Unexpected)?;
        unpack!(self.request_mqtt(MqttRequest::Revoke(rule)).await?, MqttReply::Removed(existed) => existed)
    }

    async fn request_mqtt(&mut self, request: MqttRequest) -> Result<MqttReply, AskError> {
        unpack!(self.request_v2(&RequestV2::Mqtt(request)).await?, ReplyV2::Mqtt(reply) => reply)
    }
}
