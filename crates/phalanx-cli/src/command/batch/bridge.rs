//! `phalanx batch bridge`: the Python package's connection to a cluster.
//!
//! Standard input is a Unix socket that carries frames in both directions: the size of a JSON header in four bytes,
//! the size of a payload in eight, both little-endian, and then the two. Requests run concurrently, and a reply has
//! its request's number. The first reply is the login's trust file. The format is private to one release.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures_util::future::join_all;
use futures_util::{TryStreamExt, stream};
use memmap2::MmapMut;
use phalanx::{BatchError, BatchErrorKind, Batches, JobClass, NodeStatus};
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Resources, fields};
use phalanx_batch::internal::{
    ALL_ITEMS, CLEANUP_TIMEOUT, CacheSalt, Change, Filter, ItemKeys, Items, Notify, Patch, Refresh,
    ResultReader, SHARED_VALUES, Spec, Start, Status, WorkIdentity, Writer,
};
use phalanx_commands::staging::content::Discard;
use phalanx_jobs::internal::{SecretRef, infer_release};
use phalanx_jobs::items::{
    BatchId, CHUNK_BYTES, Command, Content, ContentError, Item, ItemEnd, NamedFile, Piece, Word,
};
use phalanx_jobs::wire::ClassId;
use phalanx_operator::api::access::{GetIdentity, IdentityView};
use phalanx_placement::Selector;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::{Instant, sleep, timeout};

use super::call_files::{InputHashes, OutputTarget, retire_outputs, save_outputs, store_inputs};
use super::call_output;
use super::connection::Connection;
use super::earlier_batches::{Unfinished, attach};
use super::held_items::{HeldItems, Python};
use super::interpreters::Interpreters;
use super::local::{Local, Options};
use crate::exit::Failure;
use crate::target::Target;

/// The job class that runs Python calls.
const CLASS: &str = Python::NAME;

/// How long an unnamed batch outlives a bridge that cannot remove it, and the interval between renewals.
const LEASE: Duration = Duration::from_secs(24 * 3_600);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);

/// The size up to which an upload is part of the spec, which saves the round trips of storing it, and the total size of such
/// uploads.
const INLINE_UPLOAD_MAX: usize = 64 << 10;
const INLINE_TOTAL_MAX: usize = 128 << 10;

/// The size up to which the pieces of a reply are joined into one write.
const JOINED_BYTES_MAX: usize = 64 << 10;

/// The size from which a frame gets its own mapping.
const MAPPED_BYTES_MIN: usize = 4 << 20;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Start a cluster inside this process
    #[arg(long)]
    local: bool,
    /// Offer at least this many cores in the local cluster
    #[arg(long, value_name = "N", requires = "local")]
    cores: Option<u32>,
    #[command(flatten)]
    target: Target,
}

impl Arguments {
    pub(super) async fn run(mut self) -> Result<(), Failure> {
        let socket = std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        if socket.peer_addr().is_err() {
            return Err(Failure::usage("only the Python package can start this command"));
        }
        socket.set_nonblocking(true)?;
        let socket = UnixStream::from_std(socket)?;
        let options = Options {
            lasting: &[],
            parallelism: self.cores,
            has_image: false,
            has_cache: false,
            has_files: false,
            detects_stalls: false,
        };
        let local = self.local.then(|| Local::prepare(&mut self.target, &options)).transpose()?;
        let serving = Box::pin(serve(&self.target, socket));
        match local {
            Some(local) => local.run(serving).await,
            None => serving.await,
        }
    }
}

