//! Derives a cluster secret from a password, for clusters whose nodes cannot be given a secret file.
//!
//! An attacker who gets a node to dial them, or who dials one and waits, obtains a signature against which to
//! test guesses offline. A random 128-bit secret withstands such guessing, but a password does not. So each
//! guess is made expensive with argon2id, using the second recommended option in RFC 9106, section 4: 64 MiB
//! and three passes. The derivation runs once at startup and never on input from the network.
//!
//! The salt is a fixed label plus the cluster name, because every node must derive the same secret without
//! contacting another. Two clusters with the same name and password therefore share a secret, and guesses can
//! be precomputed for a known name. Give each cluster a distinctive name.

use argon2::{Algorithm, Argon2, Params, Version};
use phalanx_base::sorted::SortedSet;
use ring::digest::{SHA256, digest};
use zeroize::Zeroizing;

use super::cluster::{ClusterNameError, check_name};
use super::secret::Secret;

/// The minimum number of characters in a password. An attacker can make about three guesses per second per
/// core. Twelve random letters withstand that indefinitely, whereas eight (2^38) would fall to a thousand
/// cores in two years.
pub const PASSWORD_CHARACTERS_MIN: usize = 12;
/// The maximum length of a password in bytes. A longer one adds nothing to a 128-bit secret and is probably a
/// file given by mistake.
pub const PASSWORD_BYTES_MAX: usize = 1024;

/// The argon2 memory cost of one derivation.
const MEMORY_KIB: u32 = 64 * 1024;
/// The number of argon2 passes over the memory.
const PASSES: u32 = 3;
/// The argon2 parallelism. More than one lane would favour an attacker with more cores than a node.
const LANES: u32 = 1;
/// A domain separator that distinguishes this salt from other uses of the cluster name.
const SALT_LABEL: &[u8] = b"phalanx/1 password\0";

/// The reason why no secret could be derived from a password. Never contains any of the password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PasswordError {
    /// The password has fewer than [`PASSWORD_CHARACTERS_MIN`] characters.
    #[error(
        "the password is too short (characters: {characters}) and could be guessed; use {} or more",
        PASSWORD_CHARACTERS_MIN
    )]
    TooShort {
        /// The number of characters in the password, excluding surrounding whitespace.
        characters: usize,
    },
    /// The password is longer than [`PASSWORD_BYTES_MAX`].
    #[error("a password of {bytes} bytes is longer than {}", PASSWORD_BYTES_MAX)]
    TooLong {
        /// The length of the password in bytes.
        bytes: usize,
    },
    /// The password has too few distinct characters.
    #[error(
        "the password has too few distinct characters ({distinct}) and could be guessed; use {} or more",
        DISTINCT_MIN
    )]
    TooUniform {
        /// The number of distinct characters in the password.
        distinct: usize,
    },
    /// The cluster name is invalid.
    #[error(transparent)]
    Cluster(#[from] ClusterNameError),
    /// The memory for the key derivation could not be allocated.
    #[error("cannot allocate the 64 MiB of memory needed to derive a secret from a password")]
    Memory,
}

/// The minimum number of distinct characters in a password, since `aaaaaaaaaaaa` is easy to guess despite its
/// length.
const DISTINCT_MIN: usize = 5;

pub(super) fn secret_from_password(cluster: &str, password: &str) -> Result<Secret, PasswordError> {
    check_name(cluster)?;
    // A trailing newline that an editor added to a file is not part of the password.
    let password = password.trim();
    check_password(password)?;
    let salt = digest(&SHA256, &[SALT_LABEL, cluster.as_bytes()].concat());
    let params = Params::new(MEMORY_KIB, PASSES, LANES, Some(Secret::BYTES))
        .expect("these four numbers are within what RFC 9106 allows");
    let mut bytes = Zeroizing::new([0; Secret::BYTES]);
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
        .hash_password_into(password.as_bytes(), salt.as_ref(), bytes.as_mut_slice())
        .map_err(|_| PasswordError::Memory)?;
    Ok(Secret::from_bytes(bytes))
}

fn check_password(password: &str) -> Result<(), PasswordError> {
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(PasswordError::TooLong { bytes: password.len() });
    }
    let characters = password.chars().count();
    if characters < PASSWORD_CHARACTERS_MIN {
        return Err(PasswordError::TooShort { characters });
    }
    let distinct = password.chars().collect::<SortedSet<_>>().len();
    if distinct < DISTINCT_MIN {
        return Err(PasswordError::TooUniform { distinct });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClusterId, Credential};

    /// A known password must yield a known secret and cluster ID, because all versions must derive the same
    /// keys from a password. The derivation is thus part of the wire format. The expected secret was
    /// cross-checked with the argon2 reference implementation. The cluster ID is derived from the control
    /// public key, so the test checks that key too.
    #[test]
    fn keys_are_pinned() {
        let secret = Secret::from_password("media", "correct horse battery staple").unwrap();
        assert_eq!(secret.expose(), "phalanx-secret-i6ne6lvh5wz7mxk5ihlbu5sipl7hhruh");
        let id = ClusterId::derive("media", &Credential::from(&secret)).unwrap();
        assert_eq!(id.to_string(), "xcm4qdcjhf4j4l2fybrpihjvl4");
    }

    #[test]
    fn secret_depends_on_name_and_password_but_not_surrounding_whitespace() {
        let make = |name: &str, password: &str| Secret::from_password(name, password).unwrap().expose();
        let secret = make("media", "correct horse battery");
        assert_eq!(make("media", " correct horse battery\n"), secret);
        assert_ne!(make("video", "correct horse battery"), secret);
        assert_ne!(make("media", "correct horse batterz"), secret);
    }

    #[test]
    fn weak_or_oversized_passwords_are_rejected() {
        let refused = |name: &str, password: &str| Secret::from_password(name, password).unwrap_err();
        assert_eq!(refused("media", "elevenchars"), PasswordError::TooShort { characters: 11 });
        assert_eq!(refused("media", "          short       "), PasswordError::TooShort { characters: 5 });
        assert_eq!(refused("media", "éééééé"), PasswordError::TooShort { characters: 6 });
        assert_eq!(refused("media", "abababababababab"), PasswordError::TooUniform { distinct: 2 });
        assert_eq!(refused("media", &"abcdefgh".repeat(129)), PasswordError::TooLong { bytes: 1032 });
        assert_eq!(
            refused("", "correct horse battery"),
            PasswordError::Cluster(crate::ClusterNameError::Empty)
        );
    }
}
