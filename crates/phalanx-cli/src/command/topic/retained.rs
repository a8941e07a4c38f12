//! `phalanx topic retained`: prints retained messages.

use clap::Args;
use phalanx_topics::{Filter, TopicName};

use super::super::controls::topics_response;
use super::message::print_message;
use crate::exit::{Exit, Failure};
use crate::output::{FormatArguments, RawArguments};
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "\
Example: phalanx topic retained 'plant/+/heat'
The output has the same format as that of `phalanx topic sub`. Exits with 3 if FILTER names a single topic \
that has no retained message.")]
pub(super) struct Retained {
    /// Topic filter
    #[arg(value_name = "FILTER", default_value = "#")]
    filter: Filter,
    #[command(flatten)]
    raw: RawArguments,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Retained {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let mut client = self.target.connect().await?;
        let mut after: Option<TopicName> = None;
        loop {
            let page = client.retained(self.filter.clone(), after.clone()).await;
            let page = topics_response(&self.target, page).await?;
            let Some(last) = page.last() else { break };
            after = Some(last.topic.clone());
            for message in &page {
                print_message(message, self.format.output, self.raw)?;
            }
        }
        if after.is_none() && TopicName::new(self.filter.as_str()).is_ok() {
            return Err(Failure::new(Exit::NotFound, format!("{} has no retained message", self.filter)));
        }
        Ok(())
    }
}
