//! The password hashes of mosquitto's password files: salted SHA-512, PBKDF2 and Argon2.

use std::num::NonZeroU32;

use argon2::{Algorithm, Argon2, Params, Version};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use ring::{digest, pbkdf2};

/// The maximum length of an encoded hash in bytes.
const TEXT_BYTES_MAX: usize = 512;

/// The limits on the cost of a hash. Any client can make a node compute it.
const ITERATIONS_MAX: u32 = 1_000_000;
const MEMORY_KIB_MAX: u32 = 256 << 10;
const MEMORY_KIB_TIMES_PASSES_MAX: u64 = 1 << 20;

const NOT_A_HASH: &str =
    "the password is not a $6$, $7$ or $argon2id$ hash; hash plain-text passwords with `mosquitto_passwd -U`";
const DAMAGED: &str = "the hash is damaged, or was not made by mosquitto_passwd; set the password again";
const TOO_COSTLY: &str = "the hash needs more than 1,000,000 iterations, 256 MiB of memory or 1 GiB in all \
                          passes; hash the password again at a lower cost";

pub(super) struct PasswordHash {
    function: Function,
    salt: Vec<u8>,
    digest: Vec<u8>,
}

enum Function {
    Sha512,
    Pbkdf2(NonZeroU32),
    Argon2(Algorithm, Params),
}

impl PasswordHash {
    /// Parses a hash. The error does not quote it.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let fields: Vec<&str> = text.splitn(8, '$').collect();
        let (function, salt, digest) = match fields[..] {
            ["", "6", salt, digest] => (Function::Sha512, salt, digest),
            ["", "7", iterations, salt, digest] => {
                (Function::Pbkdf2(iterations.parse().map_err(|_| DAMAGED)?), salt, digest)
            }
            ["", name @ ("argon2id" | "argon2i" | "argon2d"), "v=19", costs, salt, digest] => {
                let algorithm = name.parse().map_err(|_| DAMAGED)?;
                (Function::Argon2(algorithm, argon2_params(costs).ok_or(DAMAGED)?), salt, digest)
            }
            ["", "6" | "7" | "argon2id" | "argon2i" | "argon2d", ..] => return Err(DAMAGED),
            _ => return Err(NOT_A_HASH),
        };
        // Requiring the padding tells mosquitto's `$6$` from that of crypt(3), which is another function.
        let (base64, salt_min, lengths) = match function {
            Function::Argon2(..) => (STANDARD_NO_PAD, argon2::MIN_SALT_LEN, 16..=128),
            _ => (STANDARD, 1, 64..=64),
        };
        let (Ok(salt), Ok(digest)) = (base64.decode(salt), base64.decode(digest)) else {
            return Err(DAMAGED);
        };
        if text.len() > TEXT_BYTES_MAX || salt.len() < salt_min || !lengths.contains(&digest.len()) {
            return Err(DAMAGED);
        }
        if function.is_too_costly() { Err(TOO_COSTLY) } else { Ok(Self { function, salt, digest }) }
    }

    pub(super) fn algorithm(&self) -> &'static str {
        match self.function {
            Function::Sha512 => "sha512",
            Function::Pbkdf2(_) => "sha512-pbkdf2",
            Function::Argon2(Algorithm::Argon2id, _) => "argon2id",
            Function::Argon2(Algorithm::Argon2i, _) => "argon2i",
            Function::Argon2(Algorithm::Argon2d, _) => "argon2d",
        }
    }

    /// Returns whether the password is correct. This can block for a second.
    pub(super) fn verify(&self, password: &[u8]) -> bool {
        let mut computed = vec![0; self.digest.len()];
        match &self.function {
            Function::Sha512 => {
                let mut context = digest::Context::new(&digest::SHA512);
                context.update(password);
                context.update(&self.salt);
                computed.copy_from_slice(context.finish().as_ref());
            }
            Function::Pbkdf2(iterations) => {
                pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA512, *iterations, &self.salt, password, &mut computed);
            }
            Function::Argon2(algorithm, params) => {
                let argon2 = Argon2::new(*algorithm, Version::V0x13, params.clone());
                if argon2.hash_password_into(password, &self.salt, &mut computed).is_err() {
                    return false;
                }
            }
        }
        // Comparing BLAKE3 hashes takes constant time.
        blake3::hash(&computed) == blake3::hash(&self.digest)
    }
}

impl Function {
    fn is_too_costly(&self) -> bool {
        match self {
            Self::Sha512 => false,
            Self::Pbkdf2(iterations) => iterations.get() > ITERATIONS_MAX,
            Self::Argon2(_, params) => {
                let work = u64::from(params.m_cost()) * u64::from(params.t_cost());
                params.m_cost() > MEMORY_KIB_MAX || work > MEMORY_KIB_TIMES_PASSES_MAX
            }
        }
    }
}

/// Parses costs such as `m=47104,t=1,p=1`.
fn argon2_params(text: &str) -> Option<Params> {
    let (memory, rest) = text.strip_prefix("m=")?.split_once(",t=")?;
    let (passes, lanes) = rest.split_once(",p=")?;
    Params::new(memory.parse().ok()?, passes.parse().ok()?, lanes.parse::<u8>().ok()?.into(), None).ok()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Hashes of the password `secret`, made by mosquitto_passwd and by the reference implementation of
    /// Argon2.
    pub(in crate::mqtt) const HASHES: [&str; 3] = [
        "$6$C8IUVLVhvTZ6mB+C$D17QYipzECxtkYUkWr4ZIhA+8/Ec0a43BnqZ/Do71FdodkJujnPTSk8Tz7cC\
         IRmL1i4hq6RxPYrQKC3wRSVg2g==",
        "$7$101$HsM3dkFq/J6pHXwF$dFSfTzbLjn/xDAIJxKQlxbY384htwuALv5y/xv4QPerSmpg+uqq9WOKM\
         Gks37TuP5lQYNc1E3EfhFbdqWs2j5w==",
        "$argon2id$v=19$m=64,t=1,p=1$+8dy1wgh10/8IYVO3GmH0A$H8aySKjVtFtu7+CmDWWRMEtm65yyNEy47bRySmjVYR0",
    ];

    #[test]
    fn hashes_of_other_implementations_are_verified() {
        for text in HASHES {
            let hash = PasswordHash::parse(text).unwrap();
            assert!(hash.verify(b"secret") && !hash.verify(b"secreT") && !hash.verify(b""), "{text}");
        }
    }

    #[test]
    fn unusable_hashes_are_refused() {
        let [sha, pbkdf2, argon2] = HASHES;
        for (text, error) in [
            ("secret", NOT_A_HASH),
            (sha.trim_end_matches('='), DAMAGED),
            (&pbkdf2[..60], DAMAGED),
            (&pbkdf2.replace("$101$", "$0$"), DAMAGED),
            (&pbkdf2.replace("$101$", "$2000000$"), TOO_COSTLY),
            (&argon2.replace("m=64,", "m=4000000,"), TOO_COSTLY),
        ] {
            assert_eq!(PasswordHash::parse(text).err(), Some(error), "{text}");
        }
    }
}
