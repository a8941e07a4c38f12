//! Prepares a batch that uses S3, before any item runs: checks access to its buckets, and creates an item for each input
//! object.

use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_base::sorted::SharedSort;
use phalanx_jobs::items::s3::S3Error;
use phalanx_jobs::items::{Item, tree_order};
use tokio::time::timeout;

use super::calls::{Buckets, invalid_response};
use super::protocol::{ListedFile, Request, Response};
use crate::catalog::{Catalog, Group};
use crate::model::Spec;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::pattern::Patterns;
use crate::model::s3::{S3Input, S3Url};
use crate::output::{Rules, is_reserved_name};
use crate::routes::{Cluster, LISTING_BYTES_MAX, Subject};

/// How long a submission waits for the check of its buckets.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// Checks the buckets of a batch or step that is being submitted. Returns a warning if the check cannot be completed now,
/// or if the input of a schedule has no objects yet.
pub(crate) async fn check_buckets(cluster: Cluster, spec: Spec) -> Result<Option<String>, BatchError> {
    let Some(files) = spec.s3() else { return Ok(None) };
    let buckets = Buckets { cluster, keys: files.keys };
    let mut lister = Lister { buckets: &buckets, specs: std::slice::from_ref(&spec), avoid: &mut Vec::new() };

    let is_first = spec.step.as_ref().is_none_or(|step| step.position == 0);
    let check = async {
        if let Some(url) = &files.output
            && is_first
        {
            lister.check_writable(url).await?;
        }
        let Some(input) = &files.input else { return Ok(None) };

        let (_, listed, next) = lister.first_page(&input.url).await?;
        let selection = Selection::new(input, files.output.as_ref())?;
        match next.is_none() && !listed.iter().any(|file| selection.takes(file)) {
            true if input.is_scheduled => {
                Ok(Some(format!("{}. A run without items fails", no_objects(input, files.output.as_ref()))))
            }
            true => Err(S3Error::Refused(no_objects(input, files.output.as_ref()))),
            false => Ok(None),
        }
    };

    let postponed =
        |reason: &str| Ok(Some(format!("the buckets are checked when the batch starts, because {reason}")));
    match timeout(CHECK_TIMEOUT, check).await {
        Ok(Ok(warning)) => Ok(warning),
        Ok(Err(S3Error::Unavailable(reason))) => postponed(&format!("the check fails now: {reason}")),
        Ok(Err(S3Error::NotAllowed(reason))) => Err(BatchError::new(BatchErrorKind::Unschedulable, reason)),
        Ok(Err(error)) => Err(BatchError::invalid(error)),
        Err(_) => postponed("S3 has not responded in time"),
    }
}

/// Checks the buckets of a group and lists its inputs. Then lets the group start, or fails it if a problem is permanent.
/// Returns an error only for a temporary problem, after which the caller should try again.
pub(crate) async fn prepare(
    catalog: &Catalog,
    cluster: &Cluster,
    group: &Group,
    avoid: &mut Vec<NodeId>,
) -> Result<(), String> {
    let Subject { specs, .. } = Subject::of(group);
    let keys = specs[0].s3().ok_or("the batch has no bucket")?.keys;
    let buckets = &Buckets { cluster: cluster.clone(), keys };

    let failure = match (Lister { buckets, specs: &specs, avoid }).list_group(catalog, group).await {
        Ok(true) => None,
        Ok(false) => return Ok(()),
        Err(S3Error::Unavailable(reason) | S3Error::NotAllowed(reason)) => return Err(reason),
        Err(S3Error::Refused(reason) | S3Error::InvalidObject(reason)) => Some(reason),
    };
    catalog.end_listing(group, failure).await.map_err(|error| error.to_string())
}

fn no_objects(S3Input { url, include, exclude, .. }: &S3Input, output: Option<&S3Url>) -> String {
    let reason = if include.is_empty() && exclude.is_empty() {
        format!("there is no object below {url} (the URL is a prefix; select single objects with --include)")
    } else {
        format!("no object below {url} matches the patterns, which are relative to that prefix")
    };
    if output.is_some_and(|output| output.is_inside(url)) {
        reason + "; the output prefix is skipped"
    } else {
        reason
    }
}

struct Lister<'a> {
    buckets: &'a Buckets,
    /// The specs that select a worker for the requests. The worker must be able to run the items of one of them.
    specs: &'a [Spec],
    avoid: &'a mut Vec<NodeId>,
}

