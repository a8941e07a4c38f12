//! Routes for replicated object storage: sets and their objects.

use std::fmt;
use std::str::FromStr;

use axum::http::{HeaderName, StatusCode, header};
use axum::response::Response;
use phalanx::Right;
use phalanx_data::{DataNameError, DataSet, Entry, ObjectName, SetName};
use phalanx_operator::forms::{Code, Trouble, data};
use serde_json::{Value, json};

use super::download;
use super::watch::{LIMIT, limit};
use crate::answer::{Rows, form, page, refusal};
use crate::asked::Asked;
use crate::route::{Route, Verb, needed, optional};

/// Headers that make a write conditional or partial. Ignoring one would overwrite what the client wants to keep.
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
        |asked| Box::pin(list(asked)),
    ),
    Route::get(
        "data/object",
        "Download an object. Supports HEAD, Range, If-Range, If-Match and If-None-Match",
        &[needed("name", "The object, as SET/NAME")],
        r#""any bytes""#,
        |asked| Box::pin(read(asked)),
    )
    .transfer(),
    Route::post(
        "data",
        Right::Run,
        "Upload the request body, of any size, as an object",
        &[needed("name", "The object, as SET/NAME")],
        r#"{"name": "2026/cat.jpg", "bytes": 17, "workers": ["worker-1", "worker-2"]}"#,
        |asked| Box::pin(write(asked)),
    )
    .with_body(Verb::Put, DataSet::STREAM_BUFFER_BYTES)
    .transfer(),
    Route::post(
        "data",
        Right::Run,
        "Remove an object",
        &[needed("name", "The object, as SET/NAME")],
        r#"{"removed": 1}"#,
        |asked| Box::pin(remove(asked)),
    )
    .with_body(Verb::Delete, 0),
];

/// A set and a path within it, parsed from `SET` or `SET/PATH`.
struct Place {
    set: SetName,
    path: String,
}

impl FromStr for Place {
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

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.set, self.path)
    }
}

async fn list(asked: Asked) -> Result<Response, Trouble> {
    let (_, calls) = asked.both().await?;
    let Some(place) = asked.query.one::<Place>("place")? else {
        let sets = calls.data_sets().await?;
        return Ok(form(&sets.iter().map(|(name, policy)| data::set(name, policy)).collect()));
    };
    let is_delimited = match asked.query.one::<String>("delimiter")?.as_deref() {
        None => false,
        Some("/") => true,
        Some(_) => return Err(Trouble::usage("delimiter: only / is supported")),
    };
    // The key of the previous page's last row: the name of an object, or a directory with its slash.
    let (after, limit) = (asked.query.one::<String>("after")?, limit(&asked.query)?);
    let start = after.as_deref().map(|after| ObjectName::new(after.strip_suffix('/').unwrap_or(after)));
    let start = start.transpose().map_err(|error| Trouble::usage(format!("after: {error}")))?;
    let prefix = match place.path.is_empty() || place.path.ends_with('/') {
        true => place.path,
        false => format!("{}/", place.path),
    };
    let mut listing = calls.data(place.set).list_after(&prefix, start.as_ref()).await?.expecting(limit);
    let mut rows = Rows::default();
    while rows.rows.len() <= limit
        && let Some(object) = listing.try_next().await?
    {
        let name = object.name.as_str();
        let slash = name.strip_prefix(&prefix).and_then(|rest| rest.find('/')).filter(|_| is_delimited);
        let (key, row) = match slash.map(|at| &name[..=prefix.len() + at]) {
            Some(directory) => {
                // Names that are too long for this, or sort after it, are skipped one by one below.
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
    Ok(page(&asked.query, &objects, &rows))
}

/// Returns the set and the object name that the `name` parameter refers to.
async fn object(asked: &Asked) -> Result<(DataSet, String), Trouble> {
    let place = asked.query.must::<Place>("name")?;
    if place.path.is_empty() || place.path.ends_with('/') {
        return Err(Trouble::usage(format!("{place} is not an object name: use SET/NAME")));
    }
    let (_, calls) = asked.both().await?;
    Ok((calls.data(place.set), place.path))
}

async fn read(asked: Asked) -> Result<Response, Trouble> {
    let (set, name) = object(&asked).await?;
    download::respond(&asked.method, &asked.headers, set.open(&name).await?).await
}

/// Returns an error response if the write has a conditional or range header.
fn refuse_conditional(asked: &Asked) -> Option<Response> {
    let name = WRITE_CONDITIONS.into_iter().find(|name| asked.headers.contains_key(name))?;
    let message =
        format!("{name} is not supported on writes, since the last write always wins: nothing was changed");
    Some(refusal(StatusCode::NOT_IMPLEMENTED, Code::Usage, &message))
}

async fn write(asked: Asked) -> Result<Response, Trouble> {
    if let Some(refusal) = refuse_conditional(&asked) {
        return Ok(refusal);
    }
    let (set, name) = object(&asked).await?;
    let (length, chunks) = asked.upload.take();
    let kept = set.put_stream(&name, length, chunks).await?;
    Ok(form(&written(&name, &kept.entry, kept.workers.iter().map(ToString::to_string).collect())))
}

fn written(name: &str, entry: &Entry, workers: Vec<String>) -> Value {
    let mut shown = data::entry(entry);
    (shown["name"], shown["workers"]) = (name.into(), workers.into());
    shown
}

async fn remove(asked: Asked) -> Result<Response, Trouble> {
    if let Some(refusal) = refuse_conditional(&asked) {
        return Ok(refusal);
    }
    let (set, name) = object(&asked).await?;
    set.remove(&name).await?;
    Ok(form(&json!({"removed": 1})))
}
