//! Release numbers, and the features that they imply. Nodes decide by them what their peers can do.

use std::borrow::Cow;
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
    /// The first release whose clusters record the releases of their nodes.
    pub const V0_1_16: Self = Self([0, 1, 16]);
    /// The release of this build.
    pub const CURRENT: Self = Self([
        number(env!("CARGO_PKG_VERSION_MAJOR")),
        number(env!("CARGO_PKG_VERSION_MINOR")),
        number(env!("CARGO_PKG_VERSION_PATCH")),
    ]);

    /// Parses a version such as `0.1.16`, and ignores a suffix such as `-rc.1`.
    #[must_use]
    pub fn parse(version: &str) -> Option<Self> {
        let mut numbers = version.split(['.', '-', '+']).map(|part| part.parse().ok());
        Some(Self([numbers.next()??, numbers.next()??, numbers.next()??]))
    }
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

/// An ability that nodes have since some release. It displays as its name in messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Feature {
    name: Cow<'static, str>,
    since: Release,
}

impl Feature {
    /// Declares a feature. `cargo xtask compat` finds each declaration by its name, and needs a case for it.
    #[must_use]
    pub const fn new(name: &'static str, since: Release) -> Self {
        Self { name: Cow::Borrowed(name), since }
    }

    /// Returns a feature that a node has stored, and that this version may not know.
    #[must_use]
    pub fn recorded(name: String, since: Release) -> Self {
        Self { name: Cow::Owned(name), since }
    }

    /// Returns the name, as it appears in messages.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the first release that has the feature.
    #[must_use]
    pub fn since(&self) -> Release {
        self.since
    }

    /// Returns whether nodes of `release` have the feature.
    #[must_use]
    pub fn is_in(&self, release: Release) -> bool {
        release >= self.since
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_parsed_without_their_suffix() {
        assert_eq!(Release::parse(env!("CARGO_PKG_VERSION")), Some(Release::CURRENT));
        assert_eq!(Release::parse("0.1.15-rc.1"), Some(Release::V0_1_15));
        assert_eq!(["", "0.1", "0.1.x"].map(Release::parse), [None; 3]);
    }
}
