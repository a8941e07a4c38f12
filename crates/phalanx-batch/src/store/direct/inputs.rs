//! Sends an input that a client has kept straight to the attempt that has requested it.
//!
//! The connection's ticket names the batch and the request's token, so the connection carries only the input's bytes.
//! TLS protects them, and the attempt checks their number.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, BoxStream, StreamExt};
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::BatchId;
use phalanx_node::internal::{ByteStream, Seams, TicketDialler};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::connections::{DIAL_TIMEOUT, FIREWALL_WAIT};
use super::lock;
use super::protocol::Target;

/// Aligned writes let the page cache use large pages, which are faster to fill, map and free.
const PIECE_BYTES: usize = 512 << 10;

/// The number of received pieces that may wait for the attempt.
const PIECES_MAX: usize = 4;

/// How long a client waits for the worker to accept one piece.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

type Waiter = oneshot::Sender<mpsc::Receiver<Bytes>>;

/// The attempts of a worker that wait for a connection, by batch and token.
#[derive(Default)]
pub(super) struct Inputs(Mutex<SortedMap<(BatchId, u128), Waiter>>);

impl Inputs {
    /// Waits for the first connection with this batch and token, and returns its bytes.
    pub(super) async fn receive(&self, batch: BatchId, token: u128) -> BoxStream<'static, Bytes> {
        let (waiter, connected) = oneshot::channel();
        lock(&self.0).retain(|_, waiter| !waiter.is_closed());
        lock(&self.0).insert((batch, token), waiter);
        let Ok(mut pieces) = connected.await else { return stream::empty().boxed() };
        stream::poll_fn(move |cx| pieces.poll_recv(cx)).boxed()
    }

    /// Passes a connection's bytes to the attempt that waits for them, until either ends.
    pub(super) async fn serve(&self, batch: BatchId, token: u128, mut io: Box<dyn ByteStream>) -> Option<()> {
        let (sender, pieces) = mpsc::channel(PIECES_MAX);
        lock(&self.0).remove(&(batch, token))?.send(pieces).ok()?;
        let forward = async {
            let mut piece = BytesMut::with_capacity(PIECE_BYTES);
            while io.read_buf(&mut piece).await.ok()? > 0 {
                if piece.len() == piece.capacity() {
                    sender.send(piece.freeze()).await.ok()?;
                    piece = BytesMut::with_capacity(PIECE_BYTES);
                }
            }
            sender.send(piece.freeze()).await.ok()?;
            io.shutdown().await.ok()
        };
        tokio::select! {
            biased;
            forwarded = forward => forwarded,
            () = sender.closed() => None,
        }
    }
}

/// Sends `input` over the real network, with the response to a `Request::InputRoute`. Returns `None` unless the worker
/// has received all of it.
pub async fn send_input(route: &[u8], input: &[u8]) -> Option<()> {
    static DIALLER: LazyLock<Option<TicketDialler>> = LazyLock::new(|| TicketDialler::new(&Seams::real()));
    let Target { host, ticket, .. } = postcard::from_bytes(route).ok()?;
    let is_connected = AtomicBool::new(false);
    let dial = DIALLER.as_ref()?.dial(host.0, &ticket, || is_connected.store(true, Relaxed));
    let give_up = async {
        sleep(FIREWALL_WAIT).await;
        if is_connected.load(Relaxed) {
            sleep(DIAL_TIMEOUT).await;
        }
    };
    let mut io = tokio::select! {
        biased;
        dialled = dial => dialled.ok()?,
        () = give_up => return None,
    };
    for piece in input.chunks(PIECE_BYTES) {
        timeout(STALL_TIMEOUT, io.write_all(piece)).await.ok()?.ok()?;
    }
    // The worker confirms by closing the TLS session gracefully.
    let confirmation = async { io.shutdown().await.and(io.read(&mut [0]).await) };
    timeout(STALL_TIMEOUT, confirmation).await.ok()?.ok().map(drop)
}
