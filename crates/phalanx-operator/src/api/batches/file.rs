//! The definition of a batch as a batch file.

use std::time::Duration;

use phalanx::OperatorRole::Run;
use phalanx_batch::internal::{DefinitionText, Status};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::find;
use crate::api::{ApiOperation, Context, Method, Spec};
use crate::forms::{ApiError, Code};

/// Get the definition of a batch or pipeline as a batch file.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ShowBatch {
    /// The name or ID of the batch or pipeline.
    pub name: String,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct BatchDefinition {
    pub name: String,
    /// The batch file, in TOML. It names local files, and does not contain them.
    pub file: String,
    /// Whether settings or uploads were changed after the submission. The file lacks those changes.
    pub amended: bool,
}

phalanx_base::opaque_debug!(BatchDefinition);

impl ApiOperation for ShowBatch {
    const SPEC: Spec = Spec::new("show_batch", Method::Get, "batch/file", Run).in_caller();
    type Response = BatchDefinition;

    async fn run(self, cx: &Context) -> Result<BatchDefinition, ApiError> {
        // A step's part of the file is not a batch file of its own.
        let name = self.name.split(':').next().unwrap_or_default();
        definition(cx, name, &find(cx, name).await?).await
    }
}

/// Joins the parts of the batch file that a batch, or the steps of a pipeline, have stored.
pub(in crate::api) async fn definition(
    cx: &Context,
    name: &str,
    batch: &Status,
) -> Result<BatchDefinition, ApiError> {
    let mut definition = BatchDefinition { name: name.to_owned(), file: String::new(), amended: false };
    for part in batch.parts() {
        // The status of a pipeline has only a summary of each step.
        let spec = cx.batches().status(part.id, Duration::ZERO).await?.spec;
        if spec.runs_commands() && spec.template.is_empty() {
            let message = format!(
                "reading the definition of {name} needs permission to run the class {}",
                spec.class.name
            );
            return Err(ApiError::new(Code::Denied, message));
        }

        let Ok(Some(DefinitionText(text))) = spec.fields.get() else {
            return Err(ApiError::failed(format!(
                "{name} has no stored definition: no batch file can express it, it is too long, or it comes from `phalanx submit`, Python calls, a \
                 job class or a version before 0.1.15. A colleague's definition is also hidden if it sets environment \
                 variables. `describe` shows its settings"
            )));
        };
        definition.file += &text;
        definition.amended |= spec.revision() > 0;
    }
    Ok(definition)
}
