//! Saves a snapshot, and then the chunks of its holders that the directory lacks.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::SystemTime;

use crate::AskError;
use crate::api::Context;
use crate::api::state::snapshots;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use phalanx::BatchErrorKind;
use phalanx_base::sorted::SortedMap;
use phalanx_batch::internal::{
    Audit, AuditCursor, BackupRequest, FileHolder, HASHES_MAX, Request, Response, StorageRequest,
    StorageResponse,
};
use phalanx_jobs::items::{BatchId, ChunkHash};
use tokio::sync::{OnceCell, Semaphore};

use super::Backups;
use super::manifest::{Backup, Manifest, References, SavedHolder};
use super::repository::Repository;
use super::session::{CHUNKS_IN_FLIGHT, Session};
use crate::forms::ApiError;

/// The number of holders that are saved concurrently. A node keeps only a few of their databases open.
const HOLDERS_IN_FLIGHT: usize = 4;

/// How often a part of an audit is tried. Results may expire while it reads them.
const AUDIT_ATTEMPTS: u32 = 3;

/// Why a listed chunk is not in the directory.
enum Unsaved {
    /// The cluster no longer needed the chunk when the backup began.
    Deleted,
    Lost,
    Failed(ApiError),
}

struct Saver<'a> {
    repository: &'a Repository,
    session: &'a Session,
    /// The chunks that were written from this time on are verified. `None` stands for all.
    trusted_until: Option<SystemTime>,
    options: &'a Backups,
    permits: Semaphore,
    /// The sizes of the chunks in flight, so that holders which share one download it once.
    in_flight: RefCell<SortedMap<ChunkHash, Rc<OnceCell<u64>>>>,
}

pub(super) async fn save(
    cx: &Context,
    options: &Backups,
    interrupt: impl Future<Output = ()>,
) -> Result<(Repository, Backup), ApiError> {
    let repository = Repository::create(&options.directory)?;
    let session = Session::begin(cx.batches(), options.messages.clone(), None).await?;
    let saver = Saver {
        repository: &repository,
        session: &session,
        trusted_until: if options.rechecks { None } else { repository.last_saved() },
        options,
        permits: Semaphore::new(CHUNKS_IN_FLIGHT),
        in_flight: RefCell::default(),
    };

    let manifest = tokio::select! {
        biased;
        () = interrupt => Err(ApiError::failed("the save was interrupted")),
        manifest = session.run(Box::pin(saver.save(cx))) => manifest,
    };
    session.end().await;
    let manifest =
        manifest.map_err(|it| it.with_hint("no backup was added, and the earlier ones are unchanged"))?;
    let summary = manifest.summary(repository.publish(&manifest)?);
    Ok((repository, Backup { transferred_bytes: Some(session.transferred_bytes.get()), ..summary }))
}

