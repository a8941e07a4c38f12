//! `phalanx topic retained`: prints retained messages.

use clap::Args;
use phalanx_operator::api::Text;
use phalanx_operator::api::topics::ListRetainedMessages;
use phalanx_topics::Filter;

use super::message::line;
use crate::exit::Failure;
use crate::output::{Format, FormatArguments, RawArguments, print_json_while_read, print_line_while_read};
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
        let (cx, mut after) = (self.target.context().await?, None);
        loop {
            let request = ListRetainedMessages { filter: Text(self.filter.clone()), after, limit: None };
            let page = cx.invoke(request).await?;
            let Some(last) = page.last() else { return Ok(()) };
            after = Some(last.topic.clone());
            for message in &page {
                match self.format.output {
                    Format::Json => print_json_while_read(message)?,
                    Format::Table => {
                        print_line_while_read(&line(&message.topic, &message.payload_bytes()), self.raw)?
                    }
                }
            }
        }
    }
}
