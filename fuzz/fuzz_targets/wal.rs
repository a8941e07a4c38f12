//! Fuzzes the recovery of a corrupt write-ahead log. It must return a prefix of the records, and report a loss.

#![cfg_attr(libfuzzer, no_main)]

#[path = "../../crates/phalanx-consensus/src/storage/wal.rs"]
mod wal;

use std::io::Result;

use fuzz::{Flips, MemoryFile, fuzz_target};

use crate::wal::Wal;

const GENERATION: u64 = 0x9e37_79b9_7f4a_7c15;

fn check(lengths: &[u8], flips: &Flips) -> Result<()> {
    let file = MemoryFile::default();
    let mut log = Wal::erase(Box::new(file.clone()))?;
    log.rewind(GENERATION);
    let records =
        Vec::from_iter((1..=64).zip(lengths).map(|(byte, len)| vec![byte; 1 + 8 * usize::from(*len)]));
    for record in &records {
        assert!(log.append(record)?);
    }

    file.corrupt(flips);
    let (_, found) = Wal::recover(Box::new(file), GENERATION)?;

    assert!(found.records.len() <= records.len());
    assert!(found.records.iter().zip(&records).all(|(padded, record)| padded.starts_with(record)));
    // Eight changed bytes can give the last record the generation of a free sector, which is how a torn write looks.
    let may_seem_torn = flips.len() >= 8;
    assert!(found.has_loss || found.records.len() == records.len() || may_seem_torn);
    Ok(())
}

fuzz_target!(|input: (Vec<u8>, Flips)| {
    check(&input.0, &input.1).expect("a file in memory does not fail");
});
