//! The route that downloads the output of a batch's item.

use axum::response::Response;
use phalanx::OperatorRole::Logs;
use phalanx_operator::api::batches::OutputReader;
use phalanx_operator::api::{Method, Spec};
use phalanx_operator::forms::ApiError;
use schemars::JsonSchema;
use serde::Deserialize;

use super::download;
use crate::request::ApiRequest;
use crate::route::{Endpoint, Media};

/// Download the standard output of an item's latest attempt, or its standard error or one of its files. Supports
/// HEAD, Range, If-Range, If-Match and If-None-Match.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DownloadBatchOutput {
    /// The name or ID of the batch.
    name: String,
    /// The item's number, counted from 1.
    item: u64,
    /// The path of a file, as listed in the item's result.
    file: Option<String>,
    /// Accept the file of a failed or cancelled attempt, which may be incomplete.
    #[serde(default)]
    partial: bool,
    /// Download the standard error.
    #[serde(default)]
    log: bool,
}

impl Endpoint for DownloadBatchOutput {
    const SPEC: Spec = Spec::new("download_batch_output", Method::Get, "batch/output", Logs);
    const MEDIA: Media = Media::Download;
    type Response = ();

    async fn respond(self, request: ApiRequest) -> Result<Response, ApiError> {
        if self.log && self.file.is_some() {
            return Err(ApiError::usage("file and log conflict: use only one"));
        }
        let reader = OutputReader::open(
            &request.cx,
            &self.name,
            self.item,
            (self.file.as_deref(), self.partial),
            self.log,
        )
        .await?;
        let (version, length) = (reader.version(), reader.size());
        download::respond_with(&request.method, &request.headers, &version, length, |range| {
            reader.read(range)
        })
        .await
    }
}
