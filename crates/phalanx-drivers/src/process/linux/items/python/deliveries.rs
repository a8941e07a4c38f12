//! Receives the large items that clients keep in memory instead of storing them.
//!
//! An attempt requests its item through the batch's scheduler. The client sends it over a direct connection. Failing
//! that, it starts a task of this class with the request's token, and sends the item to that task in one transfer.

use std::fs::File;
use std::io::{Read, Write};
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::TaskContext;
use phalanx_jobs::items::{Cause, InputRequest, ItemFailure, ItemRun};
use rustix::fs::{FallocateFlags, fallocate};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::Python;
use crate::items::blocking;
use crate::process::linux::items::directory::{Owner, as_path};
use crate::process::linux::items::site::Site;
use crate::process::linux::items::{files, lock};

/// The time after which a request is repeated, and the number of requests after which the item returns to the pool.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
const REQUESTS_MAX: u32 = 30;

/// The time without data after which a transfer is replaced.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The number of received pieces that are written in one go.
const WRITE_PIECES_MAX: usize = 8;

/// The pieces of an item. `None` reports a failed transfer.
type Delivery = BoxStream<'static, Option<Bytes>>;

/// The attempts that wait for their items, by token.
#[derive(Default)]
pub(super) struct Deliveries(Mutex<SortedMap<u128, mpsc::Sender<Delivery>>>);

/// Returns the size of an item that its client has kept.
pub(super) fn held_len(run: &ItemRun) -> Option<u64> {
    Some(u64::from_le_bytes(*run.item.values.get(1)?.first_chunk()?))
}

impl Deliveries {
    /// Passes a task's transfer to the attempt that waits for `token`, if there is one.
    pub(super) async fn accept(&self, cx: &TaskContext<Python>, token: u128) {
        let Some(attempt) = lock(&self.0).get(&token).cloned() else { return };
        let transfer = tokio::select! {
            biased;
            () = attempt.closed() => None,
            transfer = cx.transfer() => transfer,
        };
        let Some(transfer) = transfer else { return };
        let (guard, ended) = oneshot::channel::<()>();
        let pieces = stream::unfold(transfer, |mut it| async move { Some((it.next().await?.ok(), it)) });
        // The task must last as long as the stream.
        if attempt.try_send(pieces.inspect(move |_| _ = guard.is_closed()).boxed()).is_ok() {
            drop(attempt);
            let _ = ended.await;
        }
    }

    /// Writes the item of `len` bytes to the new file `path`.
    pub(super) async fn stage(
        &self,
        site: &Site,
        (path, len): (&'static [u8], u64),
        run: &ItemRun,
        owner: Owner,
    ) -> Result<(), ItemFailure> {
        files::check_capacity(site, len)?;
        let mut requests = 0..REQUESTS_MAX;
        while let Some(transfer) = self.request(run, &mut requests).await? {
            if write(files::create(site, path, false, owner).await?, transfer, len).await? {
                return Ok(());
            }
            let directory = site.directory.clone();
            let (parent, path) = (as_path(path).parent().unwrap_or(as_path(path)), as_path(path));
            blocking(move || directory.descend(parent, None)?.remove(path)).await?;
        }
        // A draining worker refuses the client's task, so another worker must get the item.
        Err(ItemFailure::new(Cause::Shortage, "the client cannot send the call's arguments"))
    }

    /// Requests the item until the client begins a transfer, or `requests` is used up.
    async fn request(
        &self,
        run: &ItemRun,
        requests: &mut std::ops::Range<u32>,
    ) -> Result<Option<Delivery>, ItemFailure> {
        let mut random = [0; 16];
        let token = move || File::open("/dev/urandom")?.read_exact(&mut random).map(|()| random);
        let (token, (sender, mut deliveries)) =
            (u128::from_le_bytes(blocking(token).await?), mpsc::channel(1));
        lock(&self.0).insert(token, sender);
        let _registration = Registration(self, token);
        let repeat = async {
            for _ in requests {
                // The item returns to the pool, so that an absent client occupies no resources.
                let requested = run.store.request_input(InputRequest { index: run.index, token }).await;
                requested.map_err(|error| ItemFailure::new(Cause::Shortage, &error.0))?;
                sleep(REQUEST_INTERVAL).await;
            }
            Ok(None)
        };
        tokio::select! {
            biased;
            delivery = deliveries.recv() => Ok(delivery),
            pieces = run.store.receive_input(token) => Ok(Some(pieces.map(Some).boxed())),
            ended = repeat => ended,
        }
    }
}

/// Withdraws a token when it is dropped.
struct Registration<'a>(&'a Deliveries, u128);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        lock(&self.0.0).remove(&self.1);
    }
}

/// Writes a transfer to a file, and returns whether it was complete and had `len` bytes.
async fn write(file: File, transfer: Delivery, len: u64) -> Result<bool, ItemFailure> {
    // Writes to allocated blocks take a third less time. If this fails for lack of space, they do too.
    let mut file = blocking(move || {
        let _ = fallocate(&file, FallocateFlags::KEEP_SIZE, 0, len);
        Ok(file)
    })
    .await?;
    let (mut groups, mut written) = (transfer.ready_chunks(WRITE_PIECES_MAX), 0);
    while let Ok(group) = timeout(STALL_TIMEOUT, groups.next()).await {
        let Some(group) = group else { return Ok(written == len) };
        let Some(pieces) = group.into_iter().collect::<Option<Vec<_>>>() else { break };
        written += pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
        if written > len {
            break;
        }
        file = blocking(move || pieces.iter().try_for_each(|piece| file.write_all(piece)).map(|()| file))
            .await?;
    }
    Ok(false)
}
