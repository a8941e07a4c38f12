//! Fuzzes the scan of a corrupt pack. It must find every untouched chunk, and return no wrong byte.

#![cfg_attr(libfuzzer, no_main)]

#[expect(dead_code, reason = "the target does not compact the pack")]
#[path = "../../crates/phalanx-batch/src/store/pack.rs"]
mod pack;

use fuzz::{Flips, MemoryFile, fuzz_target};

use crate::pack::{HEADER_BYTES, Pack};

fn check(contents: &[(Vec<u8>, u8)], flips: &Flips) -> std::io::Result<()> {
    let file = MemoryFile::default();
    let pack = Pack::new(file.clone());
    let contents = Vec::from_iter(contents.iter().map(|(bytes, count)| bytes.repeat(usize::from(*count))));
    let chunks = Vec::from_iter(contents.iter().map(|bytes| (*blake3::hash(bytes).as_bytes(), &bytes[..])));
    if contents.concat().len() > usize::from(u16::MAX) {
        return Ok(());
    }
    let extents = pack.append(&chunks, true)?;

    file.corrupt(flips);
    let found = pack.scan(0)?.chunks;

    for (hash, extent) in &found {
        assert!(pack.read(*extent)?.is_some_and(|bytes| blake3::hash(&bytes) == *hash));
    }
    for ((hash, _), (offset, len)) in chunks.into_iter().zip(extents) {
        let span = offset - HEADER_BYTES as u64..offset + u64::from(len);
        let is_touched = flips.iter().any(|(at, _)| span.contains(&u64::from(*at)));
        assert!(is_touched || found.contains(&(hash, (offset, len))));
    }
    Ok(())
}

fuzz_target!(|input: (Vec<(Vec<u8>, u8)>, Flips)| {
    check(&input.0, &input.1).expect("a file in memory does not fail");
});