/// A request of the Python package.
#[derive(Deserialize)]
enum Operation {
    /// Sends a request that has no bulk data.
    Call(Call),
    /// Creates a batch. The payload holds its uploads.
    Create(Box<Settings>),
    /// Stores or holds the payload, and returns the `Part` that refers to it.
    Put(BatchId),
    /// Stores the payload, and returns its content.
    Store(BatchId),
    /// Returns the content that `Store` would.
    Hash,
    /// Lists and hashes the file or directory whose path is the payload.
    ListInput,
    /// Stores the files at these paths, which must still have these contents.
    StoreInputs(BatchId, Vec<(Bytes, Content)>),
    /// Moves aside the named paths, and saves the files of the result that is the payload. Each belongs to the first target that
    /// covers it.
    SaveOutputs(BatchId, Vec<OutputTarget>, Vec<Bytes>),
    /// Returns whether all workers that run Python can provide shared values.
    CanShare,
    /// Returns the content as the payload.
    Get(BatchId, Content),
    /// Adds items, and returns the index of the first. That is `first` unless another client has added items.
    Add { id: BatchId, first: u64, items: Vec<Part>, keys: Vec<String> },
    /// Continues an equal named batch, and returns its ID and columns, or null if the name is free.
    Attach { name: String, identity: WorkIdentity, needs: String, limits: Limits },
    /// Returns what other clients are computing for the cache of this batch.
    FindUnfinished(BatchId),
    /// Brings an earlier reply to `FindUnfinished` up to date.
    UpdateUnfinished(Vec<Unfinished>),
    /// Returns the logs of running attempts from these offsets on.
    Output(BatchId, BTreeMap<String, u64>),
    /// Returns the upload with this path as the payload.
    GetUpload(BatchId, String),
    /// Has a batch cancelled instead of removed, so that its results stay until its lease expires.
    Keep(BatchId),
    /// Like `Keep`, for a batch without items, which is closed instead.
    KeepAnchor(BatchId),
    /// Announces a deliberate exit, which also ends cached work.
    Exit,
    /// Waits for results. Each is a row of index, cause, message, worker, whether it is cached, size of the files,
    /// output, log, and the payload for `SaveOutputs`.
    Results { id: BatchId, cursor: u64, wait: Duration },
    /// Returns how many items with these needs the matching workers can run at once.
    Capacity { needs: String, selector: String },
}

/// A request without bulk data.
#[derive(Deserialize)]
enum Call {
    Change(BatchId, Change),
    Find(String),
    /// Returns whether the work of this owner is the caller's own.
    IsOwner(String),
    Status(BatchId),
    CancelItems {
        id: BatchId,
        indexes: Vec<u64>,
        kills: bool,
        cursor: u64,
    },
    Running(BatchId),
    RunningItems(BatchId),
}

/// The next bytes of the payload, stored content, or the key of a held item.
#[derive(Deserialize)]
#[serde(untagged)]
enum Part {
    Inline(usize),
    Stored(Content),
    Held { held: u64 },
}

#[derive(Deserialize)]
struct Settings {
    id: BatchId,
    name: String,
    /// Whether the batch is a queue that starts at once, and ends with this process.
    is_leased: bool,
    python: String,
    /// The name and the size of each upload.
    uploads: Vec<(String, usize)>,
    columns: Vec<String>,
    needs: String,
    selector: String,
    retries: u32,
    timeout: Option<Duration>,
    priority: i32,
    max_running: Option<u32>,
    data_set: Option<String>,
    env: Vec<(String, String)>,
    secrets: Vec<(String, String)>,
    /// Turns the result cache on. Each item must then be added with a key.
    salt: Option<String>,
    refresh: bool,
    notify: bool,
    identity: Option<WorkIdentity>,
    /// Whether the batch only keeps chunks for others to link.
    is_anchor: bool,
}

/// The settings that a later run may change for the remaining items of a named batch.
#[derive(Deserialize)]
struct Limits {
    retries: u32,
    timeout: Option<Duration>,
    priority: i32,
    max_running: Option<u32>,
}

type Reply = Result<(Value, Vec<Bytes>), BatchError>;

/// What happens to a batch when this process ends.
#[derive(Clone, Copy)]
enum Ending {
    Always(Change),
    /// Cached calls go on if their client was killed, and are removed after a deliberate exit.
    CloseIfKilled,
}

impl Ending {
    fn change(self) -> Change {
        match self {
            Self::Always(change) => change,
            Self::CloseIfKilled => Change::Close,
        }
    }
}

