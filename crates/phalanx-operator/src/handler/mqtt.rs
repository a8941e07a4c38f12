//! Handlers that list and disconnect MQTT clients, and manage their passwords and topic rules.

use phalanx_base::sorted::SharedSort;
use phalanx_mqtt::Rule;

use crate::MqttClient;
use crate::error::ApiError;
use crate::mqtt::{MqttPassword, MqttReply, MqttRequest, WireRule};
use crate::page::{Page, next_page};
use crate::permissions::{ADMIN, READ};
use crate::quorum::RecordAccess;
use crate::service::Service;

impl Service {
    pub(crate) async fn mqtt_password(&self, id: &str) -> Result<String, ApiError> {
        let work = async { Ok(self.control()?.topics().mqtt_password(id)) };
        self.change("show_password", id, &ADMIN, RecordAccess::None, work).await
    }

    pub(crate) async fn mqtt_user_password(&self, user: &str) -> Result<String, ApiError> {
        let work = async { Ok(self.control()?.topics().mqtt_user_password(user)) };
        self.change("show_user_password", user, &ADMIN, RecordAccess::None, work).await
    }

    pub(crate) async fn topic_rules(&self) -> Result<Vec<Rule>, ApiError> {
        self.admit("mqtt", None, &READ, RecordAccess::Read).await?;
        Ok(self.control()?.topics().rules().await)
    }

    pub(crate) async fn allow_topics(&self, rule: &Rule) -> Result<(), ApiError> {
        let work = async { Ok(self.control()?.topics().allow(rule).await?) };
        self.change("allow_topics", WireRule::subject(rule), &ADMIN, RecordAccess::Write, work).await
    }

    pub(crate) async fn revoke_topics(&self, rule: &Rule) -> Result<bool, ApiError> {
        let work = async { Ok(self.control()?.topics().revoke(rule).await?) };
        self.change("revoke_topics", WireRule::subject(rule), &ADMIN, RecordAccess::Write, work).await
    }

    pub(crate) async fn request_mqtt(&self, request: MqttRequest) -> Result<MqttReply, ApiError> {
        let sessions = |only: Option<String>, after: Option<String>, only_held: bool| async move {
            let topics = self.read("mqtt").await?.control()?.topics();
            let clients = match only {
                Some(id) if after.is_none() => topics.mqtt_client(&id).await.into_iter().collect(),
                Some(_) => Vec::new(),
                None => topics.mqtt_clients(after.as_deref()).await,
            };
            let rows = clients.into_iter().filter(|it| it.is_held || !only_held).map(|client| {
                let is_durable = client.is_durable;
                (MqttClient::from(client), is_durable)
            });
            Ok::<_, ApiError>(next_page(&mut rows.peekable()).items)
        };
        let parse = |rule: WireRule| rule.to_rule().map_err(ApiError::failed);
        Ok(match request {
            MqttRequest::Clients { only, after } => {
                MqttReply::Clients(sessions(only, after, false).await?.into_iter().map(|it| it.0).collect())
            }
            MqttRequest::Sessions { only, after } => MqttReply::Sessions(sessions(only, after, false).await?),
            MqttRequest::Held { only, after } => MqttReply::Sessions(sessions(only, after, true).await?),
            MqttRequest::Kick(id) => {
                let work = async { Ok(self.control()?.topics().kick_mqtt_client(&id).await) };
                MqttReply::Removed(self.change("kick_client", &id, &ADMIN, RecordAccess::None, work).await?)
            }
            MqttRequest::Password(id) => MqttReply::Password(MqttPassword(self.mqtt_password(&id).await?)),
            MqttRequest::UserPassword(user) => {
                MqttReply::Password(MqttPassword(self.mqtt_user_password(&user).await?))
            }
            MqttRequest::Rules { after } => {
                let mut rules =
                    Vec::from_iter(self.topic_rules().await?.iter().filter_map(WireRule::from_rule));
                rules.shared_sort();
                let rest = rules.into_iter().filter(|rule| after.as_ref().is_none_or(|after| rule > after));
                let Page { items: rules, more } = next_page(&mut rest.peekable());
                MqttReply::Rules { rules, more }
            }
            MqttRequest::Allow(rule) => self.allow_topics(&parse(rule)?).await.map(|()| MqttReply::Done)?,
            MqttRequest::Revoke(rule) => MqttReply::Removed(self.revoke_topics(&parse(rule)?).await?),
        })
    }
}
