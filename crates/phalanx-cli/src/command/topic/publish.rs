//! `phalanx topic pub`: publishes a message to a topic.

use clap::Args;
use phalanx_operator::api::Text;
use phalanx_operator::api::topics::{PAYLOAD_BYTES_MAX, PublishMessage};
use phalanx_operator::forms::TimeSpan;
use phalanx_topics::TopicName;

use crate::command::input::read_payload;
use crate::exit::Failure;
use crate::output::FormatArguments;
use crate::size::Size;
use crate::target::Target;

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
    qos: u8,
    /// Time after which the message expires, such as 1h
    #[arg(long, value_name = "DURATION")]
    expires: Option<TimeSpan>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

fn qos(text: &str) -> Result<u8, &'static str> {
    text.parse().ok().filter(|qos| *qos <= 2).ok_or("use 0, 1 or 2")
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
        let (topic, expires) = (Text(self.topic), self.expires.map(Text));
        let request = PublishMessage { topic, retain: self.retain, qos: Some(self.qos), expires };
        self.format.done(&self.target.context().await?.with_body(payload).invoke(request).await?)
    }
}
