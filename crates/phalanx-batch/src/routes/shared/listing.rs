//! Lists the input directories of a scheduled run, before any of its items starts.
//!
//! A control node requests the items page by page. The worker keeps the position of the listing between the requests.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use phalanx_base::NodeId;
use phalanx_jobs::items::{Content, FileId, Item};

use super::attempt::origin_of;
use super::protocol::{ListRequest, Page, Request, Response};
use super::store::SharedStore;
use super::walk::{Selection, Walk};
use super::writer::Worker;
use crate::catalog::{Catalog, Group};
use crate::model::error::BatchErrorKind;
use crate::model::in_place::InputDirectory;
use crate::model::options::Strict;
use crate::model::pattern::Patterns;
use crate::model::{Spec, encoded_len};
use crate::output::{FileHashes, as_path, id_of};
use crate::routes::{CALL_BYTES, Cluster, LISTING_BYTES_MAX, Problem, Subject};

/// The total size of the hashed files at which a page ends.
const HASHED_BYTES_MAX: u64 = 1 << 30;

/// Lists the input directory of each batch in `group` that has not been listed yet, and records the files as its items.
///
/// Afterwards the group starts, or it fails if a directory cannot be listed. Returns an error only for a temporary problem.
pub(in crate::routes) async fn prepare(
    catalog: &Catalog,
    cluster: &Cluster,
    group: &Group,
    avoid: &mut Vec<NodeId>,
) -> Result<(), Problem> {
    for (id, stored) in group.members.iter().filter(|(_, it)| it.entry.cursor == 0) {
        let spec = &stored.entry.header.spec;
        let Some(directory) = spec.listed_directory() else { continue };

        let subject = Subject { specs: vec![spec.clone()], ..Subject::of(group) };
        let worker = Worker::find_any(cluster, &subject, avoid).await?;
        let listed = list(&worker, cluster.random(), spec, directory).await;
        let items = match listed.inspect_err(|_| avoid.push(worker.name().clone()))? {
            Ok(items) => items,
            Err(reason) => return Ok(catalog.end_listing(group, Some(reason)).await?),
        };

        match catalog.record_listing(*id, stored, items.into_iter()).await {
            Ok(true) => {}
            Ok(false) => return Ok(()),
            Err(error) if error.kind() == BatchErrorKind::Invalid => {
                return Ok(catalog.end_listing(group, Some(error.to_string())).await?);
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(catalog.end_listing(group, None).await?)
}

/// Returns the items of a directory. The inner error is a reason why the run fails.
async fn list(
    worker: &Worker,
    id: u64,
    spec: &Spec,
    directory: InputDirectory,
) -> Result<Result<Vec<Item>, String>, Problem> {
    let path = as_path(&directory.path).to_owned();
    let mut start = Some(directory);
    let mut items = Vec::new();
    let mut bytes = 0;

    loop {
        let request = ListRequest {
            id,
            start: start.take(),
            is_hashed: spec.is_cached(),
            is_strict: spec.has::<Strict>(),
        };
        let page = match worker.call(Request::List(request), HASHED_BYTES_MAX).await? {
            Response::Listed(Ok(page)) => page,
            Response::Listed(Err(reason)) => return Ok(Err(reason)),
            _ => return Err("the worker has sent an invalid response".to_owned().into()),
        };

        bytes += encoded_len(&page.items) + size_of_val(&page.items[..]);
        if bytes > LISTING_BYTES_MAX {
            return Ok(Err(format!("{path:?} has too many files: schedule its subdirectories separately")));
        }
        items.extend(page.items);

        if page.is_last && items.is_empty() {
            return Ok(Err(format!("{path:?} has no files, or none that match the patterns")));
        } else if page.is_last {
            return Ok(Ok(items));
        }
    }
}

/// A listing on a worker, which is empty before its first page.
#[derive(Clone, Default)]
pub(super) struct Listing(Arc<Mutex<Option<(PathBuf, Walk)>>>);

impl Listing {
    /// Returns the next page. Performs blocking I/O.
    pub(super) fn serve(&self, store: &SharedStore, request: &ListRequest) -> Result<Response, Problem> {
        let _guard = store.as_user().map_err(|error| store.explain(&error))?;
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);

        if let Some(directory) = &request.start {
            match open(directory, store.settings.path()) {
                Ok(walk) => *state = Some((as_path(&directory.path).to_owned(), walk)),
                Err(reason) => return Ok(Response::Listed(Err(reason))),
            }
        }
        let (root, walk) = state.as_mut().ok_or_else(|| "the worker's listing has ended".to_owned())?;

        let page = next_page(root, walk, request, &store.context.hashes);
        if !page.as_ref().is_ok_and(|page| !page.is_last) {
            *state = None;
        }
        Ok(Response::Listed(page))
    }
}

fn open(directory: &InputDirectory, output: &Path) -> Result<Walk, String> {
    let selection = Selection {
        include: Patterns::new(&directory.include)?,
        exclude: Patterns::new(&directory.exclude)?,
        follows_links: directory.follows_links,
        output: output.canonicalize().ok(),
    };
    Walk::new(as_path(&directory.path).to_owned(), selection)
}

fn next_page(
    root: &Path,
    walk: &mut Walk,
    request: &ListRequest,
    hashes: &FileHashes,
) -> Result<Page, String> {
    let mut items = Vec::new();
    let mut bytes = 0;
    let mut hashed_bytes = 0;

    while bytes < CALL_BYTES && hashed_bytes < HASHED_BYTES_MAX {
        let Some(name) = walk.next().transpose()? else {
            return match walk.take_warning() {
                Some(warning) if request.is_strict => Err(warning),
                _ => Ok(Page { items, is_last: true }),
            };
        };

        let path = root.join(&name);
        let item = match item_of(name, &path, request.is_hashed.then_some(hashes)) {
            Ok(item) => item,
            // The file was renamed or deleted after its directory had been read.
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) => return Err(format!("cannot read {path:?}: {error}")),
        };

        bytes += encoded_len(&item);
        if request.is_hashed {
            hashed_bytes += item.file.as_ref().map_or(0, Content::size);
        }
        items.push(item);
    }
    Ok(Page { items, is_last: false })
}

/// Returns the item that a client would submit for the file at `path`, so that both have the same cache key.
fn item_of(name: PathBuf, path: &Path, hashes: Option<&FileHashes>) -> io::Result<Item> {
    // The times precede the hash, so that an attempt notices any later change.
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    let id = match hashes {
        Some(hashes) => id_of(hashes.root_hash(&file, metadata.len())?),
        None => FileId::default(),
    };

    let content = Content::external(metadata.len(), id);
    let mut item = Item::new(vec![name.into_os_string().into_vec().into()], Some(content));
    item.set_origins(vec![origin_of(0, path, &metadata)]).map_err(io::Error::other)?;
    Ok(item)
}
