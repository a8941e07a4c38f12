//! `phalanx topic sub`: subscribes to topics and prints their messages.

use std::num::NonZeroU64;

use clap::Args;
use futures_util::TryStreamExt;
use phalanx_operator::api::topics::{MessageView, subscribe};
use phalanx_topics::Filter;

use super::message::line;
use crate::exit::{Exit, Failure};
use crate::output::{
    Format, FormatArguments, RawArguments, plural, print_json_while_read, print_line_while_read,
};
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "\
Example: phalanx topic sub 'plant/+/heat' 'plant/+/alarm/#'
Each line has the topic, a space and the message. In files and pipes, messages are written unchanged and \
may contain newlines, so scripts should use -o json, which prints one message per line.")]
pub(super) struct Subscribe {
    /// Topic filters: + matches one level, and a trailing # matches all remaining levels
    #[arg(required = true, value_name = "FILTER")]
    filters: Vec<Filter>,
    /// Exit after this many messages
    #[arg(short = 'n', long, value_name = "NUMBER")]
    limit: Option<NonZeroU64>,
    #[command(flatten)]
    raw: RawArguments,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Subscribe {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let mut messages = subscribe(&self.target.context().await?, self.filters).await?;
        let mut remaining = self.limit.map(NonZeroU64::get);
        while remaining != Some(0) {
            let Some(message) = messages.try_next().await? else {
                return Err(Failure::new(Exit::Unreachable, "the node has shut down"));
            };
            if message.missed > 0 {
                errln!(
                    "phalanx: dropped {} because this subscriber read too slowly",
                    plural(message.missed, "message")
                );
            }
            match self.format.output {
                Format::Json => print_json_while_read(&MessageView::from(&message))?,
                Format::Table => print_line_while_read(&line(&message.topic, &message.payload), self.raw)?,
            }
            remaining = remaining.map(|remaining| remaining - 1);
        }
        Ok(())
    }
}
