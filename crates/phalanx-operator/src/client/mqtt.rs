//! Client requests for MQTT passwords and topic rules.

use phalanx_mqtt::Rule;

use crate::message::{LaterReply, LaterRequest};
use crate::mqtt::{MqttAsked, MqttTold, ToldRule};
use crate::{AskError, Client};

impl Client {
    /// Returns the password of the MQTT client with this ID. It is valid at every control node.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn mqtt_password(&mut self, id: &str) -> Result<String, AskError> {
        self.password(MqttAsked::Password(id.to_owned())).await
    }

    /// Returns the password of an MQTT user. It authenticates clients whose ID is empty, or starts with the
    /// user's name and a colon.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn mqtt_user_password(&mut self, user: &str) -> Result<String, AskError> {
        self.password(MqttAsked::UserPassword(user.to_owned())).await
    }

    async fn password(&mut self, asked: MqttAsked) -> Result<String, AskError> {
        match self.ask_about_mqtt(asked).await? {
            MqttTold::Password(password) => Ok(password.0),
            _ => Err(AskError::Unexpected),
        }
    }

    /// Returns the rules that grant MQTT clients access to topics other than their own.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn topic_rules(&mut self) -> Result<Vec<Rule>, AskError> {
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let MqttTold::Rules { rules, more } = self.ask_about_mqtt(MqttAsked::Rules { after }).await?
            else {
                return Err(AskError::Unexpected);
            };
            for rule in &rules {
                all.push(rule.rule().map_err(|_| AskError::Unexpected)?);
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
        let rule = ToldRule::of(rule).ok_or(AskError::Unexpected)?;
        match self.ask_about_mqtt(MqttAsked::Allow(rule)).await? {
            MqttTold::Done => Ok(()),
            _ => Err(AskError::Unexpected),
        }
    }

    /// Removes a topic access rule from all control nodes. Returns whether the rule existed.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn revoke_topics(&mut self, rule: &Rule) -> Result<bool, AskError> {
        let rule = ToldRule::of(rule).ok_or(AskError::Unexpected)?;
        match self.ask_about_mqtt(MqttAsked::Revoke(rule)).await? {
            MqttTold::Removed(was_there) => Ok(was_there),
            _ => Err(AskError::Unexpected),
        }
    }

    async fn ask_about_mqtt(&mut self, asked: MqttAsked) -> Result<MqttTold, AskError> {
        match self.ask_later(&LaterRequest::Mqtt(asked)).await? {
            LaterReply::Mqtt(told) => Ok(told),
            _ => Err(AskError::Unexpected),
        }
    }
}
