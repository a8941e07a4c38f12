//! Export and import of retained messages, with their properties.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use phalanx::OperatorRole::Run;
use phalanx::{JobClass, SystemWallClock, Topic, TopicMessage, Topics, WallClock};
use phalanx_base::hex;
use phalanx_jobs::TopicQuestions;
use phalanx_topics::{Filter, MESSAGE_BYTES_MAX, Message, Properties, Qos, TopicName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::PAYLOAD_BYTES_MAX;
use super::controls::warn_of_unreachable;
use crate::api::{ApiOperation, Context, Method, Spec, Text};
use crate::forms::ApiError;

/// The maximum length of a string or binary property in an MQTT packet.
const PROPERTY_BYTES_MAX: usize = u16::MAX as usize;

/// A retained message, as one line of an export.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RetainedRecord {
    pub topic: Text<TopicName>,
    /// The payload, if it is text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// The payload in hexadecimal, if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_hex: Option<String>,
    /// 0, 1 or 2. Defaults to 1.
    pub qos: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_unix_ms: Option<u64>,
    /// The Payload Format Indicator.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_text: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_topic: Option<Text<TopicName>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub correlation_hex: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub user_properties: Vec<(String, String)>,
}

impl RetainedRecord {
    fn new(message: &TopicMessage<Bytes>) -> Self {
        // JSON takes six bytes for most control characters.
        let is_plain = |text: &&str| !text.contains(|c: char| c.is_control() && !c.is_ascii_whitespace());
        let payload = std::str::from_utf8(message.payload()).ok().filter(is_plain);
        let properties = message.properties().cloned().unwrap_or_default();
        Self {
            topic: Text(message.topic().clone()),
            payload: payload.map(str::to_owned),
            payload_hex: payload.is_none().then(|| hex::encode(message.payload())),
            qos: Some(message.qos() as u8),
            expires_unix_ms: message.expires_in().map(|left| (unix_time() + left).as_millis() as u64),
            is_text: properties.is_text,
            content_type: properties.content_type,
            response_topic: properties.response_topic.map(Text),
            correlation_hex: properties.correlation.as_deref().map(hex::encode),
            user_properties: properties.user,
        }
    }

    /// Converts the record to a message, without its expiry.
    ///
    /// # Errors
    /// Names the field that is invalid.
    pub fn message(&self) -> Result<Message, String> {
        let payload = match (&self.payload, &self.payload_hex) {
            (Some(text), None) => Bytes::from(text.clone()),
            (None, Some(hex)) => from_hex("payload_hex", hex)?,
            _ => return Err("give exactly one of payload and payload_hex".to_owned()),
        };
        let properties = Properties {
            is_text: self.is_text,
            content_type: self.content_type.clone(),
            response_topic: self.response_topic.clone().map(|topic| topic.0),
            correlation: self
                .correlation_hex
                .as_ref()
                .map(|hex| from_hex("correlation_hex", hex))
                .transpose()?,
            user: self.user_properties.clone(),
        };
        let mut texts =
            self.user_properties.iter().flat_map(|(name, value)| [name, value]).chain(&self.content_type);
        if texts.any(|text| text.len() > PROPERTY_BYTES_MAX || text.contains('\0'))
            || properties.correlation.as_ref().is_some_and(|data| data.len() > PROPERTY_BYTES_MAX)
        {
            return Err(format!(
                "a property may have at most {PROPERTY_BYTES_MAX} bytes, and no NUL in its text"
            ));
        }
        let message = Message {
            qos: super::qos(self.qos)?,
            properties: (properties != Properties::default()).then(|| properties.into()),
            ..Message::new(self.topic.0.clone(), payload)
        };
        match message.size() {
            ..=MESSAGE_BYTES_MAX => Ok(message),
            bytes => Err(format!("the message has {bytes} bytes, but the limit is {MESSAGE_BYTES_MAX}")),
        }
    }

    /// Returns the time until the message expires, which is zero if it has expired.
    #[must_use]
    pub fn expires_in(&self) -> Option<Duration> {
        self.expires_unix_ms.map(|unix_ms| Duration::from_millis(unix_ms).saturating_sub(unix_time()))
    }

    /// Sets the expiry, counted from now.
    pub fn expire_in(&mut self, time: Duration) {
        self.expires_unix_ms = Some((unix_time() + time).as_millis() as u64);
    }

    /// Sets the Correlation Data.
    pub fn set_correlation(&mut self, data: &[u8]) {
        self.correlation_hex = Some(hex::encode(data));
    }
}

fn unix_time() -> Duration {
    Duration::from_millis(SystemWallClock.unix_ms())
}

fn from_hex(field: &str, hex: &str) -> Result<Bytes, String> {
    let bytes = hex::decode(hex).map(Bytes::from);
    bytes.ok_or_else(|| format!("{field} must consist of pairs of hexadecimal digits"))
}

/// Export one page of retained messages, sorted by topic. The last page is empty.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExportRetained {
    pub filter: Text<Filter>,
    pub after: Option<Text<TopicName>>,
}

