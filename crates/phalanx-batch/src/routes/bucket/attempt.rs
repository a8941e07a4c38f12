//! Runs an attempt whose input file is an object in S3.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use phalanx_jobs::items::s3::{Body, Bucket, Download, Object, S3Access, S3Error};
use phalanx_jobs::items::{
    AttemptFiles, Cause, Content, ContentError, ItemEnd, ItemFailure, ItemRun, Keeping, Pieces,
};

use super::{handle_of, profile, split_secrets};
use crate::model::Spec;
use crate::model::in_place::ChangedInput;
use crate::model::s3::S3Url;
use crate::routes::attempt_store::{ExternalFiles, attach};

/// How long an attempt repeats a failed request. The item then waits for another attempt.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

const NAME_BYTES_MAX: usize = 255;

/// Runs an attempt with `launch`, which does not get the keys. The input is the object's current version.
pub(crate) async fn run_attempt(
    access: Arc<dyn S3Access>,
    spec: Arc<Spec>,
    url: S3Url,
    mut run: ItemRun,
    launch: impl FnOnce(ItemRun) -> BoxFuture<'static, Option<ItemEnd>>,
) -> Option<ItemEnd> {
    let path = String::from_utf8_lossy(run.item.values.first().map_or(&[], |path| path));
    let key = format!("{}{path}", url.prefix);
    if !is_file_path(&path) {
        let message =
            format!("the key {key:?} cannot be the name of a file: rename it, or skip it with --exclude");
        return Some(ItemFailure::new(Cause::Aborted, &message).into());
    }

    let (of_item, keys) = split_secrets(&spec, &run.secrets);
    run.secrets = Arc::new(of_item);
    let input = match Input::open(&*access, profile(&keys), &url.bucket, &key).await {
        Ok(input) => Arc::new(input),
        Err(error) => return Some(failed(&error)),
    };

    let listed = run.item.file.replace(input.handle.clone());
    attach(&mut run, input.clone());
    let mut end = launch(run).await?;

    if let Some(error) = input.error.get()
        && end.failure.is_some()
    {
        return Some(failed(error));
    }
    // The item's cache key stands for the listed version.
    if (listed.as_ref() != Some(&input.handle) || !input.is_settled)
        && let Err(error) = end.fields.set(&ChangedInput)
    {
        return Some(ItemFailure::new(Cause::OutputLimit, &error.to_string()).into());
    }
    Some(end)
}

fn is_file_path(path: &str) -> bool {
    let is_name = |name: &str| !matches!(name, "" | "." | "..") && name.len() <= NAME_BYTES_MAX;
    !path.contains('\0') && path.split('/').all(is_name)
}

fn failed(error: &S3Error) -> ItemEnd {
    let cause = if let S3Error::Unavailable(_) = error { Cause::Shortage } else { Cause::NotStarted };
    let mut end = ItemEnd::from(ItemFailure::new(cause, &error.to_string()));
    if let S3Error::NotAllowed(_) = error {
        end.set_unfit();
    }
    end
}

/// The version of an object that an attempt reads.
struct Input {
    bucket: Arc<dyn Bucket>,
    object: Object,
    handle: Content,
    is_settled: bool,
    /// The response that has determined the version, until the launcher reads it.
    body: Mutex<Option<Body<'static>>>,
    /// The error of the download. The launcher reports only its text.
    error: OnceLock<S3Error>,
}

impl Input {
    async fn open(access: &dyn S3Access, profile: &[u8], bucket: &str, key: &str) -> Result<Self, S3Error> {
        let bucket = access.open(profile, bucket, RETRY_TIMEOUT)?;
        let Download { object, is_settled, body } = bucket.get(key).await?;
        let handle = handle_of(bucket.location(), &object);
        Ok(Self { bucket, object, handle, is_settled, body: Mutex::new(Some(body)), error: OnceLock::new() })
    }

    async fn body(self: Arc<Self>) -> Result<Body<'static>, S3Error> {
        let first = self.body.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(body) = first {
            return Ok(body);
        }

        let Download { object, body, .. } = self.bucket.get(&self.object.key).await?;
        if object != self.object {
            return Err(S3Error::Unavailable(format!("{:?} was replaced during its download", object.key)));
        }
        Ok(body)
    }
}

impl AttemptFiles for Input {
    fn stage(&self, _: &Content, _: &File) -> io::Result<bool> {
        Ok(false)
    }

    fn keeping(&self) -> Keeping {
        Keeping::Chunks
    }

    fn keep(&self, _: Option<&File>, _: Range<u64>, _: &[u8]) -> io::Result<Option<Content>> {
        Ok(None)
    }
}

impl ExternalFiles for Input {
    fn read(self: Arc<Self>, content: &Content) -> Option<Pieces<'static>> {
        if *content != self.handle {
            return None;
        }

        let pieces = stream::once(self.clone().body()).try_flatten();
        Some(pieces.map_err(move |error| ContentError(self.error.get_or_init(|| error).to_string())).boxed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_that_could_leave_the_directory_is_no_path() {
        for path in ["a", "a b/.c", "...", "-rf", "a\nb", "a\\..\\b"] {
            assert!(is_file_path(path), "{path:?}");
        }
        for path in ["", "/etc/passwd", "../a", "a/../../b", "./a", "a//b", "a/", "a\0", &"x".repeat(256)] {
            assert!(!is_file_path(path), "{path:?}");
        }
    }
}
