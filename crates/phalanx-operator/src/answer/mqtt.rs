//! Handlers that list and disconnect MQTT clients, and manage their passwords and topic rules.

use super::control_only;
use crate::mqtt::{MqttAsked, MqttPassword, MqttTold, ToldRule};
use crate::page::{Page, next_page};
use crate::{Failure, FailureKind, MqttClient, Operated};

impl Operated {
    pub(super) async fn answer_about_mqtt(&self, asked: MqttAsked) -> Result<MqttTold, Failure> {
        let topics = match self {
            Self::Control(control) => control.topics(),
            Self::Worker { worker, .. } => return Err(control_only(worker)),
        };
        match asked {
            MqttAsked::Clients { only: Some(id), after } => {
                let client = if after.is_none() { topics.mqtt_client(&id).await } else { None };
                Ok(MqttTold::Clients(client.map(MqttClient::from).into_iter().collect()))
            }
            MqttAsked::Clients { only: None, after } => {
                let clients = topics.mqtt_clients(after.as_deref()).await;
                let Page { items, .. } = next_page(&mut clients.into_iter().map(MqttClient::from).peekable());
                Ok(MqttTold::Clients(items))
            }
            MqttAsked::Kick(id) => Ok(MqttTold::Removed(topics.kick_mqtt_client(&id).await)),
            MqttAsked::Password(id) => Ok(MqttTold::Password(MqttPassword(topics.mqtt_password(&id)))),
            MqttAsked::UserPassword(user) => {
                Ok(MqttTold::Password(MqttPassword(topics.mqtt_user_password(&user))))
            }
            MqttAsked::Rules { after } => {
                let mut rules: Vec<ToldRule> = topics.rules().await.iter().filter_map(ToldRule::of).collect();
                rules.sort_unstable();
                let rest = rules.into_iter().filter(|rule| after.as_ref().is_none_or(|after| rule > after));
                let Page { items: rules, more } = next_page(&mut rest.peekable());
                Ok(MqttTold::Rules { rules, more })
            }
            MqttAsked::Allow(rule) => {
                topics
                    .allow(&rule.rule().map_err(|error| refused(&error))?)
                    .await
                    .map_err(|error| refused(&error))?;
                Ok(MqttTold::Done)
            }
            MqttAsked::Revoke(rule) => Ok(MqttTold::Removed(
                topics
                    .revoke(&rule.rule().map_err(|error| refused(&error))?)
                    .await
                    .map_err(|error| refused(&error))?,
            )),
        }
    }
}

fn refused(error: &(impl ToString + ?Sized)) -> Failure {
    Failure::new(FailureKind::Refused, error.to_string())
}
