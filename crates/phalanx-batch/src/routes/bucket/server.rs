//! Serves the calls of control nodes on a worker.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Spawn, fields};
use phalanx_jobs::items::s3::{Bucket, S3Access, S3Error, Terms, Upload, Written};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::protocol::{Call, ListedFile, Request, Response};
use super::{NO_ENDPOINTS, handle_of, profile};

/// How long a failed request is repeated. The control node then shows the error, and calls again.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// The same for an [urgent](Call::is_urgent) call.
const URGENT_RETRY_TIMEOUT: Duration = Duration::from_secs(1);

/// How long an upload waits for its next bytes, before it assumes that its control node is gone.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The sender of the encoded `Result<Response, S3Error>`.
struct Reply(oneshot::Sender<Bytes>);

impl Reply {
    fn send(self, response: &Result<Response, S3Error>) {
        // A caller that has given up starts again.
        let _ = self.0.send(fields::encode(response).unwrap_or_default().into());
    }
}

fn ended() -> S3Error {
    S3Error::Unavailable("the upload was interrupted".to_owned())
}

pub(crate) struct Server {
    pub(crate) access: Option<Arc<dyn S3Access>>,
    spawn: Arc<dyn Spawn>,
    /// The uploads in flight, by their IDs.
    uploads: SortedMap<u64, mpsc::Sender<(Bytes, Reply)>>,
}

impl Server {
    pub(crate) fn new(access: Option<Arc<dyn S3Access>>, spawn: Arc<dyn Spawn>) -> Self {
        Self { access, spawn, uploads: SortedMap::new() }
    }

    fn inbox(&mut self, id: u64, first: Bytes, reply: Reply) -> Inbox {
        // The control node waits for each response.
        let (sender, calls) = mpsc::channel(1);
        self.uploads.insert(id, sender);
        Inbox { first: Some(first), reply: Some(reply), calls }
    }

    /// Starts to serve a call.
    pub(crate) fn serve(&mut self, call: Call, reply: oneshot::Sender<Bytes>) {
        let Call { keys, bucket, is_urgent, request } = call;
        let reply = Reply(reply);
        self.uploads.retain(|_, upload| !upload.is_closed());

        let access = self.access.clone();
        let retry_timeout = if is_urgent { URGENT_RETRY_TIMEOUT } else { RETRY_TIMEOUT };
        let open = move || {
            let access = access.ok_or_else(|| S3Error::NotAllowed(NO_ENDPOINTS.to_owned()))?;
            access.open(profile(&keys), &bucket, retry_timeout)
        };

        match request {
            Request::CheckWritable { prefix } => self.spawn.spawn_user(Box::pin(async move {
                let checked = async { open()?.check_writable(&prefix).await }.await;
                reply.send(&checked.map(|()| Response::Writable));
            })),
            Request::List { prefix, token } => self.spawn.spawn_user(Box::pin(async move {
                let page = async { list(&*open()?, &prefix, token.as_deref()).await }.await;
                reply.send(&page);
            })),
            Request::Put { id, upload, bytes } => {
                let inbox = self.inbox(id, bytes, reply);
                self.spawn.spawn_user(Box::pin(async move { inbox.upload(open(), &upload, None).await }));
            }
            Request::PutOnTerms { id, upload, terms, bytes } => {
                let inbox = self.inbox(id, bytes, reply);
                self.spawn
                    .spawn_user(Box::pin(async move { inbox.upload(open(), &upload, Some(terms)).await }));
            }
            Request::Continue { id, bytes } => match self.uploads.get(&id).map(mpsc::Sender::try_reserve) {
                Some(Ok(slot)) => slot.send((bytes, reply)),
                _ => reply.send(&Err(ended())),
            },
        }
    }
}

async fn list(bucket: &dyn Bucket, prefix: &str, token: Option<&str>) -> Result<Response, S3Error> {
    let page = bucket.list(prefix, token).await?;
    let files = page.objects.iter().map(|(object, modified)| ListedFile {
        path: object.key.strip_prefix(prefix).unwrap_or(&object.key).to_owned(),
        handle: handle_of(bucket.location(), object),
        modified: *modified,
    });
    Ok(Response::Page { files: files.collect(), next: page.next })
}

/// The calls that carry the bytes of one upload. Each is answered once the upload needs more, or has ended.
struct Inbox {
    first: Option<Bytes>,
    /// The call that has not been answered yet.
    reply: Option<Reply>,
    calls: mpsc::Receiver<(Bytes, Reply)>,
}

impl Inbox {
    async fn upload(
        mut self,
        bucket: Result<Arc<dyn Bucket>, S3Error>,
        upload: &Upload,
        terms: Option<Terms>,
    ) {
        let body =
            stream::unfold(&mut self, |inbox| async move { Some((inbox.next().await, inbox)) }).boxed();
        let mut written = async move { bucket?.put(upload, terms.unwrap_or_default(), body).await }.await;

        // A control node that sends no terms does not know this variant.
        if terms.is_none() && written == Ok(Written::Superseded) {
            written = Ok(Written::Replaced);
        }

        // An earlier part may fail while the next bytes are in flight.
        if self.reply.is_none() {
            let _ = self.next().await;
        }
        if let Some(reply) = self.reply {
            reply.send(&written.map(Response::Written));
        }
    }

    async fn next(&mut self) -> Result<Bytes, S3Error> {
        if let Some(bytes) = self.first.take() {
            return Ok(bytes);
        }
        if let Some(reply) = self.reply.take() {
            reply.send(&Ok(Response::Incomplete));
        }

        let Ok(Some((bytes, reply))) = timeout(IDLE_TIMEOUT, self.calls.recv()).await else {
            self.calls.close();
            return Err(ended());
        };
        self.reply = Some(reply);
        Ok(bytes)
    }
}
