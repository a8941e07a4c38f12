//! `phalanx topic pub`: publishes a message to a topic.

use std::time::Duration;

use clap::Args;
use phalanx_operator::{Publication, REQUEST_BYTES_MAX};
use phalanx_topics::{Qos, TopicName};
use serde_json::json;

use super::super::controls::topics_response;
use crate::command::input::read_payload;
use crate::exit::Failure;
use crate::output::{FormatArguments, json};
use crate::size::Size;
use crate::target::Target;
use phalanx_operator::forms::{TimeSpan, qos_number};

/// Size limit of a message that an operator publishes. Applications and MQTT clients may send larger ones.
const PAYLOAD_BYTES_MAX: usize = 60 << 10;

// The request also carries the topic and a few numbers.
const _: () = assert!(PAYLOAD_BYTES_MAX + phalanx_topics::TOPIC_BYTES_MAX + 64 <= REQUEST_BYTES_MAX);

#[derive(Debug, Args)]
#[command(after_help = "Example: phalanx topic pub plant/7/heat 21.5 --retain --expires 1h
An empty message with --retain removes the topic's retained message.")]
pub(super) struct Publish {
    /// Topic to publish to
    topic: TopicName,
    /// Message text, or - to read from standard input; at most 60 KiB
    #[arg(allow_negative_numbers = true)]
    message: String,
    /// Retain the message, so that later subscribers receive it first
    #[arg(long)]
    retain: bool,
    /// Quality of service: 0 at most once, 1 at least once, 2 exactly once
    #[arg(long, value_name = "QOS", default_value = "1", value_parser = qos)]
    qos: Qos,
    /// Time after which the message expires, such as 1h
    #[arg(long, value_name = "DURATION")]
    expires: Option<TimeSpan>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

fn qos(text: &str) -> Result<Qos, &'static str> {
    match text {
        "0" => Ok(Qos::AtMostOnce),
        "1" => Ok(Qos::AtLeastOnce),
        "2" => Ok(Qos::ExactlyOnce),
        _ => Err("use 0, 1 or 2"),
    }
}

impl Publish {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let hint = "publish it from an application or an MQTT client instead";
        let payload = read_payload(self.message, PAYLOAD_BYTES_MAX as u64)?
            .map_err(|message| Failure::usage(format!("{message} for a message: {hint}")))?;
        if payload.len() > PAYLOAD_BYTES_MAX {
            let (given, limit) = (Size(payload.len() as u64), Size(PAYLOAD_BYTES_MAX as u64));
            return Err(Failure::usage(format!("the message is {given}, but the limit is {limit}: {hint}")));
        }
        let summary = json!({
            "topic": self.topic.as_str(),
            "payload_bytes": payload.len(),
            "retained": self.retain,
            "qos": qos_number(self.qos),
        });
        let mut publication = Publication::new(self.topic, payload);
        publication.qos = self.qos;
        publication.is_retained = self.retain;
        let milliseconds = |time: TimeSpan| Duration::from(time).as_millis();
        publication.expires_after_ms =
            self.expires.map(|time| u64::try_from(milliseconds(time)).unwrap_or(u64::MAX));
        let published = self.target.connect().await?.publish_on_topic(publication).await;
        topics_response(&self.target, published).await?;
        json::done(self.format.output, &summary)
    }
}
