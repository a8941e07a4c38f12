//! Fuzzes the loading of corrupt snapshots. The node must restore or reject each one, and stay within its
//! size limits.

#![cfg_attr(libfuzzer, no_main)]
#![expect(clippy::disallowed_methods, reason = "the state machines need some instant to count from")]

use std::time::{Duration, Instant};

use bytes::Bytes;
use fuzz::fuzz_target;
use phalanx_base::{Boot, Generation, NodeId};
use phalanx_membership::RosterSnapshot;
use phalanx_metadata::{Key, Metadata, MetadataConfig, Rule, Table};

const UNIX_MS: u64 = 1_700_000_000_000;

// The input is a list of offsets and bytes to XOR into a valid snapshot, and arbitrary bytes to load as a
// snapshot.
fuzz_target!(|input: (Vec<(u16, u8)>, &[u8])| {
    let (changes, other) = input;
    let _ = RosterSnapshot::decode(other);
    let (Ok(table), Ok(anna)) = (Table::new("jobs"), NodeId::new("anna")) else {
        panic!("the table and node names are valid")
    };
    let config =
        MetadataConfig { tables: [(table.clone(), Rule::LastWriter)].into(), ..MetadataConfig::default() };
    let boot = Boot { node: anna, generation: Generation::from_u64(1) };
    let now = Instant::now();
    let node = || Metadata::new(boot.clone(), config.clone(), now, UNIX_MS, 1);
    let mut first = node();
    for name in ["nightly", "weekly"] {
        let Ok(key) = Key::new(table.clone(), name) else { panic!("the key is valid") };
        assert!(first.set(now, UNIX_MS, &key, Bytes::from_static(b"every")).is_ok());
    }
    let mut stored = first.snapshot(UNIX_MS).to_vec();
    for (at, change) in changes {
        let at = usize::from(at) % stored.len();
        stored[at] ^= change;
    }
    for stored in [&stored[..], other] {
        let mut later = node();
        let _ = later.restore(now, UNIX_MS, stored);
        later.handle_timeout(now + Duration::from_secs(60), UNIX_MS + 60_000);
        assert!(later.status().bytes <= config.limits.total_bytes_max);
    }
});
