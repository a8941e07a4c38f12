//! The options and the dispatch of a command that invokes one operation.

use clap::Args;
use phalanx_operator::api::ApiOperation;

use crate::exit::Failure;
use crate::output::FormatArguments;
use crate::target::Target;

#[derive(Debug, Args)]
pub(crate) struct Common {
    #[command(flatten)]
    pub(super) target: Target,
    #[command(flatten)]
    pub(super) format: FormatArguments,
}

impl Common {
    /// Invokes `operation`, and prints the response as JSON or with `text`.
    pub(super) async fn show<O: ApiOperation>(
        &self,
        operation: O,
        text: impl FnOnce(&O::Response) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.format.print(&self.target.invoke(operation).await?, text)
    }

    /// Invokes `operation`, and prints the response only if the format is JSON.
    pub(super) async fn apply(&self, operation: impl ApiOperation) -> Result<(), Failure> {
        self.format.done(&self.target.invoke(operation).await?)
    }
}
