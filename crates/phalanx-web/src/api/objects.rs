//! The endpoints for single objects, which stream bodies or depend on request headers.

use axum::http::{HeaderName, StatusCode, header};
use axum::response::Response;
use phalanx::JobClass;
use phalanx::OperatorRole::Run;
use phalanx_data::{Copies, DataSet};
use phalanx_operator::api::data::{DataPath, RemovedObjects, StoredObject};
use phalanx_operator::api::{Method, Spec, Text};
use phalanx_operator::forms::{ApiError, Code};
use schemars::JsonSchema;
use serde::Deserialize;

use super::download;
use crate::request::ApiRequest;
use crate::response::{error_with_status, json_response};
use crate::route::{Endpoint, Media};

/// Request headers that make a write conditional or partial. Such writes are refused, because ignoring the
/// header would overwrite data that the client wants to keep.
const WRITE_CONDITIONS: [HeaderName; 4] =
    [header::IF_MATCH, header::IF_NONE_MATCH, header::IF_UNMODIFIED_SINCE, header::CONTENT_RANGE];

/// Download an object. Supports HEAD, Range, If-Range, If-Match and If-None-Match.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DownloadObject {
    /// The object, as SET/NAME.
    name: Text<DataPath>,
}

impl Endpoint for DownloadObject {
    const SPEC: Spec = Spec::new("download_object", Method::Get, "data/object", Run).for_class(Copies::NAME);
    const MEDIA: Media = Media::Download;
    type Response = ();

    async fn respond(self, request: ApiRequest) -> Result<Response, ApiError> {
        let reading = set_of(&self.name, &request).await?.open(&self.name.path).await?;
        download::respond(&request.method, &request.headers, reading).await
    }
}

/// Upload the request body, of any size, as an object.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct UploadObject {
    /// The object, as SET/NAME.
    name: Text<DataPath>,
}

impl Endpoint for UploadObject {
    const SPEC: Spec = Spec::new("upload_object", Method::Put, "data", Run)
        .with_body(DataSet::STREAM_BUFFER_BYTES)
        .for_class(Copies::NAME);
    const MEDIA: Media = Media::Upload;
    type Response = StoredObject;

    async fn respond(self, request: ApiRequest) -> Result<Response, ApiError> {
        if let Some(refusal) = refuse_conditional(&request) {
            return Ok(refusal);
        }
        let set = set_of(&self.name, &request).await?;
        let (length, chunks) = request.upload.take();
        let stored = set.put_stream(&self.name.path, length, chunks).await?;
        Ok(json_response(&StoredObject::new(&self.name.path, &stored)))
    }
}

/// Remove an object.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RemoveObject {
    /// The object, as SET/NAME.
    name: Text<DataPath>,
}

impl Endpoint for RemoveObject {
    const SPEC: Spec = Spec::new("remove_object", Method::Delete, "data", Run).for_class(Copies::NAME);
    const MEDIA: Media = Media::Json;
    type Response = RemovedObjects;

    async fn respond(self, request: ApiRequest) -> Result<Response, ApiError> {
        if let Some(refusal) = refuse_conditional(&request) {
            return Ok(refusal);
        }
        set_of(&self.name, &request).await?.remove(&self.name.path).await?;
        Ok(json_response(&RemovedObjects { removed: 1 }))
    }
}

/// Returns the set that holds `object`. Fails if `object` is a set or a directory.
async fn set_of(object: &DataPath, request: &ApiRequest) -> Result<DataSet, ApiError> {
    if object.is_directory() {
        return Err(ApiError::usage(format!("{object} is not an object name: use SET/NAME")));
    }
    Ok(request.cx.calls().await?.data(object.set.clone()))
}

/// Returns an error response if the write has a conditional or range header.
fn refuse_conditional(request: &ApiRequest) -> Option<Response> {
    let name = WRITE_CONDITIONS.into_iter().find(|name| request.headers.contains_key(name))?;
    let message =
        format!("{name} is not supported on writes, since the last write always wins: nothing was changed");
    Some(error_with_status(StatusCode::NOT_IMPLEMENTED, Code::Usage, &message))
}
