//! The stored form of a secret: its value, encrypted once for each cluster secret that a control node may have.
//!
//! During a rotation, nodes have the old cluster secret, both, or the new one. The ciphertexts are ordered from the
//! newest key to the oldest. A node adds one for its current key, and drops only those that follow all of its own keys.
//! So a node that is behind never removes the new ciphertext, and one that is ahead never restores the old one.

use bytes::Bytes;
use phalanx_base::Entropy;
use phalanx_transport::EncryptionKey;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};

/// The format number that begins each record.
const FORMAT: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SecretRecord {
    /// The number of times that a value was stored under this name.
    pub(crate) version: u64,
    pub(crate) updated_unix_ms: u64,
    pub(crate) ciphertexts: Vec<Ciphertext>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ciphertext {
    /// The public key of the cluster secret.
    pub(crate) key: [u8; 32],
    nonce: [u8; NONCE_LEN],
    bytes: Bytes,
}

fn cipher(key: &EncryptionKey) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key.bytes.as_slice()).expect("the key has 32 bytes"))
}

impl Ciphertext {
    /// Encrypts a value. The name is authenticated, so that a record cannot be moved to another name.
    pub(crate) fn new(name: &str, value: &[u8], key: &EncryptionKey, entropy: &dyn Entropy) -> Self {
        let (mut nonce, mut bytes) = ([0; NONCE_LEN], value.to_vec());
        entropy.fill(&mut nonce);
        cipher(key)
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(name), &mut bytes)
            .expect("the cipher's limit of 256 GiB exceeds that of a secret");
        Self { key: key.id, nonce, bytes: bytes.into() }
    }

    fn decrypt(&self, name: &str, key: &EncryptionKey) -> Option<Bytes> {
        let (nonce, mut bytes) = (Nonce::assume_unique_for_key(self.nonce), self.bytes.to_vec());
        let length = cipher(key).open_in_place(nonce, Aad::from(name), &mut bytes).ok()?.len();
        Some(Bytes::from(bytes).slice(..length))
    }
}

impl SecretRecord {
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::serialize_with_flavor(self, vec![FORMAT]).expect("a record has only numbers and bytes")
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()
    }

    /// Returns the value, unless the record is damaged or has no ciphertext for any of `keys`.
    pub(crate) fn decrypt(&self, name: &str, keys: &[EncryptionKey]) -> Option<Bytes> {
        self.ciphertexts.iter().find_map(|it| it.decrypt(name, keys.iter().find(|key| key.id == it.key)?))
    }

    /// Returns the record as a node with `keys`, the current one first, wants it. Returns `None` if that changes nothing,
    /// or if the node cannot decrypt the value.
    pub(crate) fn rotated(&self, name: &str, keys: &[EncryptionKey], entropy: &dyn Entropy) -> Option<Self> {
        let current = keys.first()?;
        let oldest = self.ciphertexts.iter().rposition(|it| keys.iter().any(|key| key.id == it.key))?;
        let has_current = self.ciphertexts.iter().any(|it| it.key == current.id);
        if has_current && oldest + 1 == self.ciphertexts.len() {
            return None;
        }
        let value = self.decrypt(name, keys)?;
        let added = (!has_current).then(|| Ciphertext::new(name, &value, current, entropy));
        let ciphertexts = added.into_iter().chain(self.ciphertexts[..=oldest].iter().cloned()).collect();
        Some(Self { ciphertexts, ..*self })
    }
}

#[cfg(test)]
mod tests {
    use phalanx_transport::{Credential, Secret, Secrets, SystemEntropy};

    use super::*;

    fn put(keys: &[EncryptionKey]) -> SecretRecord {
        let encrypt = |key| Ciphertext::new("db", b"hunter2", key, &SystemEntropy::new());
        SecretRecord { version: 1, updated_unix_ms: 0, ciphertexts: keys.iter().map(encrypt).collect() }
    }

    /// Returns the keys of a node before, during and after a rotation.
    fn stages() -> [Vec<EncryptionKey>; 3] {
        let old = Secrets::from(Secret::random());
        let both = old.with_new(Secret::random()).unwrap();
        [&old, &both, &both.without_older()].map(|secrets| Credential::from(secrets).encryption_keys())
    }

    #[test]
    fn nodes_at_adjacent_steps_of_a_rotation_agree_and_can_all_decrypt() {
        let (stages, entropy) = (stages(), SystemEntropy::new());
        for nodes in stages.windows(2) {
            for writer in nodes {
                let mut record = put(writer);
                for keys in nodes {
                    record = record.rotated("db", keys, &entropy).unwrap_or(record);
                }
                for keys in nodes {
                    assert_eq!(record.rotated("db", keys, &entropy), None);
                    assert_eq!(record.decrypt("db", keys).unwrap(), "hunter2");
                }
            }
        }
    }

    #[test]
    fn retired_keys_other_names_and_workers_decrypt_nothing() {
        let ([old, both, new], entropy) = (stages(), SystemEntropy::new());
        let record = put(&both).rotated("db", &new, &entropy).unwrap();
        assert_eq!(SecretRecord::decode(&record.encode()), Some(record.clone()));
        assert_eq!((record.decrypt("db", &old), record.decrypt("other", &new)), (None, None));
        // A record that has missed the rotation stays intact, so that the old secret can still recover it.
        assert_eq!(put(&old).rotated("db", &new, &entropy), None);
        assert!(Credential::from(Secret::random().worker_credential()).encryption_keys().is_empty());
    }
}