struct Bridge {
    connection: Connection,
    /// The handle for all requests, because each one continues the work of a running script.
    batches: Batches,
    /// The leased batches and those that have not been started.
    owned: Mutex<SortedMap<BatchId, Ending>>,
    held: Arc<HeldItems>,
    interpreters: Interpreters,
    input_hashes: InputHashes,
}

/// Serves requests until the socket closes, and then ends the client's unnamed batches.
async fn serve(target: &Target, socket: UnixStream) -> Result<(), Failure> {
    let connection = Connection::open(target).await?;
    let bridge = Bridge {
        held: HeldItems::new(connection.clone()),
        batches: connection.batches.persistent(),
        interpreters: Interpreters::default(),
        input_hashes: InputHashes::default(),
        connection,
        owned: Mutex::default(),
    };
    let (input, output) = socket.into_split();
    let output = tokio::sync::Mutex::new(output);
    let trust_file = target.trust_file().unwrap_or_default().into_os_string().into_encoded_bytes();
    write_frame(&mut *output.lock().await, 0, Ok((Value::Null, vec![trust_file.into()]))).await?;
    let frames = stream::try_unfold(BufReader::new(input), |mut input| async move {
        read_frame(&mut input).await.map(|frame| Some((frame, input)))
    });
    let requests = frames.try_for_each_concurrent(None, |(number, operation, payload)| {
        let (bridge, output) = (&bridge, &output);
        async move {
            let reply = Box::pin(bridge.persist(operation, payload)).await;
            write_frame(&mut *output.lock().await, number, reply).await
        }
    });
    let ended = tokio::select! {
        biased;
        ended = requests => ended,
        () = bridge.renew_leases() => Ok(()),
    };
    if !bridge.connection.is_local() {
        let ending = bridge.for_each_owned(|id, end| bridge.batches.change(id, end));
        tokio::join!(ending, bridge.interpreters.dismiss(&bridge.connection));
    }
    match ended {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(error.into()),
        _ => Ok(()),
    }
}

async fn read_frame(input: &mut BufReader<OwnedReadHalf>) -> io::Result<(u64, Value, Bytes)> {
    let (header_len, payload_len) = (input.read_u32_le().await?, input.read_u64_le().await?);
    let len = usize::try_from(payload_len.saturating_add(header_len.into())).unwrap_or(usize::MAX);
    let mut payload = if len < MAPPED_BYTES_MIN {
        let mut frame = vec![0; len];
        input.read_exact(&mut frame).await?;
        Bytes::from(frame)
    } else {
        let mut frame =
            MmapMut::map_anon(len).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        // The faults of small pages would take longer than the copy.
        #[cfg(target_os = "linux")]
        let _ = frame.advise(memmap2::Advice::HugePage);
        input.read_exact(&mut frame).await?;
        Bytes::from_owner(frame)
    };
    let (number, operation) = serde_json::from_slice(&payload.split_to(header_len as usize))?;
    Ok((number, operation, payload))
}

async fn write_frame(output: &mut OwnedWriteHalf, number: u64, reply: Reply) -> io::Result<()> {
    let (header, pieces) = match reply {
        Ok((value, pieces)) => (json!([number, null, value]), pieces),
        Err(error) => (json!([number, error.kind(), error.to_string()]), Vec::new()),
    };
    let (header, len) = (header.to_string(), pieces.iter().map(|piece| piece.len() as u64).sum::<u64>());
    let mut joined =
        [&(header.len() as u32).to_le_bytes()[..], &len.to_le_bytes(), header.as_bytes()].concat();
    for piece in pieces {
        if piece.len() <= JOINED_BYTES_MAX {
            joined.extend_from_slice(&piece);
        } else {
            output.write_all(&std::mem::take(&mut joined)).await?;
            output.write_all(&piece).await?;
        }
    }
    output.write_all(&joined).await
}

fn invalid(error: impl std::fmt::Display) -> BatchError {
    BatchError::new(BatchErrorKind::Invalid, error)
}

fn storage(error: ContentError) -> BatchError {
    BatchError::new(BatchErrorKind::Storage, error)
}

