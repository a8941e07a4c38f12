//! Receives the large items that clients keep in memory instead of storing them.
//!
//! An attempt requests its item through the batch's scheduler. The client then starts a task of this class with the
//! request's token, and sends the item to that task in one transfer.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::sync::Mutex;
use std::time::Duration;

use phalanx_jobs::items::{Cause, InputRequest, ItemFailure, ItemRun};
use phalanx_jobs::{TaskContext, Transfer};
use rustix::fs::{FallocateFlags, fallocate};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::Python;
use crate::items::blocking;
use crate::process::items::directory::{Owner, as_path};
use crate::process::items::site::Site;
use crate::process::items::{files, lock};

/// The time after which a request is repeated, and the number of requests after which the item returns to the pool.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
const REQUESTS_MAX: u32 = 30;

/// The time without data after which a transfer is replaced.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A transfer, and the sender whose drop ends its task.
type Delivery = (Transfer, oneshot::Sender<()>);

/// The attempts that wait for their items, by token.
#[derive(Default)]
pub(super) struct Deliveries(Mutex<BTreeMap<u128, mpsc::Sender<Delivery>>>);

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
        let (guard, ended) = oneshot::channel();
        if transfer.is_some_and(|transfer| attempt.try_send((transfer, guard)).is_ok()) {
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
        while let Some((transfer, _task)) = self.request(run, &mut requests).await? {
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
                run.store.request_input(InputRequest { index: run.index, token }).await?;
                sleep(REQUEST_INTERVAL).await;
            }
            Ok(None)
        };
        tokio::select! {
            biased;
            delivery = deliveries.recv() => Ok(delivery),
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
async fn write(file: File, mut transfer: Transfer, len: u64) -> Result<bool, ItemFailure> {
    // Writes to allocated blocks take a third less time. If this fails for lack of space, they do too.
    let mut file = blocking(move || {
        let _ = fallocate(&file, FallocateFlags::KEEP_SIZE, 0, len);
        Ok(file)
    })
    .await?;
    let mut written = 0;
    loop {
        match timeout(STALL_TIMEOUT, transfer.next()).await {
            Ok(Some(Ok(piece))) if written + piece.len() as u64 <= len => {
                written += piece.len() as u64;
                file = files::append(file, piece).await?;
            }
            end => return Ok(matches!(end, Ok(None)) && written == len),
        }
    }
}
