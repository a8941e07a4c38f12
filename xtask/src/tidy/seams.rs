//! Checks that randomness enters the code only through a few listed places, called *seams*.
//!
//! The simulator replaces exactly these seams, so any other source of randomness makes a run impossible to
//! replay. Clocks need no such rule, because `clippy.toml` bans them by their full path. Random number
//! sources have too many names across features, traits and crates for that approach.

use super::Violation;
use super::allow::{Allowed, Banned};
use super::source::Sources;

const WORDS: &[&str] = &[
    "thread_rng",
    "rand::rng",
    "rand::random",
    "OsRng",
    "SystemRandom",
    "RandomState",
    "getrandom",
    "from_os_rng",
    "from_entropy",
];

const ALLOWED: &[Allowed] = &[
    Allowed {
        file: "crates/phalanx-transport/src/entropy.rs",
        word: "SystemRandom",
        reason: "the system entropy source behind the seam",
    },
    Allowed {
        file: "crates/phalanx-discovery/src/context.rs",
        word: "getrandom",
        reason: "the system entropy source behind the seam, for users of this crate alone",
    },
    Allowed {
        file: "crates/phalanx-consensus/src/raft/runtime.rs",
        word: "thread_rng",
        reason: "a method of openraft's runtime trait, which returns the node's entropy",
    },
];

/// Reports sources of randomness outside the allowed files.
pub(super) fn check(sources: &Sources) -> Vec<Violation> {
    Banned {
        rule: "seams",
        words: WORDS,
        instead: "cores take a seed, and I/O drivers use `phalanx_base::Entropy`; a new source of system \
             entropy needs an entry with a reason in xtask/src/tidy/seams.rs",
        allowed: ALLOWED,
        list: "xtask/src/tidy/seams.rs",
    }
    .check(sources)
}

#[cfg(test)]
mod tests {
    use super::super::source::tests::{locations, sources};
    use super::*;

    #[test]
    fn every_source_of_randomness_is_reported() {
        for word in WORDS {
            let file = ("crates/new/src/core.rs", format!("//! Core.\nfn f() {{ x::{word}(); }}"));
            let found = check(&sources(&[(file.0, &file.1)]));
            assert!(locations(&found).contains(&"crates/new/src/core.rs:2"), "{word}");
        }
    }

    #[test]
    fn tests_may_read_the_clock() {
        let text = "#[cfg(test)]\nmod tests { fn f() { Instant::now(); } }";
        let found = check(&sources(&[("crates/new/src/core.rs", text)]));
        assert!(!locations(&found).iter().any(|location| location.starts_with("crates/new")));
    }
}
