//! Passwords of MQTT clients and users. They are derived from the cluster's secret and the name, so none are
//! stored.

use phalanx_base::{ClusterSeal, SEAL_BYTES, hex};

/// The number of MAC bytes in a password.
const MAC_BYTES: usize = 20;

/// The identity that a password authenticates.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Holder<'a> {
    /// The client with this ID.
    Client(&'a str),
    /// Any client of this user.
    User(&'a str),
}

impl Holder<'_> {
    /// Returns the password's prefix, which includes the version number of the derivation scheme.
    fn prefix(self) -> &'static str {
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
    pub(crate) fn derive(&self, holder: Holder<'_>) -> String {
        derive_password(self.0.first().expect("a control node has the key of its cluster"), holder)
    }

    /// Returns whether the password is correct for the current secret or for an older one that is still
    /// accepted.
    pub(crate) fn verify(&self, holder: Holder<'_>, password: &[u8]) -> bool {
        self.0.iter().any(|key| {
            let expected = derive_password(key, holder);
            // Comparing hashes takes constant time, regardless of the passwords' lengths.
            blake3::keyed_hash(key, password) == blake3::keyed_hash(key, expected.as_bytes())
        })
    }
}

fn derive_password(key: &[u8; blake3::KEY_LEN], holder: Holder<'_>) -> String {
    holder.prefix().to_owned() + &hex::encode(&mac(key, holder).as_bytes()[..MAC_BYTES])
}

fn mac(key: &[u8; blake3::KEY_LEN], holder: Holder<'_>) -> blake3::Hash {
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
    pub(in super::super) struct FakeSeal(pub(in super::super) u8);

    impl ClusterSeal for FakeSeal {
        fn seal(&self, _message: &[u8]) -> Option<[u8; SEAL_BYTES]> {
            Some([self.0; SEAL_BYTES])
        }

        fn is_sealed(&self, _message: &[u8], _seal: &[u8]) -> bool {
            false
        }
    }

    /// A fake `ClusterSeal` signer for a cluster that is rotating from secret 1 to secret 2.
    struct RotatingSeal;

    impl ClusterSeal for RotatingSeal {
        fn seal(&self, message: &[u8]) -> Option<[u8; SEAL_BYTES]> {
            FakeSeal(2).seal(message)
        }

        fn is_sealed(&self, _message: &[u8], _seal: &[u8]) -> bool {
            false
        }

        fn seal_by_each(&self, message: &[u8]) -> Vec<[u8; SEAL_BYTES]> {
            [FakeSeal(2), FakeSeal(1)].iter().filter_map(|seal| seal.seal(message)).collect()
        }
    }

    #[test]
    fn password_is_valid_while_its_secret_is_accepted() {
        let steps =
            [Passwords::new(&FakeSeal(1)), Passwords::new(&RotatingSeal), Passwords::new(&FakeSeal(2))];
        let holder = User("anna");
        let derived = [0, 1, 2].map(|step: usize| steps[step].derive(holder));
        assert_eq!(derived[1], derived[2], "passwords must be derived from the current secret");
        let is_valid = |step: usize| {
            steps.each_ref().map(|passwords| passwords.verify(holder, derived[step].as_bytes()))
        };
        assert_eq!([is_valid(0), is_valid(2)], [[true, true, false], [false, true, true]]);
    }

    #[test]
    fn password_is_specific_to_holder_and_cluster() {
        let (ours, theirs) = (Passwords::new(&FakeSeal(1)), Passwords::new(&FakeSeal(2)));
        for (holder, others) in [
            (Client("plant-7"), [Client("plant-8"), User("plant-7")]),
            (User("plant-7"), [User("plant-8"), Client("plant-7")]),
        ] {
            let password = ours.derive(holder);
            assert_eq!(
                password,
                Passwords::new(&FakeSeal(1)).derive(holder),
                "all control nodes must derive the same password"
            );
            assert!(password.starts_with(holder.prefix()) && password.len() == 3 + 2 * MAC_BYTES);
            let password = password.as_bytes();
            assert!(ours.verify(holder, password) && !theirs.verify(holder, password));
            assert!(others.iter().all(|other| !ours.verify(*other, password)));
            assert!(!ours.verify(holder, b"") && !ours.verify(holder, &password[..20]));
            // The same MAC with the other prefix is rejected too.
            let other_prefix = [&ours.derive(others[1]).as_bytes()[..3], &password[3..]].concat();
            assert!(!ours.verify(others[1], &other_prefix));
        }
    }
}
