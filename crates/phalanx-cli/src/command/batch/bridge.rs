//! `phalanx batch bridge`: the Python package's connection to a cluster.
//!
//! Standard input is a Unix socket that carries frames in both directions: the size of a JSON header in four bytes,
//! the size of a payload in eight, both little-endian, and then the two. Requests run concurrently, and a reply has
//! its request's number. The first reply is this program's version. The format is private to one release.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures_util::future::join_all;
use futures_util::{TryStreamExt, stream};
use memmap2::MmapMut;
use phalanx::{BatchError, BatchErrorKind, JobClass, NodeStatus};
use phalanx_base::Resources;
use phalanx_batch::internal::{Change, Filter, Items, Request, Response, Spec, Start, WAIT_MAX};
use phalanx_jobs::items::{
    BatchId, CHUNK_BYTES, Command, Content, ContentError, Item, NamedFile, Piece, Word,
};
use phalanx_jobs::wire::ClassId;
use phalanx_placement::Selector;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::{sleep, timeout};

use super::connection::{Connection, unexpected};
use super::content::Discard;
use super::held_items::{HeldItems, Python};
use super::local::{Local, Options};
use super::submit::CLEANUP_TIMEOUT;
use crate::exit::Failure;
use crate::target::Target;

/// The job class that runs Python calls.
const CLASS: &str = Python::NAME;

/// How long an unnamed batch outlives a bridge that cannot remove it, and the interval between renewals.
const LEASE: Duration = Duration::from_secs(60);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);

/// The size up to which an upload is part of the spec, which saves the round trips of storing it.
const INLINE_UPLOAD_MAX: usize = 64 << 10;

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
    Call(Box<Request>),
    /// Creates a batch. The payload holds its uploads.
    Create(Box<Settings>),
    /// Stores or holds the payload, and returns the `Part` that refers to it.
    Put(BatchId),
    /// Returns the content as the payload.
    Get(BatchId, Content),
    /// Adds items, and returns the index of the first. That is `first` unless another client has added items.
    Add { id: BatchId, first: u64, items: Vec<Part> },
    /// Waits for results. Each is a row of index, cause, message, worker, output and log.
    Results { id: BatchId, cursor: u64, wait: Duration },
    /// Returns how many items with these needs the matching workers can run at once.
    Capacity { needs: String, selector: String },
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
}

type Reply = Result<(Value, Vec<Bytes>), BatchError>;

struct Bridge {
    connection: Connection,
    /// The batches that end with this process: the leased ones, and those that have not been started.
    owned: Mutex<BTreeSet<BatchId>>,
    held: Arc<HeldItems>,
}