impl Saver<'_> {
    async fn save(&self, cx: &Context) -> Result<Manifest, ApiError> {
        let (path, file) = self.repository.begin()?;
        let (snapshot, files) = snapshots::save_with_files(&cx.after_failover().await, false, &file).await?;
        if let Some(key) = files.unreadable.first() {
            return Err(ApiError::failed(format!(
                "the control node cannot decode {key}, which is damaged or was written by a later version; connect to \
                 an upgraded node"
            )));
        }

        let references = self.repository.run(move |_| References::read(&path)).await?;
        let holders = SortedMap::from_iter(files.holders.into_iter().map(|holder| (holder.id, holder)));
        let ids = BTreeSet::from_iter(holders.keys().copied());
        let group = self.check_origin(&snapshot.cluster, &ids).await?;

        self.session.held.replace(Some(ids));
        self.session.progress.set((0, holders.len()));
        let saves = stream::iter(holders.values()).map(|holder| async move {
            let saved = self.save_holder(holder).await;
            saved.map_err(|error| {
                error.wrap(|error| format!("cannot save the files of {}: {error}", holder.name))
            })
        });
        let holders = saves.buffer_unordered(HOLDERS_IN_FLIGHT).try_collect().await?;
        references.report_omissions(&self.options.messages);
        Ok(Manifest { snapshot, holders, group })
    }

    /// Checks that the state continues that of the newest backup, and returns its Raft group.
    async fn check_origin(&self, cluster: &str, ids: &BTreeSet<BatchId>) -> Result<Option<u64>, ApiError> {
        let Response::Storage(StorageResponse::Group(group)) =
            self.session.call(BackupRequest::Group).await?
        else {
            return Err(AskError::Unexpected.into());
        };
        let previous =
            self.repository.numbers()?.into_iter().rev().find_map(|it| self.repository.manifest(it).ok());
        let Some(previous) = previous else { return Ok(group) };

        let other = &previous.snapshot.cluster;
        if other != cluster {
            return Err(ApiError::usage(format!(
                "the directory has backups of the cluster {other}; choose another"
            )));
        }
        if self.options.is_forced
            || previous.group == group
            || previous.holders.iter().any(|it| ids.contains(&it.holder.id))
        {
            return Ok(group);
        }
        Err(ApiError::failed(
            "the cluster state was created again after the newest backup, and has none of its batches; restore that \
             backup first, or pass --force once to let this state displace the old backups",
        ))
    }

    async fn save_holder(&self, holder: &FileHolder) -> Result<SavedHolder, ApiError> {
        let mut saved =
            SavedHolder { holder: holder.clone(), pages: Vec::new(), chunks: 0, bytes: 0, has_losses: false };
        let mut after = None;
        loop {
            let hashes = match self.session.hashes(BackupRequest::List(holder.clone(), after)).await {
                // The holder's data set was removed.
                Err(error) if error.kind() == BatchErrorKind::Storage => {
                    return Ok(SavedHolder { has_losses: true, ..saved });
                }
                hashes => hashes?,
            };
            after = hashes.last().copied().filter(|_| hashes.len() >= HASHES_MAX);
            let copies =
                stream::iter(hashes).map(|hash| async move { (hash, self.save_chunk(holder, hash).await) });
            let (mut copies, mut page) = (copies.buffered(CHUNKS_IN_FLIGHT), Vec::new());
            while let Some((hash, size)) = copies.next().await {
                match size {
                    Ok(size) => {
                        page.extend(hash);
                        (saved.chunks, saved.bytes) = (saved.chunks + 1, saved.bytes + size);
                    }
                    Err(Unsaved::Deleted) => {}
                    Err(Unsaved::Lost) => saved.has_losses = true,
                    Err(Unsaved::Failed(error)) => return Err(error),
                }
            }
            if !page.is_empty() {
                saved.pages.push(self.repository.run(move |it| it.put(&page)).await?);
            }
            if after.is_none() {
                break;
            }
        }
        saved.has_losses |=
            if holder.owner.is_some() { self.lacks_files(holder).await? } else { saved.chunks == 0 };
        self.session.held.borrow_mut().as_mut().map(|held| held.remove(&holder.id));
        self.session.progress.update(|(done, all)| (done + 1, all));
        Ok(saved)
    }

    /// Returns whether a batch may refer to files that no node has.
    async fn lacks_files(&self, holder: &FileHolder) -> Result<bool, ApiError> {
        let (mut cursor, mut attempt) = (AuditCursor::default(), 1);
        loop {
            let request = Request::Storage(StorageRequest::Audit(holder.id, cursor));
            let audit = match self.session.batches.call(request).await {
                Ok(Response::Storage(StorageResponse::Audit(audit))) => audit,
                Ok(_) => return Err(AskError::Unexpected.into()),
                Err(error) if error.kind() == BatchErrorKind::NotFound => return Ok(false),
                Err(error) => return Err(error.into()),
            };
            match audit {
                Audit::Continue(next) => (cursor, attempt) = (next, 1),
                Audit::Complete => return Ok(false),
                _ if attempt < AUDIT_ATTEMPTS => attempt += 1,
                Audit::Missing => return Ok(true),
                Audit::Unknown => {
                    self.options.messages.send(format_args!(
                        "warning: the cluster cannot confirm that it has all files of {}",
                        holder.name
                    ));
                    return Ok(true);
                }
            }
        }
    }

    /// Returns the size of the chunk once the directory has it.
    async fn save_chunk(&self, holder: &FileHolder, hash: ChunkHash) -> Result<u64, Unsaved> {
        let size = self.in_flight.borrow_mut().entry(hash).or_default().clone();
        let size = size.get_or_try_init(|| self.download(holder, hash)).await.copied();
        self.in_flight.borrow_mut().remove(&hash);
        size
    }

    async fn download(&self, holder: &FileHolder, hash: ChunkHash) -> Result<u64, Unsaved> {
        let _permit = self.permits.acquire().await;
        let trusted_until = self.trusted_until;
        let known = self
            .repository
            .run(move |it| Ok(if it.is_intact(hash, trusted_until) { it.size(hash) } else { None }));
        if let Some(size) = known.await.map_err(Unsaved::Failed)? {
            return Ok(size);
        }
        let chunk = match self.session.call(BackupRequest::Get(holder.clone(), hash)).await {
            Ok(Response::Chunk(chunk)) => chunk,
            Ok(Response::Done) => return Err(Unsaved::Deleted),
            Ok(_) => return Err(Unsaved::Failed(AskError::Unexpected.into())),
            Err(error) if error.kind() == BatchErrorKind::Storage => return Err(Unsaved::Lost),
            Err(error) => return Err(Unsaved::Failed(error.into())),
        };
        let size = chunk.len() as u64;
        self.session.transferred_bytes.update(|bytes| bytes + size);
        let stored = self.repository.run(move |it| it.put(&chunk)).await.map_err(Unsaved::Failed)?;
        if stored == hash {
            Ok(size)
        } else {
            Err(Unsaved::Failed(ApiError::failed("a chunk was corrupted in transit")))
        }
    }
}
