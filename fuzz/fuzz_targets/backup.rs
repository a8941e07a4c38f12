//! Fuzzes the readers of a backup's snapshot file and of its entries. A changed file must be rejected.

#![cfg_attr(libfuzzer, no_main)]

use fuzz::{Flips, fuzz_target};
use phalanx_batch::internal::FileHolder;
use phalanx_consensus::internal::{SnapshotDecoder, SnapshotEncoder};

/// One key of each kind whose value a backup decodes.
const KEYS: [&str; 4] = [
    "batch/0000000000000007",
    "batch/0000000000000007\0m",
    "batch/0000000000000007\0r0",
    "core/artifacts/ab",
];

fn is_accepted(file: &[u8], read_bytes: usize) -> bool {
    let mut decoder = SnapshotDecoder::default();
    for piece in file.chunks(read_bytes) {
        let Ok(entries) = decoder.push(piece) else { return false };
        for (key, value) in entries {
            drop(FileHolder::from_entry(&key, &value));
            drop(FileHolder::has_chunked_results(&key, &value));
        }
    }
    decoder.finish().is_ok()
}

fuzz_target!(|input: (u8, Flips, &[u8])| {
    let (read_bytes, flips, value) = input;
    let mut encoder = SnapshotEncoder::new("cluster", 1, 1);
    for key in KEYS {
        encoder.entry(key, value);
    }
    let intact = encoder.finish();

    let mut file = intact.clone();
    for (offset, bits) in flips {
        file[usize::from(offset) % intact.len()] ^= bits;
    }
    assert_eq!(is_accepted(&file, 1 + usize::from(read_bytes)), file == intact);
});
