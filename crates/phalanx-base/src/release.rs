//! The release number by which nodes decide what their peers can do.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The major, minor and patch number of a Phalanx release. A later release compares as greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Release(pub [u16; 3]);

impl Release {
    /// The first release, and therefore the lower bound for any peer.
    pub const FIRST: Self = Self([0, 1, 0]);
    /// The first release with batches and the cluster state.
    pub const V0_1_13: Self = Self([0, 1, 13]);
    /// The last release whose nodes do not announce their number.
    pub const V0_1_14: Self = Self([0, 1, 14]);
    /// The first release whose nodes announce it.
    pub const V0_1_15: Self = Self([0, 1, 15]);
    /// The release of this build.
    pub const CURRENT: Self = Self([
        number(env!("CARGO_PKG_VERSION_MAJOR")),
        number(env!("CARGO_PKG_VERSION_MINOR")),
        number(env!("CARGO_PKG_VERSION_PATCH")),
    ]);
}

const fn number(digits: &str) -> u16 {
    match u16::from_str_radix(digits, 10) {
        Ok(number) => number,
        Err(_) => panic!("each part of the package's version must fit into 16 bits"),
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}