impl ApiOperation for ExportRetained {
    const SPEC: Spec =
        Spec::new("export_retained", Method::Get, "topics/export", Run).for_class(TopicQuestions::NAME);
    type Response = Vec<RetainedRecord>;

    async fn run(self, cx: &Context) -> Result<Vec<RetainedRecord>, ApiError> {
        let topics = cx.control()?.topics();
        if self.after.is_none() {
            warn_of_unreachable(cx).await?;
        }
        let page = topics.retained(self.filter.as_str(), self.after.as_deref()).await;
        Ok(page?.iter().map(RetainedRecord::new).collect())
    }
}

/// Publishes records as retained messages, and returns once every live control node has them.
///
/// # Errors
/// Fails at the first request that fails. Earlier records stay imported, and a repeated import is harmless.
pub async fn import_retained(
    cx: &Context,
    records: impl Iterator<Item = RetainedRecord>,
) -> Result<(), ApiError> {
    let mut lines = Vec::new();
    for record in records {
        let line = serde_json::to_vec(&record).map_err(ApiError::failed)?;
        if !lines.is_empty() && lines.len() + line.len() > PAYLOAD_BYTES_MAX {
            send(cx, std::mem::take(&mut lines).into()).await?;
        }
        lines.extend(line);
    }
    send(cx, lines.into()).await
}

/// Sends a sequence of JSON records. All but its last chunk are staged on the node.
async fn send(cx: &Context, mut records: Bytes) -> Result<(), ApiError> {
    let mut staged = Vec::new();
    while records.len() > PAYLOAD_BYTES_MAX {
        let chunk = records.split_to(PAYLOAD_BYTES_MAX);
        staged.push(cx.clone().with_body(chunk).invoke(StageRetained {}).await?);
    }
    cx.clone().with_body(records).invoke(ImportRetained { staged }).await
}

/// Hold the body for a following import. Returns the name of the chunk.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::api) struct StageRetained {}

impl ApiOperation for StageRetained {
    const SPEC: Spec = Spec::post("stage_retained", "topics/stage", Run)
        .with_body(PAYLOAD_BYTES_MAX)
        .in_node()
        .unaudited()
        .for_class(TopicQuestions::NAME);
    type Response = String;

    async fn run(self, cx: &Context) -> Result<String, ApiError> {
        cx.control()?;
        Ok(cx.state.staged.insert(cx.body()))
    }
}

/// Import the JSON records in the staged chunks and the body.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::api) struct ImportRetained {
    #[serde(default)]
    staged: Vec<String>,
}

impl ImportRetained {
    fn records(&self, cx: &Context) -> Result<Vec<RetainedRecord>, ApiError> {
        let mut bytes = Vec::new();
        for name in &self.staged {
            let chunk = cx.state.staged.remove(name);
            let lost =
                "the node has dropped part of a large message: repeat the import, and run one at a time";
            bytes.extend_from_slice(&chunk.ok_or_else(|| ApiError::failed(lost))?);
        }
        bytes.extend_from_slice(&cx.body());
        let records = serde_json::Deserializer::from_slice(&bytes).into_iter();
        records.collect::<Result<_, _>>().map_err(ApiError::usage)
    }
}

impl ApiOperation for ImportRetained {
    const SPEC: Spec = Spec::post("import_retained", "topics/import", Run)
        .with_body(PAYLOAD_BYTES_MAX)
        .in_node()
        .for_class(TopicQuestions::NAME);
    type Response = ();

    async fn run(self, cx: &Context) -> Result<(), ApiError> {
        let (topics, records) = (cx.control()?.topics(), self.records(cx)?);
        let results = join_all(records.iter().map(|record| import(&topics, record))).await;
        for (record, result) in records.iter().zip(results) {
            result.map_err(|error| ApiError::failed(format!("cannot import {}: {error}", record.topic.0)))?;
        }
        // QoS 0 does not wait for replication. Removing a message that does not exist waits for all earlier
        // writes of this node.
        let barrier = "$phalanx/import";
        topics
            .publish(barrier, &Topic::bytes(barrier), &Bytes::new())
            .retain()
            .await
            .map_err(ApiError::failed)
    }
}

async fn import(topics: &Topics, record: &RetainedRecord) -> Result<(), String> {
    let Message { topic, payload, qos, properties, .. } = record.message()?;
    let (name, expires_in) = (topic.as_str(), record.expires_in());
    let mut publish =
        topics.publish(name, &Topic::bytes("#").at(name.to_owned()), &payload).qos(qos).retain();
    if let Some(properties) = properties {
        publish = publish.properties(Properties::clone(&properties));
    }
    if let Some(time) = expires_in {
        publish = publish.expires_after(time);
    }
    publish.await.map_err(|error| error.to_string())?;
    // A QoS 0 message is not refused, but leaves its topic without a retained message.
    if qos == Qos::AtMostOnce && !payload.is_empty() {
        let page = topics.retained(name, None).await.map_err(|error| error.to_string())?;
        if page.is_empty() && record.expires_in().is_none_or(|left| left > Duration::from_secs(1)) {
            return Err(phalanx_topics::RetainedError::Full.to_string());
        }
    }
    Ok(())
}
