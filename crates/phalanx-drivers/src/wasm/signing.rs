//! Module signing: an Ed25519 signature over a purpose string and the module's name, version, hash and
//! length.
//!
//! The signed message starts with a unique purpose string, and each variable-length field is length-prefixed.
//! A signature is therefore valid only for one content under one name and version. It can be verified before
//! any of the module's bytes arrive.

use std::fmt::{self, Write as _};
use std::str::FromStr;

use bytes::Bytes;
use phalanx_base::Entropy;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use serde::{Deserialize, Serialize};

use super::class::Announced;
use super::error::WasmError;
use super::names;

/// The domain separator that starts each signed message. Other kinds of message must use a different one.
const PURPOSE: &[u8] = b"phalanx wasm module 1\0";

/// The public key of a module signer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SignerKey(pub [u8; 32]);

/// An error from parsing a signing key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The public key is not 64 hexadecimal digits.
    #[error("a public key must be 64 hexadecimal digits")]
    NotHexadecimal,
    /// The data is not an Ed25519 private key in PKCS #8 format.
    #[error(
        "not an Ed25519 private key in PKCS #8 format, as created by `openssl genpkey -algorithm \
         ed25519 -outform der`"
    )]
    NotPkcs8,
}

impl fmt::Display for SignerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&phalanx_base::hex::encode(&self.0))
    }
}

impl FromStr for SignerKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let key = phalanx_base::hex::decode(text).and_then(|bytes| bytes.try_into().ok());
        key.map(Self).ok_or(KeyError::NotHexadecimal)
    }
}

/// A module's signature and the key that made it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModuleSignature {
    /// The signer's public key, which the worker's policy must allow.
    pub key: SignerKey,
    /// The 64-byte Ed25519 signature.
    pub signature: Bytes,
}

/// A private key for signing modules. Workers do not need it and should not have it.
pub struct Signer(Ed25519KeyPair);

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Signer").field(&self.key()).finish()
    }
}

impl Signer {
    /// Derives a key from a seed of 32 secret random bytes (RFC 8032).
    #[must_use]
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        Self(Ed25519KeyPair::from_seed_unchecked(seed).expect("any 32 bytes are a valid Ed25519 seed"))
    }

    /// Generates a new key and returns it with its seed. Keep the seed secret; [`Signer::from_seed`]
    /// recreates the key from it.
    #[must_use]
    pub fn generate(entropy: &dyn Entropy) -> (Self, [u8; 32]) {
        let mut seed = [0; 32];
        entropy.fill(&mut seed);
        (Self::from_seed(&seed), seed)
    }

    /// Parses a private key in PKCS #8 (DER) format, as written by other tools.
    ///
    /// # Errors
    ///
    /// [`KeyError::NotPkcs8`] if `der` is not an Ed25519 key in that format.
    pub fn from_pkcs8(der: &[u8]) -> Result<Self, KeyError> {
        Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).map(Self).map_err(|_| KeyError::NotPkcs8)
    }

    /// Returns the public key, for use with [`WasmPolicy::allow_signer`](super::WasmPolicy::allow_signer).
    #[must_use]
    pub fn key(&self) -> SignerKey {
        let mut key = [0; 32];
        key.copy_from_slice(self.0.public_key().as_ref());
        SignerKey(key)
    }

    /// Signs a module under a name and a version.
    ///
    /// # Errors
    ///
    /// [`WasmError::Name`] if the module or version name is invalid.
    pub fn sign(
        &self,
        module: &str,
        version: &str,
        bytes: impl Into<Bytes>,
    ) -> Result<SignedModule, WasmError> {
        let mut unsigned = SignedModule::unsigned(module, version, bytes)?;
        let signature = Bytes::copy_from_slice(self.0.sign(&message(&unsigned.announced)).as_ref());
        unsigned.announced.signature = Some(ModuleSignature { key: self.key(), signature });
        Ok(unsigned)
    }
}

/// A module that is ready to be pushed. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedModule {
    /// The module's metadata and signature, sent to the worker first.
    pub announced: Announced,
    /// The module in the WebAssembly binary format.
    pub bytes: Bytes,
}

