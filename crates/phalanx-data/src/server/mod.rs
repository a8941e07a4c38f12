//! The worker side of replicated storage: serves requests for all replicas in the worker's store.

mod background;
mod committing;
mod expiry_clock;
mod transfers;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use phalanx_jobs::{JobHandler, RequestContext, TaskContext};

use crate::depot::{ArrivalError, BesideTasks, Depot, DepotConfig, DepotError, Found, Released};
use crate::digest::ObjectDigest;
use crate::maintenance::{self, Reply, Request};
use crate::name::ObjectName;
use crate::part::PartOf;
use crate::probe::Probe;
use crate::wire::{
    CONTENT_BYTES_MAX, Copies, CopyAnswer, CopyError, CopyQuestion, CopyReport, CopyTask, CopyTaskEnd,
    NAMES_MAX, SUMS_MAX,
};
use background::Background;
use committing::Committing;
pub(crate) use expiry_clock::ExpiryClock;

/// How long startup waits for an index larger than [`SMALL_INDEX_BYTES`] to open. After that, it opens in the
/// background.
const OPEN_WAIT: Duration = Duration::from_secs(1);
const SMALL_INDEX_BYTES: u64 = 16 << 20;

/// The bytes that one verification request reads, well within its deadline on a slow disk.
const VERIFY_BYTES: u64 = 32 << 20;

/// A function that returns the milliseconds since the Unix epoch.
type Clock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// Stores replicas for the cluster in one directory. Register it as the handler of [`Copies`]. Clones share
/// the store.
#[derive(Clone)]
pub struct DataServer {
    depot: Arc<Depot>,
    committing: Committing,
    clock: Arc<ExpiryClock>,
    _background: Option<Arc<Background>>,
}

impl DataServer {
    /// Opens or creates the store in a directory. `clock` returns the milliseconds since the Unix epoch.
    ///
    /// A large index that must be checked or rebuilt opens in the background. Until then, and while the disk fails, requests fail and
    /// readers use the other replicas.
    ///
    /// # Errors
    /// [`DepotError`] if the directory is inaccessible, in use, or belongs to another cluster or a newer
    /// version.
    pub fn open(
        folder: impl Into<PathBuf>,
        config: DepotConfig,
        clock: impl Fn() -> u64 + Send + Sync + 'static,
    ) -> Result<Self, DepotError> {
        let (depot, clock): (_, Clock) = (Arc::new(Depot::lock(folder.into(), config)?), Arc::new(clock));
        let wait = if depot.index_bytes() > SMALL_INDEX_BYTES { OPEN_WAIT } else { Duration::MAX };
        let (background, opened) = Background::start(depot.clone(), clock.clone())
            .map_err(|error| DepotError::Refused { path: depot.folder().into(), error })?;
        match opened.recv_timeout(wait) {
            Ok(Err(error)) if !error.is_disk_failure() => Err(error),
            _ => Ok(Self::with(depot, clock, Some(background))),
        }
    }

    /// Creates a server for a store that is already open.
    pub fn new(depot: Depot, clock: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        let (depot, clock): (_, Clock) = (Arc::new(depot), Arc::new(clock));
        let started = depot.has_folder().then(|| Background::start(depot.clone(), clock.clone())).transpose();
        let started = started
            .inspect_err(|error| tracing::error!(%error, "cannot start the data store's background thread"));
        Self::with(depot, clock, started.ok().flatten().map(|(background, _)| background))
    }

    fn with(depot: Arc<Depot>, clock: Clock, background: Option<Background>) -> Self {
        let (committing, clock) = (Committing::new(depot.clone()), Arc::new(ExpiryClock::new(clock)));
        Self { depot, committing, clock, _background: background.map(Arc::new) }
    }

    /// Returns the store and the expiry clock, which record engines share.
    pub(crate) fn parts(&self) -> (Arc<Depot>, Arc<ExpiryClock>) {
        (self.depot.clone(), self.clock.clone())
    }

    /// Returns the replica store.
    #[must_use]
    pub fn depot(&self) -> &Arc<Depot> {
        &self.depot
    }
}

