//! The worker side of replicated storage: serves requests for all replicas in the worker's store.

mod background;
mod expiry_clock;
mod group_commit;
mod transfers;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use phalanx_jobs::{JobHandler, RequestContext, TaskContext};

use crate::digest::ObjectDigest;
use crate::maintenance::{self, Reply, Request};
use crate::name::ObjectName;
use crate::probe::Probe;
use crate::shard::PartOf;
use crate::store::{
    ArrivalError, Found, Released, ReplicaStore, ReplicaStoreConfig, ReplicaStoreError, TaskInputs,
};
use crate::wire::{
    CONTENT_BYTES_MAX, Copies, CopyAnswer, CopyError, CopyQuestion, CopyReport, CopyTask, CopyTaskEnd,
    NAMES_MAX, SUMS_MAX,
};
use background::Background;
pub(crate) use expiry_clock::ExpiryClock;
use group_commit::GroupCommitter;

/// How long startup waits for an index larger than [`SMALL_INDEX_BYTES`] to open. After that, it opens in the
/// background.
const OPEN_WAIT: Duration = Duration::from_secs(1);
const SMALL_INDEX_BYTES: u64 = 16 << 20;

/// The number of bytes that one verification request reads. It is small enough that even a slow disk finishes
/// well within the request's deadline.
const VERIFY_BYTES: u64 = 32 << 20;

/// A function that returns the milliseconds since the Unix epoch.
type Clock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// Stores replicas for the cluster in one directory. Register it as the handler of [`Copies`]. Clones share
/// the store.
#[derive(Clone)]
pub struct DataServer {
    store: Arc<ReplicaStore>,
    committer: GroupCommitter,
    clock: Arc<ExpiryClock>,
    _background: Option<Arc<Background>>,
}

phalanx_base::opaque_debug!(DataServer);

impl DataServer {
    /// Opens or creates the store in a directory. `clock` returns the milliseconds since the Unix epoch.
    ///
    /// A large index that must be checked or rebuilt opens in the background. Until then, and while the disk fails, requests fail and
    /// readers use the other replicas.
    ///
    /// # Errors
    /// [`ReplicaStoreError`] if the directory is inaccessible, in use, or belongs to another cluster or a newer
    /// version.
    pub fn open(
        directory: impl Into<PathBuf>,
        config: ReplicaStoreConfig,
        clock: impl Fn() -> u64 + Send + Sync + 'static,
    ) -> Result<Self, ReplicaStoreError> {
        let (store, clock): (_, Clock) =
            (Arc::new(ReplicaStore::lock(directory.into(), config)?), Arc::new(clock));
        let wait = if store.index_bytes() > SMALL_INDEX_BYTES { OPEN_WAIT } else { Duration::MAX };
        let (background, opened) = Background::start(store.clone(), clock.clone())
            .map_err(|error| ReplicaStoreError::Refused { path: store.directory().into(), error })?;
        match opened.recv_timeout(wait) {
            Ok(Err(error)) if !error.is_disk_failure() => Err(error),
            _ => Ok(Self::with(store, clock, Some(background))),
        }
    }

    /// Creates a server for a store that is already open.
    pub fn new(store: ReplicaStore, clock: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        let (store, clock): (_, Clock) = (Arc::new(store), Arc::new(clock));
        let started =
            store.has_directory().then(|| Background::start(store.clone(), clock.clone())).transpose();
        let started = started
            .inspect_err(|error| tracing::error!(%error, "cannot start the data store's background thread"));
        Self::with(store, clock, started.ok().flatten().map(|(background, _)| background))
    }

    fn with(store: Arc<ReplicaStore>, clock: Clock, background: Option<Background>) -> Self {
        let (committer, clock) = (GroupCommitter::new(store.clone()), Arc::new(ExpiryClock::new(clock)));
        Self { store, committer, clock, _background: background.map(Arc::new) }
    }

    /// Returns the store and the expiry clock, which record engines share.
    pub(crate) fn store_and_clock(&self) -> (Arc<ReplicaStore>, Arc<ExpiryClock>) {
        (self.store.clone(), self.clock.clone())
    }

    /// Returns the replica store.
    #[must_use]
    pub fn depot(&self) -> &Arc<ReplicaStore> {
        &self.store
    }
}

