//! Passwords of MQTT clients and users. They are derived from the cluster's secret and the name, so none are
//! stored.

use std::fmt::Write;

use phalanx_base::{ClusterSeal, SEAL_BYTES};

/// The number of MAC bytes in a password.
const PROOF_BYTES: usize = 20;

/// The identity that a password authenticates.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Holder<'a> {
    /// The client with this ID.
    Client(&'a str),
    /// Any client of this user.
    User(&'a str),
}

impl Holder<'_> {
    /// Returns the password's prefix. A new derivation scheme gets a new number.
    fn form(self) -> &'static str {
        match self {
            Self::Client(_) => "p1-",
            Self::User(_) => "u1-",
        }
    }
}

/// Derives and verifies MQTT passwords, with one key for each accepted cluster secret, the current one first.
#[derive(Clone)]
pub(crate) struct Passwords(Vec<[u8; blake3::KEY_LEN]>);

impl Passwords {
    /// Derives the keys from the cluster's current secrets. All control nodes derive the same keys.
    pub(crate) fn new(seal: &dyn ClusterSeal) -> Self {
        let seals = seal.seal_by_each(b"phalanx passwords 1");
        let key =
            |seal: &[u8; SEAL_BYTES]| blake3::derive_key("phalanx 2026 passwords of MQTT clients", seal);
        Self(seals.iter().map(key).collect())
    }

    /// Returns the password of a client or user.
    pub(crate) fn of(&self, holder: Holder<'_>) -> String {
        made(self.0.first().expect("a control node has the key of its cluster"), holder)
    }

    /// Returns whether the password is correct for the current secret or for an older one that is still
    /// accepted.
    pub(crate) fn is_right(&self, holder: Holder<'_>, password: &[u8]) -> bool {
        self.0.iter().any(|key| {
            let right = made(key, holder);
            // Comparing hashes takes constant time, regardless of the passwords' lengths.
            blake3::keyed_hash(key, password) == blake3::keyed_hash(key, right.as_bytes())
        })
    }
}

fn made(key: &[u8; blake3::KEY_LEN], holder: Holder<'_>) -> String {
    let mut password = holder.form().to_owned();
    for byte in &proof(key, holder).as_bytes()[..PROOF_BYTES] {
        write!(password, "{byte:02x}").expect("writing to a string cannot fail");
    }
    password
}

fn proof(key: &[u8; blake3::KEY_LEN], holder: Holder<'_>) -> blake3::Hash {
    match holder {
        Holder::Client(id) => blake3::keyed_hash(key, id.as_bytes()),
        // 0xff never occurs in UTF-8, so no client ID can yield a user's password.
        Holder::User(user) => blake3::keyed_hash(key, &[&[0xff][..], user.as_bytes()].concat()),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::Holder::{Client, User};
    use super::*;

    /// A fake cluster seal. Different numbers represent different secrets.
    pub(in super::super) struct Sealed(pub(in super::super) u8);

    impl ClusterSeal for Sealed {
        fn seal(&self, _message: &[u8]) -> Option<[u8; SEAL_BYTES]> {
            Some([self.0; SEAL_BYTES])
        }

        fn is_sealed(&self, _message: &[u8], _seal: &[u8]) -> bool {
            false
        }
    }

    /// A fake seal for a cluster that is rotating from secret 1 to secret 2.
    struct Changing;

    impl ClusterSeal for Changing {
        fn seal(&self, message: &[u8]) -> Option<[u8; SEAL_BYTES]> {
            Sealed(2).seal(message)
        }

        fn is_sealed(&self, _message: &[u8], _seal: &[u8]) -> bool {
            false
        }

        fn seal_by_each(&self, message: &[u8]) -> Vec<[u8; SEAL_BYTES]> {
            [Sealed(2), Sealed(1)].iter().filter_map(|seal| seal.seal(message)).collect()
        }
    }

    #[test]
    fn a_password_counts_as_long_as_its_secret_does() {
        let steps = [Passwords::new(&Sealed(1)), Passwords::new(&Changing), Passwords::new(&Sealed(2))];
        let holder = User("anna");
        let made = [0, 1, 2].map(|step: usize| steps[step].of(holder));
        assert_eq!(made[1], made[2], "passwords must be derived from the current secret");
        let is_right =
            |step: usize| steps.each_ref().map(|step_of| step_of.is_right(holder, made[step].as_bytes()));
        assert_eq!([is_right(0), is_right(2)], [[true, true, false], [false, true, true]]);
    }

    #[test]
    fn a_password_is_one_clients_or_one_users_of_one_cluster() {
        let (ours, theirs) = (Passwords::new(&Sealed(1)), Passwords::new(&Sealed(2)));
        for (holder, others) in [
            (Client("plant-7"), [Client("plant-8"), User("plant-7")]),
            (User("plant-7"), [User("plant-8"), Client("plant-7")]),
        ] {
            let password = ours.of(holder);
            assert_eq!(
                password,
                Passwords::new(&Sealed(1)).of(holder),
                "all control nodes must derive the same password"
            );
            assert!(password.starts_with(holder.form()) && password.len() == 3 + 2 * PROOF_BYTES);
            let password = password.as_bytes();
            assert!(ours.is_right(holder, password) && !theirs.is_right(holder, password));
            assert!(others.iter().all(|other| !ours.is_right(*other, password)));
            assert!(!ours.is_right(holder, b"") && !ours.is_right(holder, &password[..20]));
            // The same MAC with the other prefix is rejected too.
            let other_form = [&ours.of(others[1]).as_bytes()[..3], &password[3..]].concat();
            assert!(!ours.is_right(others[1], &other_form));
        }
    }
}
