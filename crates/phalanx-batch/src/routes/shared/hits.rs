//! Verifies the cache hits of an in-place batch. The cache has no copy of such a batch's files, so a hit is usable only
//! if its files are still intact in the output directory.

use bytes::Bytes;
use futures_util::TryStreamExt;
use phalanx_base::sorted::SortedSet;
use phalanx_jobs::items::{BatchId, Content, NamedFile};

use super::protocol::{Request, Response};
use super::writer::Worker;
use crate::catalog::Catalog;
use crate::model::encoded_len;
use crate::model::error::BatchError;
use crate::output::{Destination, STEPS};
use crate::reuse::Found;
use crate::routes::{CALL_BYTES, Cluster, Problem, Subject};
use crate::store::Files;

/// Turns a cache hit in `found` into a miss unless each of its files is at the expected path and has the expected hash.
pub(crate) async fn verify_hits(
    catalog: &Catalog,
    files: &Files,
    cluster: &Cluster,
    id: BatchId,
    found: &mut [Found],
) -> Result<(), BatchError> {
    let stored = catalog.get(id)?;
    let spec = &stored.entry.header.spec;
    let group = catalog.group(spec.group_id(id))?;
    let chunks = files.store(group.id, None);
    let destination = group.destination(spec);

    let mut results = Vec::from_iter(found.iter().filter_map(|it| Some((it.index, it.hit.clone()?))));
    catalog.name_outputs(id, &stored, &mut results).await?;

    let mut check = Check {
        cluster,
        subject: Subject::of(&group),
        worker: None,
        files: Vec::new(),
        items: Vec::new(),
        bytes: 0,
        misses: SortedSet::new(),
    };
    for (index, end) in &results {
        let mut listed = end.read_files(&*chunks);
        while let Some((NamedFile { path, content, .. }, _)) =
            listed.try_next().await.map_err(BatchError::unavailable)?
        {
            match (&destination, &content) {
                (_, Content::Inline(_)) => {}
                (None, _) => check.misses.extend(content.is_external().then_some(*index)),
                (Some(step @ Destination::EarlierStep(_)), _) => {
                    check
                        .add(*index, [STEPS.as_bytes(), b"/", &step.path_of(&path)].concat().into(), content)
                        .await?;
                }
                (Some(destination), _) => check.add(*index, destination.path_of(&path), content).await?,
            }
        }
    }
    check.flush().await?;

    for miss in found.iter_mut().filter(|it| check.misses.contains(&it.index)) {
        miss.hit = None;
    }
    Ok(())
}

/// The state of a verification: the files to send to the worker in the next call, and the items that have become misses.
struct Check<'a> {
    cluster: &'a Cluster,
    subject: Subject,
    worker: Option<Worker>,
    files: Vec<(Bytes, Content)>,
    /// For each entry of `files`, the index of the item that the file belongs to.
    items: Vec<u64>,
    bytes: usize,
    misses: SortedSet<u64>,
}

impl Check<'_> {
    async fn add(&mut self, index: u64, path: Bytes, content: Content) -> Result<(), BatchError> {
        self.bytes += encoded_len(&(&path, &content));
        self.files.push((path, content));
        self.items.push(index);
        if self.bytes >= CALL_BYTES { self.flush().await } else { Ok(()) }
    }

    async fn flush(&mut self) -> Result<(), BatchError> {
        if self.files.is_empty() {
            return Ok(());
        }
        let unavailable =
            |problem: Problem| BatchError::unavailable(format!("cannot verify cached files: {problem}"));
        let worker = match self.worker.take() {
            Some(worker) => worker,
            None => Worker::find(self.cluster, &self.subject, &[]).await.map_err(unavailable)?,
        };

        let files = std::mem::take(&mut self.files);
        let file_bytes = files.iter().map(|(_, content)| content.size()).fold(0, u64::saturating_add);
        let response =
            self.worker.insert(worker).call(Request::Adopt(files), file_bytes).await.map_err(unavailable)?;
        let adopted = if let Response::Adopted(adopted) = response { adopted } else { Vec::new() };

        for (position, index) in self.items.drain(..).enumerate() {
            if adopted.get(position) != Some(&true) {
                self.misses.insert(index);
            }
        }
        self.bytes = 0;
        Ok(())
    }
}
