//! Routes for replicated object storage: sets and their objects.

use std::fmt;
use std::str::FromStr;

use axum::http::{HeaderName, StatusCode, header};
use axum::response::Response;
use phalanx::OperatorRole;
use phalanx_data::{DataNameError, DataSet, Entry, ObjectName, SetName};
use phalanx_operator::forms::{Code, Trouble, data};
use serde_json::{Value, json};

use super::download;
use super::watch::{LIMIT, limit};
use crate::request::ApiRequest;
use crate::response::{Rows, error_with_status, json_response, page};
use crate::route::{Route, Verb, optional, required};

/// Request headers that make a write conditional or partial. Such writes are refused, because ignoring the
/// header would overwrite data that the client wants to keep.
const WRITE_CONDITIONS: [HeaderName; 4] =
    [header::IF_MATCH, header::IF_NONE_MATCH, header::IF_UNMODIFIED_SINCE, header::CONTENT_RANGE];

pub(super) const ROUTES: &[Route] = &[
    Route::get(
        "data",
        "List the data sets, or with `place` the objects in a set or directory, sorted by name",
        &[
            optional("place", "A set, or a directory in it, such as photos/2026"),
            optional("after", "The pagination cursor: only objects that sort after this name"),
            optional(
                "delimiter",
                "Set to / to list each subdirectory as one row with the key `prefix`, instead of its objects",
            ),
            LIMIT,
        ],
        r#"[{"name": "2026/cat.jpg", "written": "2026-05-01T12:00:00.000Z", "bytes": 17, "blake3": "…"}]"#,
        |request| Box::pin(list(request)),
    ),
    Route::get(
        "data/object",
        "Download an object. Supports HEAD, Range, If-Range, If-Match and If-None-Match",
        &[required("name", "The object, as SET/NAME")],
        r#""any bytes""#,
        |request| Box::pin(read(request)),
    )
    .transfer(),
    Route::post(
        "data",
        OperatorRole::Run,
        "Upload the request body, of any size, as an object",
        &[required("name", "The object, as SET/NAME")],
        r#"{"name": "2026/cat.jpg", "bytes": 17, "workers": ["worker-1", "worker-2"]}"#,
        |request| Box::pin(write(request)),
    )
    .with_body(Verb::Put, DataSet::STREAM_BUFFER_BYTES)
    .transfer(),
    Route::post(
        "data",
        OperatorRole::Run,
        "Remove an object",
        &[required("name", "The object, as SET/NAME")],
        r#"{"removed": 1}"#,
        |request| Box::pin(remove(request)),
    )
    .with_body(Verb::Delete, 0),
];

/// A set and a path within it, parsed from `SET` or `SET/PATH`.
struct DataPath {
    set: SetName,
    path: String,
}

impl FromStr for DataPath {
    type Err = DataNameError;
    fn from_str(text: &str) -> Result<Self, DataNameError> {
        let (set, path) = text.split_once('/').unwrap_or((text, ""));
        let set = SetName::new(set)?;
        match path.trim_end_matches('/') {
            "" => {}
            name => drop(ObjectName::new(name)?),
        }
        Ok(Self { set, path: path.to_owned() })
    }
}

impl fmt::Display for DataPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.set, self.path)
    }
}

