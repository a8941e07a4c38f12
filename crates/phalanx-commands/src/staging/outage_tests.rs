//! Tests of the retry policy that all front ends share, with paused time.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_base::{Spawn, Work};
use phalanx_batch::internal::{Backend, Change, Request, Response, Start};
use phalanx_batch::{BatchError, BatchErrorKind, Batches};
use phalanx_jobs::items::BatchId;
use phalanx_transport::SystemEntropy;
use tokio::time::Instant;

use super::definition::{Definition, LocalAccess};
use super::forecast::finished;
use super::submission::submit;

type Selection = fn(&Request) -> bool;

/// The requests of a submission after its first one.
const LATER_REQUESTS: [Selection; 3] = [
    |request| matches!(request, Request::PutChunk(..)),
    |request| matches!(request, Request::Add { .. }),
    |request| matches!(request, Request::Change(_, Change::Start(_))),
];

/// A backend that fails some requests until a point in time.
struct Outage {
    affects: Selection,
    kind: BatchErrorKind,
    until: Instant,
}

impl Backend for Outage {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, BatchError>> {
        Box::pin(std::future::ready(match request {
            _ if (self.affects)(&request) && Instant::now() < self.until => {
                Err(BatchError::new(self.kind, "refused"))
            }
            Request::Create { .. } => Ok(Response::Warnings(Vec::new())),
            Request::Add { .. } => Ok(Response::Added { first: 0, is_repeated: false }),
            _ => Ok(Response::Done),
        }))
    }
}

struct Runtime;

impl Spawn for Runtime {
    fn spawn(&self, work: Work) {
        drop(tokio::spawn(work));
    }

    fn spawn_user(&self, work: Work) {
        drop(tokio::spawn(work));
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        drop(tokio::task::spawn_blocking(work));
    }
}

fn batches(affects: Selection, kind: BatchErrorKind, seconds: u64) -> Batches {
    let outage = Outage { affects, kind, until: Instant::now() + Duration::from_secs(seconds) };
    Batches::new(Arc::new(outage), Arc::new(SystemEntropy::new()), Arc::new(Runtime))
}

/// Submits a batch with an upload. Returns the outcome, and the time that it took, rounded down to ten seconds.
async fn submit_to(batches: &Batches) -> (Result<u64, BatchErrorKind>, u64) {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("data"), vec![1; 100_000]).unwrap();
    let mut definition = Definition::parse("test", b"command = 'true'\nupload = 'data'", &[]).unwrap();
    definition.directory = directory.path().to_owned();
    let parts = definition.prepare("test", BatchId(1), Some(LocalAccess::new(None))).await.unwrap();

    let start = Instant::now();
    let outcome =
        submit(batches, &definition.warnings, BatchId(1), parts, Some(Start { is_open: false })).await;
    (outcome.map_err(|error| error.kind()), (Instant::now() - start).as_secs() / 10 * 10)
}

#[tokio::test(start_paused = true)]
async fn first_request_is_retried_for_thirty_seconds_and_later_ones_for_five_minutes() {
    let kind = BatchErrorKind::Unavailable;
    let creation: Selection = |request| matches!(request, Request::Create { .. });
    assert_eq!(submit_to(&batches(creation, kind, 60)).await, (Err(kind), 30));

    for later in LATER_REQUESTS {
        assert_eq!(submit_to(&batches(later, kind, 290)).await, (Ok(1), 290));
        assert_eq!(submit_to(&batches(later, kind, 900)).await, (Err(kind), 300));
    }
}

#[tokio::test(start_paused = true)]
async fn denial_keeps_its_kind_and_is_not_retried() {
    for later in LATER_REQUESTS {
        assert_eq!(
            submit_to(&batches(later, BatchErrorKind::Denied, 900)).await,
            (Err(BatchErrorKind::Denied), 0)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn wait_retries_an_outage_for_five_minutes() {
    let batches = batches(|_| true, BatchErrorKind::Unavailable, 900);
    let start = Instant::now();
    assert_eq!(finished(&batches, BatchId(1)).await.unwrap_err().kind(), BatchErrorKind::Unavailable);
    assert_eq!((Instant::now() - start).as_secs() / 60, 5);
}