impl SignedModule {
    /// Creates a module without a signature. The caller can then put a signature that was made elsewhere into
    /// the `announced` field.
    ///
    /// # Errors
    ///
    /// [`WasmError::Name`] if the module or version name is invalid.
    pub fn unsigned(module: &str, version: &str, bytes: impl Into<Bytes>) -> Result<Self, WasmError> {
        names::check(module, version)?;
        let bytes = bytes.into();
        let announced = Announced {
            module: module.to_owned(),
            version: version.to_owned(),
            blake3: *blake3::hash(&bytes).as_bytes(),
            bytes: bytes.len() as u64,
            signature: None,
        };
        Ok(Self { announced, bytes })
    }
}

/// Builds the message that is signed for a module.
fn message(announced: &Announced) -> Vec<u8> {
    let mut message = PURPOSE.to_vec();
    for name in [&announced.module, &announced.version] {
        message.extend_from_slice(&(name.len() as u64).to_le_bytes());
        message.extend_from_slice(name.as_bytes());
    }
    message.extend_from_slice(&announced.blake3);
    message.extend_from_slice(&announced.bytes.to_le_bytes());
    message
}

/// Verifies that `signature` is valid for its key and the announced metadata.
pub(super) fn verify(announced: &Announced, signature: &ModuleSignature) -> Result<(), WasmError> {
    let key = UnparsedPublicKey::new(&ED25519, signature.key.0);
    key.verify(&message(announced), &signature.signature).map_err(|_| WasmError::BadSignature)
}

/// Returns the error for a signing key that the policy does not allow.
pub(super) fn unknown_key_error(key: &SignerKey) -> WasmError {
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = write!(text, "{key}");
    WasmError::UnknownKey { key: text }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn signed(module: &str, version: &str, bytes: &[u8]) -> Announced {
        let signer = Signer::from_seed(&[7; 32]);
        signer.sign(module, version, bytes.to_vec()).unwrap().announced
    }

    fn check(announced: &Announced) -> Result<(), WasmError> {
        verify(announced, announced.signature.as_ref().unwrap())
    }

    #[test]
    fn signature_covers_content_name_and_version() {
        let announced = signed("greet", "1", b"bytes");
        assert_eq!(check(&announced), Ok(()));
        let changes: [fn(&mut Announced); 7] = [
            |it| it.module = "greeted".into(),
            |it| it.version = "2".into(),
            |it| (it.module, it.version) = ("gree".into(), "t1".into()),
            |it| it.blake3[0] ^= 1,
            |it| it.bytes += 1,
            |it| it.signature.as_mut().unwrap().key = Signer::from_seed(&[8; 32]).key(),
            |it| it.signature.as_mut().unwrap().signature.clear(),
        ];
        for change in changes {
            let mut other = announced.clone();
            change(&mut other);
            assert_eq!(check(&other), Err(WasmError::BadSignature), "{other:?}");
        }
    }

    #[test]
    fn keys_parse_from_hex_and_pkcs8() {
        let key = Signer::from_seed(&[1; 32]).key();
        assert_eq!(key.to_string().parse(), Ok(key));
        for text in ["", "00", "zz", &"0".repeat(63), &"+0".repeat(32), &"ä".repeat(32)] {
            assert_eq!(text.parse::<SignerKey>(), Err(KeyError::NotHexadecimal));
        }
        assert_eq!(Signer::from_pkcs8(b"no key").err(), Some(KeyError::NotPkcs8));
        // The format that openssl writes: a fixed header followed by the seed (RFC 8410).
        let mut der = vec![0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
        der.extend_from_slice(&[1; 32]);
        assert_eq!(Signer::from_pkcs8(&der).unwrap().key(), key);
        assert!(!format!("{:?}", Signer::from_seed(&[1; 32])).contains("01010101"));
    }

    proptest! {
        #[test]
        fn distinct_metadata_gives_distinct_messages(
            one in ("[a-c]{1,4}", "[a-c]{1,4}", 0_u8..2, 0_u64..2),
            other in ("[a-c]{1,4}", "[a-c]{1,4}", 0_u8..2, 0_u64..2),
        ) {
            let announced = |(module, version, hash, bytes): (String, String, u8, u64)| Announced {
                module, version, blake3: [hash; 32], bytes, signature: None,
            };
            let (one, other) = (announced(one), announced(other));
            prop_assert_eq!(one == other, message(&one) == message(&other));
        }
    }
}