/// Serves requests until the socket closes, and then removes the client's unnamed batches.
async fn serve(target: &Target, socket: UnixStream) -> Result<(), Failure> {
    let connection = Connection::open(target).await?;
    let bridge = Bridge { held: HeldItems::new(connection.renewed()), connection, owned: Mutex::default() };
    let (input, output) = socket.into_split();
    let output = tokio::sync::Mutex::new(output);
    write_frame(&mut *output.lock().await, 0, Ok((json!(env!("CARGO_PKG_VERSION")), Vec::new()))).await?;
    let frames = stream::try_unfold(BufReader::new(input), |mut input| async move {
        read_frame(&mut input).await.map(|frame| Some((frame, input)))
    });
    let requests = frames.try_for_each_concurrent(None, |(number, operation, payload)| {
        let (bridge, output) = (&bridge, &output);
        async move {
            let reply = Box::pin(bridge.run(operation, payload)).await;
            write_frame(&mut *output.lock().await, number, reply).await
        }
    });
    let ended = tokio::select! {
        biased;
        ended = requests => ended,
        () = bridge.renew_leases() => Ok(()),
    };
    if !bridge.connection.is_local {
        bridge.for_each_owned(|id| Request::Change(id, Change::Remove)).await;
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

/// Removes and returns the first `len` bytes of a payload.
fn take(payload: &mut Bytes, len: usize) -> Result<Bytes, BatchError> {
    (len <= payload.len()).then(|| payload.split_to(len)).ok_or_else(|| invalid("the payload is too short"))
}

impl Bridge {
    fn owned(&self) -> MutexGuard<'_, BTreeSet<BatchId>> {
        self.owned.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request for each owned batch. Readers of the batch report its errors.
    async fn for_each_owned(&self, request: fn(BatchId) -> Request) {
        let requests: Vec<_> = self.owned().iter().map(|id| self.connection.call(request(*id))).collect();
        let _ = timeout(CLEANUP_TIMEOUT, join_all(requests)).await;
    }

    /// Renews the leases here, because a Python thread can wait for the interpreter's lock for any time.
    async fn renew_leases(&self) {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            self.for_each_owned(Request::Renew).await;
        }
    }

    async fn run(&self, operation: Value, mut payload: Bytes) -> Reply {
        let connection = &self.connection.renewed();
        let value = match serde_json::from_value(operation).map_err(invalid)? {
            Operation::Call(request) => self.call(*request).await?,
            Operation::Create(settings) => self.create(connection, *settings, payload).await?,
            Operation::Put(id) => match self.held.hold(id, &payload) {
                Some(key) => json!({ "held": key }),
                None => {
                    let chunks = connection.chunks(id);
                    let chunks = if payload.len() > CHUNK_BYTES { chunks.linked() } else { chunks };
                    json!(Content::write(&chunks, &payload).await.map_err(storage)?)
                }
            },
            Operation::Get(id, content) => {
                let chunks = connection.chunks(id);
                let pieces = content.stream(&chunks).try_collect().await.map_err(storage)?;
                return Ok((Value::Null, pieces));
            }
            Operation::Add { id, first, items } => {
                let item = |(part, index)| match part {
                    Part::Inline(len) => Ok(Item { values: vec![take(&mut payload, len)?], file: None }),
                    Part::Stored(content) => Ok(Item { values: vec![Bytes::new()], file: Some(content) }),
                    Part::Held { held } => {
                        self.held.place(held, index).ok_or_else(|| invalid("the batch has ended"))
                    }
                };
                let items =
                    Items::List(items.into_iter().zip(first..).map(item).collect::<Result<_, BatchError>>()?);
                match connection.retry(Request::Add { id, key: first.into(), items, is_last: false }).await? {
                    Response::Added { first, .. } => json!(first),
                    _ => return Err(invalid(unexpected())),
                }
            }
            Operation::Results { id, cursor, wait } => return self.results(id, cursor, wait).await,
            Operation::Capacity { needs, selector } => json!(self.capacity(&needs, &selector).await?),
        };
        Ok((value, Vec::new()))
    }

    async fn call(&self, request: Request) -> Result<Value, BatchError> {
        let (started, removed) = match request {
            Request::Change(id, Change::Start(_)) => (Some(id), None),
            Request::Change(id, Change::Remove) => (None, Some(id)),
            _ => (None, None),
        };
        removed.inspect(|id| self.held.close(*id));
        let response = self.connection.retry(request).await;
        // The lease of a batch that could not be removed must expire.
        if let Some(id) = removed.or(started.filter(|_| response.is_ok())) {
            self.owned().remove(&id);
        }
        let mut response = response?;
        if let Response::Status(status) = &mut response {
            status.spec.template = Bytes::new();
        }
        serde_json::to_value(response).map_err(invalid)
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
        for (path, len) in settings.uploads {
            let bytes = take(&mut payload, len)?;
            let mut content = Content::Inline(bytes.clone());
            if len > INLINE_UPLOAD_MAX {
                content = Content::write(&Discard, &bytes).await.map_err(storage)?;
                large.push(bytes);
            }
            command.uploads.push(NamedFile { path: path.into(), is_executable: false, content });
        }
        if is_leased && settings.data_set.is_none() {
            self.held.open(id);
        }
        let defaults = Spec::new(settings.name, ClassId { name: CLASS.into(), version: 1 });
        let spec = Box::new(Spec {
            template: postcard::to_extend(&command, Vec::new()).map_err(invalid)?.into(),
            needs: settings.needs.parse().map_err(invalid)?,
            lease: is_leased.then_some(LEASE),
            max_running: settings.max_running,
            data_set: settings.data_set,
            columns,
            selector,
            retries,
            timeout,
            priority,
            ..defaults
        });
        // An open batch accepts chunks, and gets no items until its uploads are stored.
        let (items, start) = (Items::List(Vec::new()), is_leased.then_some(Start { is_open: true }));
        self.owned().insert(id);
        let response = to.retry(Request::Create { id, spec, items, start }).await?;
        for bytes in large {
            Content::write(&to.chunks(id), &bytes).await.map_err(storage)?;
        }
        serde_json::to_value(response).map_err(invalid)
    }

    async fn results(&self, id: BatchId, cursor: u64, wait: Duration) -> Reply {
        let request = Request::Results { id, cursor, filter: Filter::Final, wait: wait.min(WAIT_MAX) };
        let Response::Results { results, cursor, is_end, .. } = self.connection.retry(request).await? else {
            return Err(invalid(unexpected()));
        };
        let (mut rows, mut pieces) = (Vec::new(), Vec::new());
        let mut part = |content| match content {
            Content::Inline(bytes) => {
                let len = bytes.len();
                pieces.push(bytes);
                json!(len)
            }
            stored => json!(stored),
        };
        for result in results {
            self.held.release(id, result.index);
            let (cause, message) = result.end.failure.map(|it| (it.cause.to_string(), it.message)).unzip();
            let (output, log) = (part(result.end.output), part(result.end.log));
            rows.push(json!([result.index, cause, message, result.worker.as_str(), output, log]));
        }
        Ok((json!([rows, cursor, is_end]), pieces))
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
