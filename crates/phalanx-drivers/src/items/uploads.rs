//! The uploaded and shared files of a batch on a worker.

use std::sync::{Arc, OnceLock};

use futures_util::TryStreamExt;
use phalanx_jobs::items::{Content, ItemFailure, ItemRun, TreeEntry, Uploads, read_tree};
use tokio::sync::OnceCell;

use super::cache::{Cache, Lease};
use super::share::{Current, Share, SharedPaths};
use super::source::{Scope, Source};
use super::stage::size;
use super::template::valid;
use super::{Template, not_started};

/// The state that a batch's items share to get their files.
#[derive(Debug)]
pub(crate) struct BatchFiles {
    pub(crate) cache: Arc<Cache>,
    pub(crate) lease: Arc<Lease>,
    /// The trees that replace the uploads of the command.
    pub(crate) trees: Option<Uploads>,
    entries: OnceCell<Arc<Vec<TreeEntry>>>,
    share: OnceLock<Arc<Current>>,
}

impl BatchFiles {
    pub(super) fn new(cache: &Arc<Cache>) -> Self {
        let (lease, entries, share) = Default::default();
        Self { cache: cache.clone(), lease, trees: None, entries, share }
    }
}

impl Template {
    pub(crate) fn source(&self, run: &ItemRun, scope: Scope) -> Source {
        Source::new(&self.files.cache, &self.files.lease, run, scope)
    }

    async fn read_tree(&self, tree: &Content, run: &ItemRun) -> Result<Vec<TreeEntry>, ItemFailure> {
        let entries: Vec<_> = read_tree(tree, &self.source(run, Scope::Uploads)).try_collect().await?;
        self.check_uploads(entries.iter().map(|entry| (&**entry.path(), size(entry))))
            .map_err(not_started)?;
        Ok(entries)
    }

    /// Returns the entries with which each attempt's directory starts. The first successful call fetches the list.
    pub(crate) async fn uploads(&self, run: &ItemRun) -> Result<&Arc<Vec<TreeEntry>>, ItemFailure> {
        let read = async {
            Ok(Arc::new(match &self.files.trees {
                Some(trees) => self.read_tree(&trees.tree, run).await?,
                None => self.command.uploads.iter().map(|file| TreeEntry::File(file.clone(), 0)).collect(),
            }))
        };
        self.files.entries.get_or_try_init(|| read).await
    }

    /// Returns the uploads, which are empty until [`uploads`](Self::uploads) has succeeded.
    pub(crate) fn known_uploads(&self) -> Arc<Vec<TreeEntry>> {
        self.files.entries.get().cloned().unwrap_or_default()
    }

    /// Returns whether `path` is a known upload, or is below an uploaded link or a shared directory.
    pub(crate) fn is_upload(&self, path: &[u8]) -> bool {
        let covers = |entry: &TreeEntry| {
            let rest =
                path.strip_prefix(&**entry.path()).filter(|_| !matches!(entry, TreeEntry::Directory(_)));
            matches!(rest, Some([] | [b'/', ..]))
        };
        self.command.uploads.iter().any(|upload| upload.path == path)
            || (valid(path).is_ok() && self.known_uploads().iter().any(covers))
    }

    /// Returns the worker's copy of the batch's shared files, if there are any.
    pub(crate) async fn share(&self, run: &ItemRun) -> Result<Option<Arc<Share>>, ItemFailure> {
        let files = &self.files;
        let Some(tree) = files.trees.as_ref().and_then(|trees| trees.shared.as_ref()) else {
            return Ok(None);
        };
        let mut current =
            files.share.get_or_init(|| files.cache.shares.current(&run.owner, tree)).lock().await;
        current.take_if(|share| !share.is_usable()).inspect(|share| share.discard());
        if current.is_none() {
            let entries = self.read_tree(tree, run).await?;
            let paths = SharedPaths::of(self.uploads(run).await?);
            *current = Some(Share::create(self.source(run, Scope::Uploads), entries, paths).await?);
        }
        Ok(current.clone())
    }
}
