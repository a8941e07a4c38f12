//! The arguments of the commands that change several batches.

use clap::Args;
use futures_util::{StreamExt, stream};
use phalanx_operator::api::ApiOperation;
use phalanx_operator::api::batches::{BatchView, ListBatches};

use super::{Common, views};
use crate::exit::{Exit, Failure};
use crate::output::print;

/// The number of changes in flight. A cancellation waits for its items to exit, which can take seconds.
const CONCURRENCY: usize = 32;

#[derive(Debug, Args)]
pub(crate) struct NameList {
    /// Names or IDs of batches or pipelines, or PIPELINE:STEP
    #[arg(value_name = "BATCH", required_unless_present = "owner")]
    pub(super) batches: Vec<String>,
    /// All batches of this user to which the command applies, instead of named ones
    #[arg(long, value_name = "USER", conflicts_with = "batches")]
    owner: Option<String>,
    #[command(flatten)]
    common: Common,
}

impl NameList {
    /// Replaces `--owner` by the names of that user's batches that are in one of these states.
    pub(super) async fn select(mut self, states: &[&str]) -> Result<Self, Failure> {
        let Some(owner) = &self.owner else { return Ok(self) };
        let all = self
            .common
            .target
            .invoke(ListBatches { owner: Some(owner.clone()), ..ListBatches::default() })
            .await?;
        if all.is_empty() {
            let message = format!("{owner} owns no batch; `phalanx batch ls` shows the owners");
            return Err(Failure::new(Exit::NotFound, message));
        }
        self.batches = all.into_iter().filter(|it| states.contains(&&*it.state)).map(|it| it.name).collect();
        if self.batches.is_empty() {
            errln!("no batch of {owner} is {}", states.join(" or "));
        }
        Ok(self)
    }

    /// Changes each batch, and prints its new state.
    pub(super) async fn change<O>(self, operation: impl Fn(String) -> O) -> Result<(), Failure>
    where
        O: ApiOperation<Response = BatchView>,
    {
        self.invoke(operation, |batch| print(&format!("{}\n", views::headline(batch)))).await
    }

    /// Invokes an operation for each batch, and prints the responses in order. Continues after an error unless the
    /// cluster is unreachable. That error, or else the first one, determines the exit code.
    pub(super) async fn invoke<O: ApiOperation>(
        self,
        operation: impl Fn(String) -> O,
        text: fn(&O::Response) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let cx = self.common.target.context().await?;
        let requests = stream::iter(&self.batches).map(|name| cx.invoke(operation(name.clone())));
        let mut responses = requests.buffered(CONCURRENCY).zip(stream::iter(&self.batches));
        let (mut exit, mut lines) = (None, Vec::new());
        while let Some((response, name)) = responses.next().await {
            match response.map_err(Failure::from).and_then(|it| self.common.format.print(&it, text)) {
                Ok(()) => {}
                Err(failure) if self.batches.len() == 1 => return Err(failure),
                Err(failure) if failure.is_unreachable() => {
                    lines.push(format!("the outcome for {name} and any later batches is unknown: {failure}"));
                    exit = Some(failure.exit());
                    break;
                }
                Err(failure) => {
                    lines.push(format!("{name}: {failure}"));
                    exit.get_or_insert(failure.exit());
                }
            }
        }
        exit.map_or(Ok(()), |exit| Err(Failure::new(exit, lines.join("\n"))))
    }
}