async fn list(request: ApiRequest) -> Result<Response, Trouble> {
    let (_, calls) = request.client_and_calls().await?;
    let Some(location) = request.query.one::<DataPath>("place")? else {
        let sets = calls.data_sets().await?;
        return Ok(json_response(&sets.iter().map(|(name, policy)| data::set(name, policy)).collect()));
    };
    let is_delimited = match request.query.one::<String>("delimiter")?.as_deref() {
        None => false,
        Some("/") => true,
        Some(_) => return Err(Trouble::usage("delimiter: only / is supported")),
    };
    // The key of the previous page's last row: the name of an object, or a directory with its slash.
    let (after, limit) = (request.query.one::<String>("after")?, limit(&request.query)?);
    let start = after.as_deref().map(|after| ObjectName::new(after.strip_suffix('/').unwrap_or(after)));
    let start = start.transpose().map_err(|error| Trouble::usage(format!("after: {error}")))?;
    let prefix = match location.path.is_empty() || location.path.ends_with('/') {
        true => location.path,
        false => format!("{}/", location.path),
    };
    let mut listing = calls.data(location.set).list_after(&prefix, start.as_ref()).await?.expecting(limit);
    let mut rows = Rows::default();
    while rows.rows.len() <= limit
        && let Some(object) = listing.try_next().await?
    {
        let name = object.name.as_str();
        let slash = name.strip_prefix(&prefix).and_then(|rest| rest.find('/')).filter(|_| is_delimited);
        let (key, row) = match slash.map(|at| &name[..=prefix.len() + at]) {
            Some(directory) => {
                // Skip the rest of the directory by seeking past its name followed by `char::MAX`. If that
                // name is too long, or some objects sort after it, the check below skips the objects one by
                // one.
                if let Ok(end) = ObjectName::new(&format!("{directory}{}", char::MAX)) {
                    listing.skip_past(&end);
                }
                (directory, json!({"prefix": directory}))
            }
            None => (name, data::object(&object.name, &object.entry)),
        };
        let previous = rows.rows.last().map(|(key, _)| key).or(after.as_ref());
        if previous.is_none_or(|previous| key > previous.as_str()) {
            rows.rows.push((key.to_owned(), row));
        }
    }
    rows.more = rows.rows.len() > limit;
    rows.rows.truncate(limit);
    let objects: Value = rows.rows.iter().map(|(_, object)| object.clone()).collect();
    Ok(page(&request.query, &objects, &rows))
}

/// Returns the set and the object name that the `name` parameter refers to.
async fn object(request: &ApiRequest) -> Result<(DataSet, String), Trouble> {
    let location = request.query.required::<DataPath>("name")?;
    if location.path.is_empty() || location.path.ends_with('/') {
        return Err(Trouble::usage(format!("{location} is not an object name: use SET/NAME")));
    }
    let (_, calls) = request.client_and_calls().await?;
    Ok((calls.data(location.set), location.path))
}

async fn read(request: ApiRequest) -> Result<Response, Trouble> {
    let (set, name) = object(&request).await?;
    download::respond(&request.method, &request.headers, set.open(&name).await?).await
}

/// Returns an error response if the write has a conditional or range header.
fn refuse_conditional(request: &ApiRequest) -> Option<Response> {
    let name = WRITE_CONDITIONS.into_iter().find(|name| request.headers.contains_key(name))?;
    let message =
        format!("{name} is not supported on writes, since the last write always wins: nothing was changed");
    Some(error_with_status(StatusCode::NOT_IMPLEMENTED, Code::Usage, &message))
}

async fn write(request: ApiRequest) -> Result<Response, Trouble> {
    if let Some(refusal) = refuse_conditional(&request) {
        return Ok(refusal);
    }
    let (set, name) = object(&request).await?;
    let (length, chunks) = request.upload.take();
    let stored = set.put_stream(&name, length, chunks).await?;
    Ok(json_response(&written(
        &name,
        &stored.entry,
        stored.workers.iter().map(ToString::to_string).collect(),
    )))
}

fn written(name: &str, entry: &Entry, workers: Vec<String>) -> Value {
    let mut view = data::entry(entry);
    (view["name"], view["workers"]) = (name.into(), workers.into());
    view
}

async fn remove(request: ApiRequest) -> Result<Response, Trouble> {
    if let Some(refusal) = refuse_conditional(&request) {
        return Ok(refusal);
    }
    let (set, name) = object(&request).await?;
    set.remove(&name).await?;
    Ok(json_response(&json!({"removed": 1})))
}
