//! Compares an upload with the object that already has its key.
//!
//! A result's metadata has its digest. An editor may keep that metadata, so it counts only if something confirms it: the MD5
//! hash in the metadata if it equals the ETag, or else a download.

use std::sync::Arc;

use futures_util::TryStreamExt;
use phalanx_base::hex;
use phalanx_jobs::items::s3::{S3Error, Terms, Upload};
use phalanx_jobs::items::{CHUNK_BYTES, Content};
use reqwest::{Method, Response, StatusCode};

use super::checksum::md5_etag;
use super::client::{Action, Client, Request, header};
use super::download::download;

pub(super) const DIGEST: &str = "x-amz-meta-phalanx-digest";
pub(super) const BATCH: &str = "x-amz-meta-phalanx-batch";
pub(super) const MD5: &str = "x-amz-meta-phalanx-md5";
pub(super) const SUBMITTED: &str = "x-amz-meta-phalanx-submitted";

/// The state of an upload's key before the upload.
pub(super) enum Existing {
    Nothing,
    /// The keys may not read the object, if there is one.
    Unknown,
    /// An object with the upload's content.
    Equal {
        is_own: bool,
    },
    /// A result with the upload's content, which the terms renew.
    OldEqual {
        etag: Option<String>,
    },
    /// A different result of a later batch, which the terms keep.
    LaterResult,
    /// A different result of this or another batch, which has not been changed since.
    Result {
        is_own: bool,
        etag: Option<String>,
    },
    /// Any other object.
    Foreign {
        etag: Option<String>,
    },
}

pub(super) async fn inspect(
    client: &Arc<Client>,
    upload: &Upload,
    terms: Terms,
) -> Result<Existing, S3Error> {
    let response = match client.send(&Request::new(Method::HEAD, &upload.key)).await {
        Ok(response) => response,
        Err(failure) if failure.is_temporary() => {
            return Err(client.explain(Action::Write, &upload.key, &failure));
        }
        Err(failure) if failure.status == Some(StatusCode::NOT_FOUND) => return Ok(Existing::Nothing),
        // Any problem but a missing permission makes the upload itself fail too, and is reported then.
        Err(_) => return Ok(Existing::Unknown),
    };

    let claimed = header(&response, DIGEST);
    let has_size = header(&response, "content-length") == Some(&upload.len.to_string());
    let needs_download = match (header(&response, MD5), md5_etag(&response)) {
        (Some(recorded), Some(etag)) => recorded != etag,
        _ => terms.verifies && (claimed.is_some() || has_size),
    };
    let downloaded = if needs_download { Some(digest_of(client, &upload.key).await?) } else { None };
    let actual = downloaded.as_deref().or(claimed);

    let is_own = header(&response, BATCH) == Some(&upload.batch.to_string());
    let submitted_ms = header(&response, SUBMITTED).and_then(|text| text.parse().ok());
    let etag = strong_etag(&response).map(str::to_owned);
    let is_equal = has_size && actual == Some(&hex::encode(&upload.digest));
    let is_old = terms.renews_until_ms.is_some() && submitted_ms <= terms.renews_until_ms;
    Ok(if is_equal && is_old && claimed.is_some() {
        Existing::OldEqual { etag }
    } else if is_equal {
        Existing::Equal { is_own }
    } else if terms.keeps_later_results && submitted_ms > Some(terms.submitted_ms) {
        Existing::LaterResult
    } else if claimed.is_some() && actual == claimed {
        Existing::Result { is_own, etag }
    } else {
        Existing::Foreign { etag }
    })
}

/// Returns the ETag with its quotes, if a request can be conditional on it.
pub(super) fn strong_etag(response: &Response) -> Option<&str> {
    header(response, "etag").filter(|etag| etag.starts_with('"') && etag.len() > 2)
}

/// Downloads an object, and returns its [digest](Content::digest) in hexadecimal.
async fn digest_of(client: &Arc<Client>, key: &str) -> Result<String, S3Error> {
    let mut body =
        download(client, key).await.map_err(|failure| client.explain(Action::Read, key, &failure))?.body;

    let mut hashes = Vec::new();
    let mut chunk = blake3::Hasher::new();
    while let Some(mut piece) = body.try_next().await? {
        while !piece.is_empty() {
            if chunk.count() == CHUNK_BYTES as u64 {
                hashes.push(std::mem::take(&mut chunk).finalize().into());
            }
            chunk.update(&piece.split_to(piece.len().min(CHUNK_BYTES - chunk.count() as usize)));
        }
    }

    hashes.push(chunk.finalize().into());
    Ok(hex::encode(&Content::root_hash(hashes).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Later uploads recognize the objects of earlier releases by these headers.
    #[test]
    fn metadata_names_are_stable() {
        assert_eq!(
            [DIGEST, BATCH, MD5, SUBMITTED],
            [
                "x-amz-meta-phalanx-digest",
                "x-amz-meta-phalanx-batch",
                "x-amz-meta-phalanx-md5",
                "x-amz-meta-phalanx-submitted"
            ]
        );
    }
}