impl From<ReplicaStoreError> for CopyError {
    fn from(error: ReplicaStoreError) -> Self {
        match error {
            // The store logs these errors once, so they are not logged for each request.
            ReplicaStoreError::ObjectDamaged { .. } => return Self::damaged(),
            ReplicaStoreError::Busy { .. } | ReplicaStoreError::Vanished { .. } => {}
            _ => tracing::warn!(%error, "the data store cannot serve a request"),
        }
        Self::Disk(error.to_string())
    }
}

impl From<std::io::Error> for CopyError {
    fn from(error: std::io::Error) -> Self {
        Self::Disk(error.to_string())
    }
}

impl From<ArrivalError> for CopyError {
    fn from(error: ArrivalError) -> Self {
        match error {
            ArrivalError::Busy => Self::Busy,
            ArrivalError::Full { bytes } => Self::Full { bytes },
            ArrivalError::Disk(error) => error.into(),
        }
    }
}

impl JobHandler<Copies> for DataServer {
    async fn request(&self, cx: RequestContext, message: CopyQuestion) -> Result<CopyAnswer, CopyError> {
        if let Some((sender_ms, request)) = maintenance::unwrap(&message) {
            if matches!(request, Request::States { .. }) {
                self.clock.report(sender_ms);
            }
            let store = self.store.clone();
            let reply = cx.blocking(move || maintain(&store, request)).await;
            let reply = reply.map_err(|error| CopyError::Disk(error.to_string()))??;
            let reply = postcard::to_vec(&reply).map_err(|error| CopyError::Disk(error.to_string()))?;
            return Ok(CopyAnswer::Piece(reply.into()));
        }
        let now_ms = (self.clock.own_ms(), self.clock.agreed_ms());
        if let CopyQuestion::Write { of: shard_id, orders: shard_config, entries } = message {
            return self
                .committer
                .write(&cx, now_ms, &shard_id, &shard_config, entries)
                .await
                .map(CopyAnswer::Written);
        }
        let (store, me) = (self.store.clone(), cx.worker().clone());
        let answered = cx.blocking(move || {
            let losses = store.losses();
            let answer = answer(&store, &me, now_ms, message)?;
            // Fail if the index was lost meanwhile: the caller may have seen this replica in sync a moment
            // ago.
            match store.losses() == losses {
                true => Ok(answer),
                false => Err(CopyError::Disk("the index was damaged and has been rebuilt".to_owned())),
            }
        });
        answered.await.map_err(|error| CopyError::Disk(error.to_string()))?
    }

    fn shelf(&self) -> Option<Arc<dyn phalanx_jobs::Shelf>> {
        Some(Arc::new(TaskInputs(self.store.clone())))
    }

    async fn task(&self, cx: TaskContext<Copies>, task: CopyTask) -> Result<CopyTaskEnd, CopyError> {
        match task {
            CopyTask::Take { id, bytes } => transfers::run_upload(&cx, &self.store, id, bytes).await,
            CopyTask::Give { of: shard_id, name, entry } => {
                transfers::run_download(&cx, &self.store, shard_id, name, entry).await
            }
        }
    }
}

fn maintain(store: &ReplicaStore, request: Request) -> Result<Reply, ReplicaStoreError> {
    match request {
        Request::States { after } => {
            let (shards, others) = store.known_shards(after.as_ref(), NAMES_MAX)?;
            let state = |shard_id: PartOf| {
                Ok((shard_id.clone(), store.replica_state(&shard_id)?, store.damaged(&shard_id, 0)?.1))
            };
            Ok(Reply::States {
                shards: shards.into_iter().map(state).collect::<Result<_, ReplicaStoreError>>()?,
                others,
            })
        }
        Request::Mark { set, parts: marked, filled } => {
            let shards: Vec<PartOf> =
                marked.into_iter().map(|shard| PartOf { set: set.clone(), part: shard }).collect();
            store.mark(&shards, filled).map(|()| Reply::Done)
        }
        Request::BeginFill { of: shard_id, token } => store.begin_fill(shard_id, token).map(|()| Reply::Done),
        Request::EndFill { of: shard_id, token } => store.end_fill(&shard_id, token).map(Reply::Filled),
        Request::Damaged { of: shard_id } => Ok(Reply::Damaged(store.damaged(&shard_id, NAMES_MAX)?.0)),
        Request::Verify { of: shard_id, after } => {
            store.verify(&shard_id, after, VERIFY_BYTES).map(Reply::Verified)
        }
        Request::DiscardLost => store.discard_lost().map(|()| Reply::Done),
    }
}