impl Lister<'_> {
    /// Checks that the output prefix is writable, and records the items of each batch in the group whose input has not
    /// been listed yet. Returns false if one of those batches has changed since `group` was read.
    async fn list_group(&mut self, catalog: &Catalog, group: &Group) -> Result<bool, S3Error> {
        let output = group.first().header.spec.s3().and_then(|files| files.output);
        if let Some(url) = &output {
            self.check_writable(url).await?;
        }

        for (id, stored) in group.members.iter().filter(|(_, it)| it.entry.cursor == 0) {
            let Some(input) = stored.entry.header.spec.s3_input() else { continue };
            let files = self.list(&input, output.as_ref()).await?;

            let items = files.into_iter().map(|file| item_of(file, input.keeps_times));
            match catalog.record_listing(*id, stored, items).await {
                Ok(true) => {}
                Ok(false) => return Ok(false),
                Err(error) if error.kind() == BatchErrorKind::Invalid => {
                    return Err(S3Error::Refused(error.to_string()));
                }
                Err(error) => return Err(S3Error::Unavailable(error.to_string())),
            }
        }
        Ok(true)
    }

    async fn check_writable(&mut self, url: &S3Url) -> Result<(), S3Error> {
        let request = Request::CheckWritable { prefix: url.prefix.clone() };
        self.buckets.call_any(self.specs, self.avoid, &url.bucket, request).await?;

        // Only a listing shows whether the prefix has other objects.
        if Rules::of(self.specs).forbids_other_files() {
            self.first_page(url).await?;
        }
        Ok(())
    }

    /// Requests the first page of the listing of `url`. Returns the worker that has served the request, the page's
    /// objects, and the continuation token if there are more pages.
    async fn first_page(
        &mut self,
        url: &S3Url,
    ) -> Result<(NodeId, Vec<ListedFile>, Option<String>), S3Error> {
        let request = Request::List { prefix: url.prefix.clone(), token: None };
        match self.buckets.call_any(self.specs, self.avoid, &url.bucket, request).await? {
            (worker, Response::Page { files, next }) => Ok((worker.name, files, next)),
            _ => Err(invalid_response()),
        }
    }

    /// Returns the selected objects, sorted in the same order as the files of a local input directory.
    async fn list(&mut self, input: &S3Input, output: Option<&S3Url>) -> Result<Vec<ListedFile>, S3Error> {
        let url = &input.url;
        let selection = Selection::new(input, output)?;
        let (worker, mut page, mut token) = self.first_page(url).await?;

        let mut selected = Vec::new();
        let mut bytes = 0;
        loop {
            page.retain(|file| selection.takes(file));
            bytes += page.iter().map(|file| size_of::<ListedFile>() + file.path.len()).sum::<usize>();
            if bytes > LISTING_BYTES_MAX {
                return Err(S3Error::Refused(format!(
                    "{url} has too many objects: submit its prefixes separately"
                )));
            }
            selected.append(&mut page);

            if token.is_none() {
                break;
            }
            (page, token) = self.buckets.page(&worker, url, token).await?;
        }

        if selected.is_empty() {
            return Err(S3Error::Refused(no_objects(input, output)));
        }
        selected.shared_sort_by(|one, other| tree_order(one.path.as_bytes(), other.path.as_bytes()));
        Ok(selected)
    }
}

fn item_of(ListedFile { path, handle, modified }: ListedFile, keeps_times: bool) -> Item {
    let mut item = Item::new(vec![path.into()], Some(handle));
    if keeps_times {
        item.set_modified(modified);
    }
    item
}

/// The rules that decide which objects become items. An object is selected even if its key is not a valid file name, such
/// as `a//b`. Its item then fails with that reason.
struct Selection<'a> {
    include: Patterns,
    exclude: Patterns,
    /// The output prefix relative to the input prefix, if it is nested in the input prefix.
    output: Option<&'a str>,
}

impl<'a> Selection<'a> {
    fn new(input: &S3Input, output: Option<&'a S3Url>) -> Result<Self, S3Error> {
        let inner = output.filter(|output| output.is_inside(&input.url));
        Ok(Self {
            include: Patterns::new(&input.include).map_err(S3Error::Refused)?,
            exclude: Patterns::new(&input.exclude).map_err(S3Error::Refused)?,
            output: inner.map(|output| &output.prefix[input.url.prefix.len()..]),
        })
    }

    fn takes(&self, file: &ListedFile) -> bool {
        let path = &file.path;
        let is_result = self.output.is_some_and(|output| path.starts_with(output))
            || path.split('/').any(|name| is_reserved_name(name.as_ref()));
        let is_included = self.include.is_empty() || self.include.matches(path, false);

        is_included && !file.is_directory() && !is_result && !self.exclude.matches(path, false)
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use phalanx_jobs::items::Content;

    use super::*;

    #[test]
    fn only_directories_results_and_excluded_keys_are_skipped() {
        let input = S3Input {
            url: "s3://b/raw".parse().unwrap(),
            include: Vec::new(),
            exclude: vec!["*.tmp".to_owned()],
            keeps_times: false,
            is_scheduled: false,
        };
        let output = "s3://b/raw/small".parse().unwrap();
        let selection = Selection::new(&input, Some(&output)).unwrap();
        let takes = |path: &str, len| {
            let handle = Content::external(len, [0; 24]);
            selection.takes(&ListedFile { path: path.to_owned(), handle, modified: SystemTime::UNIX_EPOCH })
        };

        for (path, len) in
            [("a", 0), ("small", 1), ("smaller/a", 1), ("a/", 1), ("", 1), ("a//b", 0), ("../a", 1)]
        {
            assert!(takes(path, len), "{path:?}");
        }
        for (path, len) in [("", 0), ("a/", 0), ("small/a", 1), ("a/b.tmp", 1), ("a/.replaced/b", 1)] {
            assert!(!takes(path, len), "{path:?}");
        }
    }
}