impl From<DepotError> for CopyError {
    fn from(error: DepotError) -> Self {
        match error {
            // The store logs these errors once, so they are not logged for each request.
            DepotError::ObjectDamaged { .. } => return Self::damaged(),
            DepotError::Busy { .. } | DepotError::Vanished { .. } => {}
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
    async fn request(&self, cx: RequestContext, question: CopyQuestion) -> Result<CopyAnswer, CopyError> {
        if let Some((sender_ms, request)) = maintenance::unwrap(&question) {
            if matches!(request, Request::States { .. }) {
                self.clock.report(sender_ms);
            }
            let depot = self.depot.clone();
            let reply = cx.blocking(move || maintain(&depot, request)).await;
            let reply = reply.map_err(|error| CopyError::Disk(error.to_string()))??;
            let reply = postcard::to_stdvec(&reply).map_err(|error| CopyError::Disk(error.to_string()))?;
            return Ok(CopyAnswer::Piece(reply.into()));
        }
        let now_ms = (self.clock.own_ms(), self.clock.agreed_ms());
        if let CopyQuestion::Write { of, orders, entries } = question {
            return self.committing.write(&cx, now_ms, &of, &orders, entries).await.map(CopyAnswer::Written);
        }
        let (depot, me) = (self.depot.clone(), cx.worker().clone());
        let answered = cx.blocking(move || {
            let losses = depot.losses();
            let answer = answer(&depot, &me, now_ms, question)?;
            // Fail if the index was lost meanwhile: the caller may have seen this replica in sync a moment
            // ago.
            match depot.losses() == losses {
                true => Ok(answer),
                false => Err(CopyError::Disk("the index was damaged and has been rebuilt".to_owned())),
            }
        });
        answered.await.map_err(|error| CopyError::Disk(error.to_string()))?
    }

    fn shelf(&self) -> Option<Arc<dyn phalanx_jobs::Shelf>> {
        Some(Arc::new(BesideTasks(self.depot.clone())))
    }

    async fn task(&self, cx: TaskContext<Copies>, task: CopyTask) -> Result<CopyTaskEnd, CopyError> {
        match task {
            CopyTask::Take { id, bytes } => transfers::take(&cx, &self.depot, id, bytes).await,
            CopyTask::Give { of, name, entry } => transfers::give(&cx, &self.depot, of, name, entry).await,
        }
    }
}

fn maintain(depot: &Depot, request: Request) -> Result<Reply, DepotError> {
    match request {
        Request::States { after } => {
            let (shards, others) = depot.known_shards(after.as_ref(), NAMES_MAX)?;
            let state = |of: PartOf| Ok((of.clone(), depot.replica_state(&of)?, depot.damaged(&of, 0)?.1));
            Ok(Reply::States {
                shards: shards.into_iter().map(state).collect::<Result<_, DepotError>>()?,
                others,
            })
        }
        Request::Mark { set, parts, filled } => {
            let shards: Vec<PartOf> =
                parts.into_iter().map(|part| PartOf { set: set.clone(), part }).collect();
            depot.mark(&shards, filled).map(|()| Reply::Done)
        }
        Request::BeginFill { of, token } => depot.begin_fill(of, token).map(|()| Reply::Done),
        Request::EndFill { of, token } => depot.end_fill(&of, token).map(Reply::Filled),
        Request::Damaged { of } => Ok(Reply::Damaged(depot.damaged(&of, NAMES_MAX)?.0)),
        Request::Verify { of, after } => depot.verify(&of, after, VERIFY_BYTES).map(Reply::Verified),
        Request::DiscardLost => depot.discard_lost().map(|()| Reply::Done),
    }
}

/// Reads the current or the requested version of each name, stopping when one message is full.
fn read(
    depot: &Depot,
    of: &PartOf,
    names: &[(ObjectName, Option<ObjectDigest>)],
    now_ms: u64,
) -> Result<Vec<Option<Found>>, DepotError> {
    let (mut found, mut left) = (Vec::new(), CONTENT_BYTES_MAX);
    for (name, digest) in names.iter().take(NAMES_MAX) {
        let one = match digest {
            Some(digest) => match Probe::of(*digest) {
                Some(probe) => Some(probe.answer(depot, of, now_ms)?),
                None => depot.version(of, name, *digest)?,
            },
            None => depot.get(of, name)?,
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
    depot: &Depot,
    me: &phalanx_base::NodeId,
    (now_ms, agreed_ms): (u64, u64),
    question: CopyQuestion,
) -> Result<CopyAnswer, CopyError> {
    Ok(match question {
        CopyQuestion::Write { .. } => return Err(CopyError::Interrupted),
        CopyQuestion::Read { of, names } => CopyAnswer::Read(read(depot, &of, &names, now_ms)?),
        CopyQuestion::Piece { of, name, entry, from } => {
            let mut file = depot.open_object(&of, &name, &entry)?.ok_or(CopyError::Gone)?;
            CopyAnswer::Piece(depot.read_chunk(&mut file, from)?)
        }
        CopyQuestion::History { of, name } => CopyAnswer::History(depot.history(&of, &name)?),
        CopyQuestion::List { of, prefix, after, count_max } => {
            let count_max = usize::try_from(count_max).unwrap_or(NAMES_MAX).min(NAMES_MAX);
            CopyAnswer::List(depot.list(&of, &prefix, after.as_ref(), count_max)?)
        }
        CopyQuestion::Sums { of, orders, minutes, step } => {
            let known = depot.learn(&of, &orders)?;
            CopyAnswer::Sums(depot.sums(&of, minutes.0..minutes.1, step, SUMS_MAX)?, known)
        }
        CopyQuestion::WrittenIn { of, minutes, after } => {
            CopyAnswer::WrittenIn(depot.written_in(&of, minutes.0..minutes.1, after.as_ref(), NAMES_MAX)?)
        }
        CopyQuestion::Release { of, number } => {
            let mut released = depot.release(&of, number, me)?;
            while released == Released::More {
                released = depot.release(&of, number, me)?;
            }
            CopyAnswer::Released(released)
        }
        CopyQuestion::Sizes { set } => {
            let sizes = depot.sizes()?.into_iter().filter(|(of, ..)| of.set == set);
            CopyAnswer::Sizes(sizes.map(|(of, _, size)| (of.part, size)).collect())
        }
        CopyQuestion::Hold { of, name, since, number } => {
            CopyAnswer::Held(depot.hold(now_ms, (&of, &name), since, number)?)
        }
        CopyQuestion::Report { after } => {
            // Repair coordinators request a report in every polling round, so cleanup runs here.
            match depot.tidy_at(now_ms, agreed_ms) {
                Err(error) if !error.is_full() => return Err(error.into()),
                // A full disk must still report its replicas.
                _ => {}
            }
            let copies =
                depot.sizes()?.into_iter().filter(|(of, ..)| after.as_ref().is_none_or(|after| of > after));
            let report = |(of, orders, size)| CopyReport { of, orders, size };
            let (bytes, bytes_max) = depot.room();
            CopyAnswer::Report { copies: copies.take(NAMES_MAX).map(report).collect(), bytes, bytes_max }
        }
    })
}