async fn store(to: &Connection, id: BatchId, payload: &Bytes) -> Result<Value, BatchError> {
    let chunks = if payload.len() > CHUNK_BYTES { to.uplink(&()).linked_store(id) } else { to.chunks(id) };
    Ok(json!(Content::write(&chunks, payload).await.map_err(|error| chunks.explain(storage(error)))?))
}

async fn load(from: &Connection, id: BatchId, content: &Content) -> Result<Vec<Bytes>, BatchError> {
    let chunks = from.chunks(id);
    content.stream(&chunks).try_collect().await.map_err(|error| chunks.explain(storage(error)))
}

fn status_json(mut status: Status) -> Result<Value, BatchError> {
    // Python logs only the stalled reasons, and a quota is always the first reason.
    if let Some(activity) = &mut status.activity
        && activity.is_at_quota()
        && let Some(reason) = activity.waiting.first_mut()
    {
        reason.is_stalled = true;
    }

    // JSON cannot hold a critical field.
    status.spec.template.clear();
    status.spec.fields = Default::default();
    status.steps.clear();
    serde_json::to_value(status).map_err(invalid)
}

/// Encodes a result for `SaveOutputs`. One without files or directories is empty.
fn encode_files(end: &ItemEnd) -> Result<Bytes, BatchError> {
    if end.files.is_empty() && end.listings().next().is_none() {
        return Ok(Bytes::new());
    }
    fields::encode(end).map(Bytes::from).map_err(invalid)
}

/// Removes and returns the first `len` bytes of a payload.
fn take(payload: &mut Bytes, len: usize) -> Result<Bytes, BatchError> {
    (len <= payload.len()).then(|| payload.split_to(len)).ok_or_else(|| invalid("the payload is too short"))
}

impl Bridge {
    fn owned(&self) -> MutexGuard<'_, SortedMap<BatchId, Ending>> {
        self.owned.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_ending(&self, id: BatchId, change: Change) -> Value {
        if let Some(end) = self.owned().get_mut(&id) {
            *end = Ending::Always(change);
        }
        Value::Null
    }

    /// Sends a request for each owned batch. Readers of the batch report its errors.
    async fn for_each_owned<F: Future>(&self, request: impl Fn(BatchId, Change) -> F) {
        let requests: Vec<_> = self.owned().iter().map(|(id, end)| request(*id, end.change())).collect();
        let _ = timeout(CLEANUP_TIMEOUT, join_all(requests)).await;
    }