/// Reads the current or the requested version of each name, stopping when one message is full.
fn read(
    store: &ReplicaStore,
    shard_id: &PartOf,
    names: &[(ObjectName, Option<ObjectDigest>)],
    now_ms: u64,
) -> Result<Vec<Option<Found>>, ReplicaStoreError> {
    let (mut found, mut left) = (Vec::new(), CONTENT_BYTES_MAX);
    for (name, digest) in names.iter().take(NAMES_MAX) {
        let one = match digest {
            Some(digest) => match Probe::from_digest(*digest) {
                Some(probe) => Some(probe.answer(store, shard_id, now_ms)?),
                None => store.version(shard_id, name, *digest)?,
            },
            None => store.get(shard_id, name)?,
        };
        let bytes = one.iter().flat_map(|one| &one.content).map(bytes::Bytes::len).sum::<usize>();
        if bytes > left && !found.is_empty() {
            break;
        }
        left = left.saturating_sub(bytes);
        found.push(one);
    }
    Ok(found)
}

/// Handles every request except writes and maintenance requests.
fn answer(
    store: &ReplicaStore,
    me: &phalanx_base::NodeId,
    (now_ms, agreed_ms): (u64, u64),
    message: CopyQuestion,
) -> Result<CopyAnswer, CopyError> {
    Ok(match message {
        CopyQuestion::Write { .. } => return Err(CopyError::Interrupted),
        CopyQuestion::Read { of: shard_id, names } => {
            CopyAnswer::Read(read(store, &shard_id, &names, now_ms)?)
        }
        CopyQuestion::Piece { of: shard_id, name, entry, from } => {
            let mut file = store.open_object(&shard_id, &name, &entry)?.ok_or(CopyError::Gone)?;
            CopyAnswer::Piece(store.read_chunk(&mut file, from)?)
        }
        CopyQuestion::History { of: shard_id, name } => CopyAnswer::History(store.history(&shard_id, &name)?),
        CopyQuestion::List { of: shard_id, prefix, after, count_max } => {
            let count_max = usize::try_from(count_max).unwrap_or(NAMES_MAX).min(NAMES_MAX);
            CopyAnswer::List(store.list(&shard_id, &prefix, after.as_ref(), count_max)?)
        }
        CopyQuestion::Sums { of: shard_id, orders: shard_config, minutes, step } => {
            let known = store.learn(&shard_id, &shard_config)?;
            CopyAnswer::Sums(store.sums(&shard_id, minutes.0..minutes.1, step, SUMS_MAX)?, known)
        }
        CopyQuestion::WrittenIn { of: shard_id, minutes, after } => CopyAnswer::WrittenIn(store.written_in(
            &shard_id,
            minutes.0..minutes.1,
            after.as_ref(),
            NAMES_MAX,
        )?),
        CopyQuestion::Release { of: shard_id, number } => {
            let mut released = store.release(&shard_id, number, me)?;
            while released == Released::More {
                released = store.release(&shard_id, number, me)?;
            }
            CopyAnswer::Released(released)
        }
        CopyQuestion::Sizes { set } => {
            let sizes = store.sizes()?.into_iter().filter(|(shard_id, ..)| shard_id.set == set);
            CopyAnswer::Sizes(sizes.map(|(shard_id, _, size)| (shard_id.part, size)).collect())
        }
        CopyQuestion::Hold { of: shard_id, name, since, number } => {
            CopyAnswer::Held(store.hold(now_ms, (&shard_id, &name), since, number)?)
        }
        CopyQuestion::Report { after } => report(store, (now_ms, agreed_ms), after.as_ref())?,
    })
}

/// Lists one page of the worker's replicas, starting after the given shard.
fn report(
    store: &ReplicaStore,
    (now_ms, agreed_ms): (u64, u64),
    after: Option<&PartOf>,
) -> Result<CopyAnswer, CopyError> {
    // Repair coordinators request a report in every polling round, so cleanup runs here.
    match store.clean_up_at(now_ms, agreed_ms) {
        Err(error) if !error.is_full() => return Err(error.into()),
        // Ignore a full disk, because the worker must still report its replicas.
        _ => {}
    }
    let replicas =
        store.sizes()?.into_iter().filter(|(shard_id, ..)| after.is_none_or(|after| shard_id > after));
    let report = |(shard_id, shard_config, size)| CopyReport { of: shard_id, orders: shard_config, size };
    let (bytes, bytes_max) = store.room();
    Ok(CopyAnswer::Report { copies: replicas.take(NAMES_MAX).map(report).collect(), bytes, bytes_max })
}
