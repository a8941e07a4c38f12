//! The route of a batch whose input files or results are in S3.
//!
//! An [`attempt`] downloads its own input. Its outputs go to the cluster's store like any others. Once a result is recorded,
//! a control node sends its files to one worker's [`server`], which uploads them. So the files of a losing attempt never
//! reach the bucket, and any worker can repeat an upload.

mod attempt;
mod calls;
mod claims;
mod listing;
mod protocol;
mod sender;
mod server;
mod writer;

use phalanx_jobs::internal::SecretValues;
use phalanx_jobs::items::Content;
use phalanx_jobs::items::s3::{Object, Version};

pub(crate) use self::attempt::run_attempt;
pub(crate) use self::listing::{check_buckets, prepare};
pub(crate) use self::protocol::{Call, Response};
pub(crate) use self::server::Server;
pub(super) use self::writer::BucketWriter;
use crate::model::Spec;

/// The reason why a worker without access to S3 refuses a batch.
pub(crate) const NO_ENDPOINTS: &str =
    "the worker allows no S3 endpoint: list one in drivers.s3.endpoints in its configuration, and restart it";

/// Splits a batch's [granted secrets](Spec::granted_secrets) into those of its items, and the keys for S3.
pub(crate) fn split_secrets(spec: &Spec, granted: &SecretValues) -> (SecretValues, SecretValues) {
    let (of_items, keys) = granted.0.split_at(spec.secrets.len().min(granted.0.len()));
    (SecretValues(of_items.to_vec()), SecretValues(keys.to_vec()))
}

/// Returns the text of the secret in `keys`.
fn profile(keys: &SecretValues) -> &[u8] {
    keys.0.first().map_or(&[], |(_, value)| value)
}

/// Returns the content that stands for one version of an object, also in the cache key of its item.
fn handle_of(location: &str, Object { key, len, version }: &Object) -> Content {
    let identity = match version {
        Version::Etag(etag) => postcard::to_vec(&(location, key, etag)),
        Version::Modified(seconds) => postcard::to_vec(&(location, key, "", seconds)),
    };
    let hash = blake3::derive_key("phalanx s3 object 1", &identity.unwrap_or_default());
    Content::external(*len, std::array::from_fn(|at| hash[at]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handle_is_stable() {
        let handle =
            handle_of("l", &Object { key: "k".to_owned(), len: 3, version: Version::Etag("e".to_owned()) });
        let id = phalanx_base::hex::encode(&handle.file_id().unwrap());
        assert_eq!(id, "a49cceb54edf578e1d69c16c2e25933035bfca229130783a");
    }
}
