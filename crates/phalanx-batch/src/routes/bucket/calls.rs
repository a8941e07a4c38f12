//! Finds and calls a worker that may use the S3 endpoint of a batch.

use std::time::Duration;

use phalanx_base::{NodeId, fields};
use phalanx_jobs::internal::SecretRef;
use phalanx_jobs::items::s3::S3Error;

use super::protocol::{Call, ListedFile, Request, Response};
use crate::model::s3::S3Url;
use crate::model::{Spec, shortened};
use crate::routes::{Cluster, FoundWorker, RouteCall};

/// The timeout of a call to a worker. It can be long, because the worker applies its own timeout to each S3 request, and
/// a call to a worker that is lost fails without waiting for this timeout.
const CALL_TIMEOUT: Duration = Duration::from_secs(3_600);

/// A worker refuses a request if it does not allow the S3 endpoint. `call_any` then tries another worker, and gives up
/// after this many refusals.
const REFUSALS_MAX: usize = 256;

/// A handle for sending S3 requests through workers, with the credentials of one batch.
#[derive(Clone)]
pub(super) struct Buckets {
    pub(super) cluster: Cluster,
    pub(super) keys: SecretRef,
}

pub(super) fn invalid_response() -> S3Error {
    S3Error::Unavailable("the worker has sent an invalid response".to_owned())
}

impl Buckets {
    /// Sends a request to one worker after another until one allows the endpoint. Returns that worker and its response.
    ///
    /// If a request fails for another reason, this adds the worker to `avoid` and returns the error. The workers in
    /// `avoid` are skipped. If no other worker is left, `avoid` is cleared and they are tried too.
    pub(super) async fn call_any(
        &self,
        specs: &[Spec],
        avoid: &mut Vec<NodeId>,
        bucket: &str,
        request: Request,
    ) -> Result<(FoundWorker, Response), S3Error> {
        let mut refusal = None;
        let mut skipped = avoid.clone();

        while skipped.len() < avoid.len() + REFUSALS_MAX {
            let worker = match self.cluster.find_worker(specs, &skipped).await {
                Ok(worker) => worker,
                Err(_) if !avoid.is_empty() => {
                    skipped.drain(..std::mem::take(avoid).len());
                    continue;
                }
                Err(problem) => return Err(refusal.unwrap_or(S3Error::Unavailable(problem))),
            };

            match self.send(&worker.name, bucket, request.clone(), true).await {
                Ok(response) => return Ok((worker, response)),
                Err(error @ S3Error::NotAllowed(_)) => _ = refusal.get_or_insert(error),
                Err(error) => {
                    avoid.push(worker.name);
                    return Err(error);
                }
            }
            skipped.push(worker.name);
        }
        Err(refusal.unwrap_or_else(invalid_response))
    }

    /// Sends a request to a worker that an earlier `call_any` has returned.
    pub(super) async fn call(
        &self,
        worker: &NodeId,
        bucket: &str,
        request: Request,
    ) -> Result<Response, S3Error> {
        self.send(worker, bucket, request, false).await
    }

    /// Returns a page of the listing of `url`, and the continuation token if there are more pages.
    pub(super) async fn page(
        &self,
        worker: &NodeId,
        url: &S3Url,
        token: Option<String>,
    ) -> Result<(Vec<ListedFile>, Option<String>), S3Error> {
        match self.call(worker, &url.bucket, Request::List { prefix: url.prefix.clone(), token }).await? {
            Response::Page { files, next } => Ok((files, next)),
            _ => Err(invalid_response()),
        }
    }

    /// Sends a request without retrying it. The credentials are read from the vault for each request, because temporary
    /// credentials may be replaced while the batch runs.
    async fn send(
        &self,
        worker: &NodeId,
        bucket: &str,
        request: Request,
        is_urgent: bool,
    ) -> Result<Response, S3Error> {
        let keys = self.cluster.secret(&self.keys).ok_or_else(|| self.missing_keys())?;
        let call = Call { keys, bucket: bucket.to_owned(), is_urgent, request };
        let reply = self.cluster.call(worker, RouteCall::Bucket(call), CALL_TIMEOUT).await;

        let on_worker = |reason| format!("on {worker}, {}", shortened(reason));
        match reply.and_then(|reply| fields::decode::<Result<Response, S3Error>>(&reply).ok()) {
            Some(Ok(response)) => Ok(response),
            Some(Err(S3Error::Unavailable(reason))) => Err(S3Error::Unavailable(on_worker(reason))),
            Some(Err(S3Error::NotAllowed(reason))) => Err(S3Error::NotAllowed(on_worker(reason))),
            Some(Err(S3Error::Refused(reason))) => Err(S3Error::Refused(shortened(reason))),
            Some(Err(S3Error::InvalidObject(reason))) => Err(S3Error::InvalidObject(shortened(reason))),
            None => Err(S3Error::Unavailable(format!("the worker {worker} does not respond"))),
        }
    }

    fn missing_keys(&self) -> S3Error {
        let name = self.keys.name();
        S3Error::Refused(format!(
            "the vault has no usable secret {name} with the keys for S3: store them with \
             `env | grep ^AWS_ | phalanx vault put {name}`"
        ))
    }
}