    /// Renews the leases here, because a Python thread can wait for the interpreter's lock for any time.
    async fn renew_leases(&self) {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            self.for_each_owned(|id, _| self.batches.renew(id)).await;
        }
    }

    /// Runs an operation. One that reads or adds to existing work outlasts an outage for as long as that work does.
    async fn persist(&self, operation: Value, payload: Bytes) -> Reply {
        let deadline = Instant::now() + LEASE;
        loop {
            let operation = Operation::deserialize(&operation).map_err(invalid)?;
            let persists = matches!(
                operation,
                Operation::Add { .. }
                    | Operation::Results { .. }
                    | Operation::Get(..)
                    | Operation::Put(_)
                    | Operation::Store(_)
                    | Operation::StoreInputs(..)
                    | Operation::SaveOutputs(..)
            );

            let reply = self.run(operation, payload.clone()).await;
            let is_outage = |error: &BatchError| error.kind() == BatchErrorKind::Unavailable;
            if !(persists && reply.as_ref().is_err_and(is_outage) && Instant::now() < deadline) {
                return reply;
            }
        }
    }

    async fn run(&self, operation: Operation, payload: Bytes) -> Reply {
        let connection = &self.connection;
        let value = match operation {
            Operation::Call(request) => self.call(request).await?,
            Operation::Create(settings) => self.create(connection, *settings, payload).await?,
            Operation::Put(id) => match self.held.hold(id, &payload) {
                Some(key) => json!({ "held": key }),
                None => store(connection, id, &payload).await?,
            },
            Operation::Store(id) => store(connection, id, &payload).await?,
            Operation::Hash => json!(Content::write(&Discard, &payload).await.map_err(storage)?),
            Operation::ListInput => return Box::pin(self.input_hashes.list(&payload)).await,
            Operation::StoreInputs(id, files) => json!(Box::pin(store_inputs(connection, id, &files)).await?),
            Operation::SaveOutputs(id, targets, deleted) => {
                retire_outputs(&deleted, &targets).await?;
                let end = if payload.is_empty() {
                    ItemEnd::default()
                } else {
                    fields::decode(&payload).map_err(invalid)?
                };
                Box::pin(save_outputs(connection, id, &end, &targets)).await?
            }
            Operation::CanShare => json!(self.can_share().await),
            Operation::Get(id, content) => return Ok((Value::Null, load(connection, id, &content).await?)),
            Operation::Add { id, first, items, keys } => {
                json!(self.add((id, first), items, keys, payload).await?)
            }
            Operation::Attach { name, identity, needs, limits } => {
                let Limits { retries, timeout, priority, max_running } = limits;
                let (needs, retries, priority) =
                    (needs.parse().map_err(invalid)?, Some(retries), Some(priority));
                let patch = Patch { needs, retries, timeout, max_running, priority, ..Patch::default() };
                json!(
                    Box::pin(attach(connection, &name, identity, patch))
                        .await?
                        .map(|it| (it.id, it.spec.columns))
                )
            }
            Operation::FindUnfinished(id) => {
                let own = self.owned().keys().copied().collect();
                json!(Box::pin(Unfinished::find(connection, id, own)).await)
            }
            Operation::UpdateUnfinished(batches) => {
                let updated = join_all(batches.into_iter().map(|it| it.update(connection))).await;
                json!(Vec::from_iter(updated.into_iter().flatten()))
            }
            Operation::Output(id, offsets) => {
                let (rows, pieces) = call_output::poll(connection, id, &offsets).await;
                return Ok((rows.into(), pieces));
            }
            Operation::GetUpload(id, path) => {
                return Ok((Value::Null, self.upload(connection, id, &path).await?));
            }
            Operation::Keep(id) => self.set_ending(id, Change::Cancel),
            Operation::KeepAnchor(id) => self.set_ending(id, Change::Close),
            Operation::Exit => {
                for end in self.owned().values_mut().filter(|end| matches!(end, Ending::CloseIfKilled)) {
                    *end = Ending::Always(Change::Remove);
                }
                Value::Null
            }
            Operation::Results { id, cursor, wait } => return self.results(id, cursor, wait).await,
            Operation::Capacity { needs, selector } => json!(self.capacity(&needs, &selector).await?),
        };
        Ok((value, Vec::new()))
    }

    async fn add(
        &self,
        (id, first): (BatchId, u64),
        parts: Vec<Part>,
        keys: Vec<String>,
        mut payload: Bytes,
    ) -> Result<u64, BatchError> {
        let item = |(part, index)| match part {
            Part::Inline(len) => Ok(Item::new(vec![take(&mut payload, len)?], None)),
            Part::Stored(content) => Ok(Item::new(vec![Bytes::new()], Some(content))),
            Part::Held { held } => self.held.place(held, index).ok_or_else(|| invalid("the batch has ended")),
        };
        let mut items: Vec<_> =
            parts.into_iter().zip(first..).map(item).collect::<Result<_, BatchError>>()?;
        for (item, key) in items.iter_mut().zip(keys) {
            // The second value is reserved for the size of a held item.
            item.values.extend([Bytes::new(), key.into()]);
        }

        // Python cuts the pages, because it must know the index of each call before it sends it.
        Writer::new(&self.batches, id, None).add_page(id, first.into(), Items::List(items), false).await
    }

    /// Turns the result cache on for a batch.
    async fn use_cache(&self, spec: &mut Spec, salt: &str) -> Result<(), BatchError> {
        if let Some(cluster) = &self.connection.embedded {
            cluster.open_cache().await.map_err(invalid)?;
        }
        spec.fields.set(&CacheSalt::new(salt)).and_then(|()| spec.fields.set(&ItemKeys)).map_err(invalid)
    }

    /// Returns the pieces of one of a batch's uploads, or none if there is no such upload.
    async fn upload(&self, from: &Connection, id: BatchId, path: &str) -> Result<Vec<Bytes>, BatchError> {
        let status = self.batches.status(id, Duration::ZERO).await?;
        if status.spec.template.is_empty() {
            let message = format!(
                "reading the calls of {} needs permission to run the class {CLASS}",
                status.spec.name
            );
            return Err(BatchError::new(BatchErrorKind::Denied, message));
        }

        let Command { uploads, .. } = postcard::from_bytes(&status.spec.template)
            .map_err(|_| invalid("the batch has no valid command"))?;
        let content = uploads.into_iter().find(|it| it.path == path).map(|it| it.content).unwrap_or_default();
        load(from, id, &content).await
    }

    async fn call(&self, call: Call) -> Result<Value, BatchError> {
        let batches = &self.batches;
        match call {
            Call::Change(id, change) => self.change(id, change).await.map(|()| Value::Null),
            Call::Find(name) => status_json(batches.find(&name).await?),
            Call::IsOwner(owner) => {
                let IdentityView { name, user, .. } =
                    self.connection.cx.invoke(GetIdentity {}).await.map_err(invalid)?;
                // The work of those who hold the cluster's secret has the owner `(secret)`.
                Ok(json!(owner == name || owner == format!("({name})") || user == Some(owner)))
            }
            Call::Status(id) => status_json(batches.status(id, Duration::ZERO).await?),
            Call::CancelItems { id, indexes, kills, cursor } => {
                Ok(json!(batches.cancel_items(id, indexes, kills, cursor).await?))
            }
            Call::Running(id) => Ok(json!(batches.running_indexes(id).await?)),
            Call::RunningItems(id) => Ok(json!(batches.running_items(id, ALL_ITEMS).await?.items)),
        }
    }

    async fn change(&self, id: BatchId, change: Change) -> Result<(), BatchError> {
        let is_end = matches!(change, Change::Remove | Change::Cancel | Change::Close);
        if is_end {
            self.held.close(id);
            self.interpreters.forget_batch(id);
        }

        // The lease of a batch that could not be removed must expire.
        let outcome = self.batches.change(id, change).await;
        if is_end || (matches!(change, Change::Start(_)) && outcome.is_ok()) {
            self.owned().remove(&id);
        }
        outcome
    }

    async fn create(
        &self,
        to: &Connection,
        settings: Settings,
        mut payload: Bytes,
    ) -> Result<Value, BatchError> {
        let Settings { id, is_leased, columns, selector, retries, timeout, priority, .. } = settings;
        let words = vec![Word(vec![Piece::Text(settings.python.into())])];
        let (mut command, mut large) = (Command { words, ..Command::default() }, Vec::new());
        let mut inline_bytes = 0;
        for (path, len) in settings.uploads {
            let bytes = take(&mut payload, len)?;
            let mut content = Content::Inline(bytes.clone());
            if len > INLINE_UPLOAD_MAX || inline_bytes + len > INLINE_TOTAL_MAX {
                content = Content::write(&Discard, &bytes).await.map_err(storage)?;
                large.push(bytes);
            } else {
                inline_bytes += len;
            }
            command.uploads.push(NamedFile { path: path.into(), is_executable: false, content });
        }
        // The calls of a killed client go on if a later run can find their results in the cache.
        let outlasts = is_leased && settings.salt.is_some();
        if is_leased && !outlasts && settings.data_set.is_none() {
            self.held.open(id);
        }
        command
            .environment
            .extend(settings.env.into_iter().map(|it| (it.0, Word(vec![Piece::Text(it.1.into())]))));
        self.interpreters.note_batch(id, &command);
        let secrets = settings.secrets.iter().map(|(variable, source)| SecretRef::new(variable, source));
        let defaults = Spec::new(settings.name, ClassId { name: CLASS.into(), version: 1 });
        let mut spec = Box::new(Spec {
            template: postcard::to_vec(&command).map_err(invalid)?.into(),
            needs: settings.needs.parse().map_err(invalid)?,
            lease: is_leased.then_some(LEASE),
            max_running: settings.max_running,
            data_set: settings.data_set,
            secrets: secrets.collect::<Result<_, _>>().map_err(invalid)?,
            columns,
            selector,
            retries,
            timeout,
            priority,
            ..defaults
        });
        settings.is_anchor.then(|| spec.sync_chunks()).transpose()?;
        settings.identity.iter().try_for_each(|identity| spec.fields.set(identity)).map_err(invalid)?;
        if let Some(salt) = &settings.salt {
            self.use_cache(&mut spec, salt).await?;
            if settings.refresh {
                spec.fields.set(&Refresh).map_err(invalid)?;
            }
        }
        if settings.notify && !is_leased {
            spec.fields.set(&Notify(true)).map_err(invalid)?;
        }

        // An open batch accepts chunks, and gets no items until its uploads are stored.
        let mut writer = Writer::new(&self.batches, id, is_leased.then_some(Start { is_open: true }));
        self.owned()
            .insert(id, if outlasts { Ending::CloseIfKilled } else { Ending::Always(Change::Remove) });
        let warnings = writer.create(id, *spec, &mut stream::empty()).await?;
        for bytes in large {
            store(to, id, &bytes).await?;
        }
        Ok(json!(warnings))
    }

    async fn results(&self, id: BatchId, cursor: u64, wait: Duration) -> Reply {
        let mut reader = ResultReader::new(&self.batches, id, Filter::Final, cursor);
        reader.wait = wait;
        let page = reader.next().await?.expect("a new reader returns at least one page");

        let mut rows = Vec::new();
        let mut pieces = Vec::new();
        let mut part = |content| match content {
            Content::Inline(bytes) => {
                let len = bytes.len();
                pieces.push(bytes);
                json!(len)
            }
            stored => json!(stored),
        };
        for result in page.results {
            self.held.release(id, result.index);
            self.interpreters.note_result(id, &result.worker);

            let is_cached = result.is_cached();
            let mut end = result.end;
            let (cause, message) = end.failure.take().map(|it| (it.cause.to_string(), it.message)).unzip();
            let output = part(std::mem::take(&mut end.output));
            let log = part(std::mem::take(&mut end.log));
            let file_bytes = end.files.iter().map(|file| file.content.size()).fold(0, u64::saturating_add);
            let files = part(Content::Inline(encode_files(&end)?));
            rows.push(json!([
                result.index,
                cause,
                message,
                result.worker.as_str(),
                is_cached,
                file_bytes,
                output,
                log,
                files
            ]));
        }
        Ok((json!([rows, reader.cursor(), page.is_end]), pieces))
    }

    async fn can_share(&self) -> bool {
        let Ok(snapshot) = self.connection.cx.after_failover().await.snapshot().await else { return false };
        snapshot.nodes.nodes.iter().all(|node| {
            let classes = || node.classes.iter().filter_map(|class| Some(class.rsplit_once('/')?.0));
            classes().all(|class| class != CLASS) || SHARED_VALUES.is_in(infer_release(classes()))
        })
    }

    async fn capacity(&self, needs: &str, selector: &str) -> Result<u64, BatchError> {
        let needs: Resources = needs.parse().map_err(invalid)?;
        let selector: Selector = selector.parse().map_err(invalid)?;
        let snapshot = self.connection.cx.after_failover().await.snapshot().await;
        let snapshot =
            snapshot.map_err(|error| BatchError::new(BatchErrorKind::Unavailable, error.message))?;
        let mut slots = 0_u64;
        for node in &snapshot.nodes.nodes {
            let classes = || node.classes.iter().filter_map(|class| Some(class.rsplit_once('/')?.0));
            let is_ready = node.status == NodeStatus::Ready && classes().any(|class| class == CLASS);
            if is_ready && selector.matches(&node.labels) {
                slots = slots.saturating_add(Resources::from_class_names(classes()).fits(&needs));
            }
        }
        Ok(slots)
    }
}
