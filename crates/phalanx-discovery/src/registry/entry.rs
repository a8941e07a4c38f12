//! The contents and the file name of a node's registry entry.

use std::str::FromStr;

use phalanx_base::{AddressList, Boot, Generation, NodeId};
use serde::{Deserialize, Serialize};

use crate::Announcement;

/// The version of the entry format. Readers skip entries of other versions.
const VERSION: u32 = 1;
/// The file name suffix of a registry entry.
const SUFFIX: &str = ".phalanx";
/// The additional suffix of an entry that is still being written. Such a file name also starts with a dot.
const UNFINISHED_SUFFIX: &str = ".new";

/// A node's entry in the registry. It is stored as JSON so that people and scripts can read it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    version: u32,
    /// The ID of the node's cluster, or `None` if its context had no cluster.
    pub(super) cluster: Option<String>,
    pub(super) boot: Boot,
    pub(super) addresses: AddressList,
    /// The process ID, for information only. The file lock alone shows whether the node is running.
    pub(super) process: u32,
}

impl Entry {
    /// The maximum size of an entry in bytes: 16 addresses of 320 bytes, plus the other fields.
    pub(super) const BYTES_MAX: u64 = 8 * 1_024;

    pub(super) fn new(cluster: Option<String>, announcement: &Announcement) -> Self {
        let process = std::process::id();
        Self {
            version: VERSION,
            cluster,
            boot: announcement.boot.clone(),
            addresses: announcement.addresses.clone(),
            process,
        }
    }

    pub(super) fn to_text(&self) -> String {
        let mut text = serde_json::to_string(self).expect("an entry contains only strings and numbers");
        text.push('\n');
        text
    }

    /// Parses an entry. Returns `None` if it is invalid or has another version.
    pub(super) fn from_text(text: &[u8]) -> Option<Self> {
        let entry: Self = serde_json::from_slice(text).ok()?;
        (entry.version == VERSION).then_some(entry)
    }
}

/// The file name of a node's entry in the registry. Each process uses a unique name, so removing the file of
/// a dead process can never remove the file of the process that replaced it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct EntryName {
    boot: Boot,
    nonce: u64,
    finished: bool,
}

impl EntryName {
    pub(super) fn new(boot: Boot, nonce: u64) -> Self {
        Self { boot, nonce, finished: true }
    }

    /// Returns the temporary name that the file has while it is being written.
    pub(super) fn unfinished(&self) -> Self {
        Self { finished: false, ..self.clone() }
    }

    /// Returns whether this is the final name of an entry, rather than the temporary one.
    pub(super) fn is_finished(&self) -> bool {
        self.finished
    }

    /// Returns whether this file name matches the node name and generation in `entry`.
    pub(super) fn matches(&self, entry: &Entry) -> bool {
        self.boot == entry.boot
    }
}

impl std::fmt::Display for EntryName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (dot, end) = if self.finished { ("", "") } else { (".", UNFINISHED_SUFFIX) };
        write!(
            f,
            "{dot}{}@{:016x}.{:016x}{SUFFIX}{end}",
            self.boot.node,
            self.boot.generation.as_u64(),
            self.nonce
        )
    }
}

/// The error for a file name that is not a registry entry's, so the file belongs to another program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ForeignName;

impl FromStr for EntryName {
    type Err = ForeignName;

    /// Accepts only the exact format that [`EntryName`] displays, so that other programs' files are never
    /// touched.
    fn from_str(text: &str) -> Result<Self, ForeignName> {
        // A node name may itself start with a dot, so check the suffix.
        let (inner, finished) = match text.strip_suffix(UNFINISHED_SUFFIX) {
            Some(inner) => (inner.strip_prefix('.').ok_or(ForeignName)?, false),
            None => (text, true),
        };
        let (node, rest) =
            inner.strip_suffix(SUFFIX).and_then(|inner| inner.split_once('@')).ok_or(ForeignName)?;
        let (generation, nonce) = rest.split_once('.').ok_or(ForeignName)?;
        let number = |digits| u64::from_str_radix(digits, 16).map_err(|_| ForeignName);
        let node = NodeId::new(node).map_err(|_| ForeignName)?;
        let boot = Boot { node, generation: Generation::from_u64(number(generation)?) };
        let name = Self { boot, nonce: number(nonce)?, finished };
        if name.to_string() == text { Ok(name) } else { Err(ForeignName) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn announcement(node: &str) -> Announcement {
        let boot = Boot { node: node.parse().unwrap(), generation: Generation::from_u64(5) };
        Announcement { boot, addresses: "10.0.0.1:7000,[::1]:9".parse().unwrap() }
    }

    #[test]
    fn entry_json_format_is_stable() {
        let entry = Entry { process: 42, ..Entry::new(Some("c1".into()), &announcement("n-1")) };
        let text = concat!(
            r#"{"version":1,"cluster":"c1","boot":{"node":"n-1","generation":5},"#,
            r#""addresses":"phalanx://10.0.0.1:7000,phalanx://[::1]:9","process":42}"#,
            "\n"
        );
        assert_eq!(entry.to_text(), text);
        assert_eq!(Entry::from_text(text.as_bytes()), Some(entry));
        assert_eq!(Entry::from_text(text.replace(":1,", ":2,").as_bytes()), None);
        assert_eq!(Entry::from_text(&text.as_bytes()[..text.len() / 2]), None);
    }

    #[test]
    fn the_longest_entry_fits() {
        let label = "a".repeat(63);
        let address = format!("phalanx://{label}.{label}.{label}.{}.:65535;transport=quic", "a".repeat(61));
        let addresses = vec![address; AddressList::LENGTH_MAX].join(",").parse().unwrap();
        let largest = Announcement { addresses, ..announcement(&"n".repeat(NodeId::LENGTH_MAX)) };
        let entry = Entry { process: u32::MAX, ..Entry::new(Some("c".repeat(128)), &largest) };
        assert!(entry.to_text().len() as u64 <= Entry::BYTES_MAX);
    }

    proptest! {
        #[test]
        fn names_round_trip(node in "[a-zA-Z0-9._-]{1,64}", generation: u64, nonce: u64) {
            let boot = Boot { node: node.parse().unwrap(), generation: Generation::from_u64(generation) };
            let name = EntryName::new(boot, nonce);
            prop_assert!(name.unfinished().to_string().len() <= 255);
            for name in [name.unfinished(), name] {
                prop_assert_eq!(name.to_string().parse(), Ok(name));
            }
        }

        #[test]
        fn only_canonical_names_are_parsed(text in "\\PC{0,40}|\\.?[a-z]{0,3}@?[0-9a-f]{15,17}\\.[0-9a-f+]{15,17}\\.phalanx(\\.new)?") {
            if let Ok(name) = text.parse::<EntryName>() {
                prop_assert_eq!(name.to_string(), text);
            }
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = Entry::from_text(&bytes);
        }
    }
}
