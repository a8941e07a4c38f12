//! The operations on objects that transfer no contents.

use futures_util::{StreamExt, stream};
use phalanx::OperatorRole::Run;
use phalanx_data::{DataError, Listing, ObjectName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::views::ObjectVersion;
use super::{DataPath, DataSetView, ObjectView};
use crate::api::{ApiOperation, Context, Method, Notice, Spec, Text};
use crate::forms::ApiError;

/// Maximum number of concurrent object removals.
const REMOVE_CONCURRENCY: usize = 32;

/// List the data sets, or with `place` the objects in a set or directory, sorted by name.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListData {
    /// A set, or a directory in it, such as photos/2026. Listing objects requires the `run` role.
    pub place: Option<Text<DataPath>>,
    /// The pagination cursor: only objects that sort after this name.
    pub after: Option<String>,
    /// Set to / to list each subdirectory as one row with the key `prefix`, instead of its objects.
    pub delimiter: Option<String>,
    /// The number of objects per page. Defaults to 100, and is at most 1000. Sets are not paged.
    pub limit: Option<usize>,
}

/// A set if the request has no `place`, and otherwise an object or a directory.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum DataRow {
    Set(DataSetView),
    Object(ObjectView),
    Directory(ObjectDirectory),
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ObjectDirectory {
    /// The directory's name, which ends with a slash.
    pub prefix: String,
}

impl ApiOperation for ListData {
    const SPEC: Spec = Spec::get("list_data", "data").in_caller();
    type Response = Vec<DataRow>;

    fn uses_records(&self) -> bool {
        self.place.is_none()
    }

    async fn run(self, cx: &Context) -> Result<Vec<DataRow>, ApiError> {
        let calls = cx.calls().await?;
        let Some(place) = &self.place else {
            let sets = calls.data_sets().await?;
            return Ok(sets
                .iter()
                .map(|(name, policy)| DataRow::Set(DataSetView::new(name, policy)))
                .collect());
        };
        if self.delimiter.as_ref().is_some_and(|delimiter| delimiter != "/") {
            return Err(ApiError::usage("delimiter: only / is supported"));
        }
        // The cursor is the name of an object, or of a directory with its slash.
        let start =
            self.after.as_deref().map(|after| ObjectName::new(after.strip_suffix('/').unwrap_or(after)));
        let start = start.transpose().map_err(|error| ApiError::usage(format!("after: {error}")))?;
        let prefix = place.prefix();
        let listing = calls.data(place.set.clone()).list_after(&prefix, start.as_ref()).await?;
        let (rows, next) = self.page(listing, &prefix).await?;
        cx.notify(Notice::Page { total: None, next });
        Ok(rows)
    }
}

impl ListData {
    /// Returns one page of a listing, and the cursor for the next page if there is one.
    async fn page(
        &self,
        listing: Listing,
        prefix: &str,
    ) -> Result<(Vec<DataRow>, Option<String>), DataError> {
        let limit = self.limit.unwrap_or(usize::MAX);
        let (mut listing, mut rows, mut cursor) = (listing.expecting(limit), Vec::new(), self.after.clone());
        while let Some(object) = listing.try_next().await? {
            let name = object.name.as_str();
            let slash = name.strip_prefix(prefix).and_then(|rest| rest.find('/'));
            let (key, row) = match slash.filter(|_| self.delimiter.is_some()) {
                Some(at) => {
                    let directory = &name[..=prefix.len() + at];
                    // Skip the rest of the directory by seeking past its name followed by `char::MAX`. If that
                    // name is too long, or some objects sort after it, the cursor skips the objects one by one.
                    if let Ok(end) = ObjectName::new(&format!("{directory}{}", char::MAX)) {
                        listing.skip_past(&end);
                    }
                    (directory, DataRow::Directory(ObjectDirectory { prefix: directory.to_owned() }))
                }
                None => (name, DataRow::Object(ObjectView::new(name, &object.entry))),
            };
            if cursor.as_deref().is_none_or(|cursor| key > cursor) {
                if rows.len() == limit {
                    return Ok((rows, cursor));
                }
                rows.push(row);
                cursor = Some(key.to_owned());
            }
        }
        Ok((rows, None))
    }
}

/// List the versions of an object, newest first, including those replaced in the last day.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListObjectVersions {
    /// The object, as SET/NAME.
    pub name: Text<DataPath>,
}

impl ApiOperation for ListObjectVersions {
    const SPEC: Spec = Spec::new("list_object_versions", Method::Get, "data/history", Run).in_caller();
    type Response = Vec<ObjectVersion>;

    async fn run(self, cx: &Context) -> Result<Vec<ObjectVersion>, ApiError> {
        let DataPath { set, path } = self.name.0;
        let versions = cx.calls().await?.data(set).history(&path).await?;
        Ok(versions.iter().map(|version| (&version.entry).into()).collect())
    }
}

/// Remove every object in a set or directory.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveObjects {
    /// A set, or a directory in it, such as photos/2026.
    pub place: Text<DataPath>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RemovedObjects {
    /// The number of objects that were removed.
    pub removed: usize,
}

impl ApiOperation for RemoveObjects {
    const SPEC: Spec = Spec::new("remove_objects", Method::Delete, "data/objects", Run).in_caller();
    type Response = RemovedObjects;

    async fn run(self, cx: &Context) -> Result<RemovedObjects, ApiError> {
        let set = &cx.calls().await?.data(self.place.set.clone());
        let mut listing = set.list(&self.place.prefix()).await?;
        let objects =
            stream::unfold(&mut listing, |listing| async { Some((listing.next().await?, listing)) });
        let removals = objects.map(|object| async move { set.remove(object.name.as_str()).await });
        // A failed removal does not stop the others.
        let count = |count: Result<usize, DataError>, result: Result<_, DataError>| {
            std::future::ready(count.and_then(|count| result.map(|_| count + 1)))
        };
        let removed = removals.buffer_unordered(REMOVE_CONCURRENCY).boxed().fold(Ok(0), count).await?;
        listing.check_complete()?;
        Ok(RemovedObjects { removed })
    }
}
