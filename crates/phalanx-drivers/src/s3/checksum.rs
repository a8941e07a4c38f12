//! The checksums that guard the bytes of an object on their way to and from a server.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use crc_fast::CrcAlgorithm;
use md5::{Digest, Md5};
use phalanx_base::hex;
use reqwest::Response;
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256};

use super::client::header;

/// The MD5 hash of a request's body.
pub(super) struct BodyHash([u8; 16]);

impl BodyHash {
    pub(super) fn of(body: &[u8]) -> Self {
        Self(Md5::digest(body).into())
    }

    /// Returns the header with which the server checks the body. A bucket with Object Lock requires it.
    pub(super) fn header(&self) -> (&'static str, String) {
        ("content-md5", STANDARD.encode(self.0))
    }

    /// Returns the hash in the form of an ETag.
    pub(super) fn hex(&self) -> String {
        hex::encode(&self.0)
    }
}

/// Returns the ETag of a response in lowercase, if it is the MD5 hash of the object.
///
/// That is not so for an object that was uploaded in parts, or is encrypted with KMS or with a customer's key.
pub(super) fn md5_etag(response: &Response) -> Option<String> {
    let etag = header(response, "etag")?.trim_matches('"');
    let has_form = etag.len() == 32 && etag.bytes().all(|byte| byte.is_ascii_hexdigit());

    let is_encrypted = header(response, "x-amz-server-side-encryption")
        .is_some_and(|method| method != "AES256")
        || header(response, "x-amz-server-side-encryption-customer-algorithm").is_some()
        || header(response, "x-goog-encryption-kms-key-name").is_some();
    (has_form && !is_encrypted).then(|| etag.to_ascii_lowercase())
}

/// Compares the bytes of a download with a checksum that the server has sent.
pub(super) struct Verifier {
    hasher: Hasher,
    /// The checksum, in the encoding of its header.
    expected: String,
}

enum Hasher {
    Md5(Md5),
    /// The state, and the size of the checksum in bytes.
    Crc(Box<crc_fast::Digest>, usize),
    Sha(Box<Context>),
}

impl Verifier {
    /// Returns `None` if the response has no checksum of the whole object.
    pub(super) fn of(response: &Response) -> Option<Self> {
        let crc = |algorithm, bytes| Hasher::Crc(Box::new(crc_fast::Digest::new(algorithm)), bytes);
        for name in ["crc64nvme", "crc32", "crc32c", "sha256", "sha1"] {
            let Some(value) = header(response, &format!("x-amz-checksum-{name}")) else { continue };

            // Such a value is the checksum of the parts' checksums.
            if value.contains('-') || header(response, "x-amz-checksum-type") == Some("COMPOSITE") {
                continue;
            }
            let hasher = match name {
                "crc64nvme" => crc(CrcAlgorithm::Crc64Nvme, 8),
                "crc32" => crc(CrcAlgorithm::Crc32IsoHdlc, 4),
                "crc32c" => crc(CrcAlgorithm::Crc32Iscsi, 4),
                "sha256" => Hasher::Sha(Box::new(Context::new(&SHA256))),
                _ => Hasher::Sha(Box::new(Context::new(&SHA1_FOR_LEGACY_USE_ONLY))),
            };
            return Some(Self { hasher, expected: value.to_owned() });
        }

        Some(Self { hasher: Hasher::Md5(Md5::new()), expected: md5_etag(response)? })
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        match &mut self.hasher {
            Hasher::Md5(hasher) => hasher.update(bytes),
            Hasher::Crc(hasher, _) => crc_fast::Digest::update(hasher, bytes),
            Hasher::Sha(hasher) => hasher.update(bytes),
        }
    }

    /// Returns whether the bytes so far have the expected checksum.
    pub(super) fn matches(self) -> bool {
        let actual = match self.hasher {
            Hasher::Md5(hasher) => hex::encode(&hasher.finalize()),
            Hasher::Crc(hasher, bytes) => {
                STANDARD.encode(&crc_fast::Digest::finalize(&hasher).to_be_bytes()[8 - bytes..])
            }
            Hasher::Sha(hasher) => STANDARD.encode(hasher.finish()),
        };
        actual == self.expected
    }
}
