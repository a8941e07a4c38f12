//! Handlers that list and disconnect MQTT clients, and manage their passwords and topic rules.

use super::control_only;
use crate::mqtt::{MqttPassword, MqttReply, MqttRequest, WireRule};
use crate::page::{Page, next_page};
use crate::{Failure, FailureKind, MqttClient, Operated};

impl Operated {
    pub(super) async fn handle_mqtt(&self, request: MqttRequest) -> Result<MqttReply, Failure> {
        let topics = match self {
            Self::Control(control) => control.topics(),
            Self::Worker { worker, .. } => return Err(control_only(worker)),
        };
        let topics = &topics;
        let sessions = |only: Option<String>, after: Option<String>| async move {
            let clients = match only {
                Some(id) if after.is_none() => topics.mqtt_client(&id).await.into_iter().collect(),
                Some(_) => Vec::new(),
                None => topics.mqtt_clients(after.as_deref()).await,
            };
            let rows = clients.into_iter().map(|client| {
                let is_durable = client.is_durable;
                (MqttClient::from(client), is_durable)
            });
            next_page(&mut rows.peekable()).items
        };
        match request {
            MqttRequest::Clients { only, after } => {
                let page = sessions(only, after).await;
                Ok(MqttReply::Clients(page.into_iter().map(|(client, _)| client).collect()))
            }
            MqttRequest::Sessions { only, after } => Ok(MqttReply::Sessions(sessions(only, after).await)),
            MqttRequest::Kick(id) => Ok(MqttReply::Removed(topics.kick_mqtt_client(&id).await)),
            MqttRequest::Password(id) => Ok(MqttReply::Password(MqttPassword(topics.mqtt_password(&id)))),
            MqttRequest::UserPassword(user) => {
                Ok(MqttReply::Password(MqttPassword(topics.mqtt_user_password(&user))))
            }
            MqttRequest::Rules { after } => {
                let mut rules: Vec<WireRule> =
                    topics.rules().await.iter().filter_map(WireRule::from_rule).collect();
                rules.sort_unstable();
                let rest = rules.into_iter().filter(|rule| after.as_ref().is_none_or(|after| rule > after));
                let Page { items: rules, more } = next_page(&mut rest.peekable());
                Ok(MqttReply::Rules { rules, more })
            }
            MqttRequest::Allow(rule) => {
                topics
                    .allow(&rule.to_rule().map_err(|error| refused(&error))?)
                    .await
                    .map_err(|error| refused(&error))?;
                Ok(MqttReply::Done)
            }
            MqttRequest::Revoke(rule) => Ok(MqttReply::Removed(
                topics
                    .revoke(&rule.to_rule().map_err(|error| refused(&error))?)
                    .await
                    .map_err(|error| refused(&error))?,
            )),
        }
    }
}

fn refused(error: &(impl ToString + ?Sized)) -> Failure {
    Failure::new(FailureKind::Refused, error.to_string())
}
