//! The entry point of the fuzz targets, and a file that they can corrupt.
//!
//! A build in this directory sets `cfg(libfuzzer)` and links libFuzzer. Any other build needs no C++ compiler,
//! and gives a program that replays saved inputs.

use std::sync::Arc;

#[cfg(libfuzzer)]
pub use libfuzzer_sys::fuzz_target;
use redb::backends::InMemoryBackend;
use redb::{BackendError, StorageBackend};

/// Defines a `main` function that runs the body once for each file on the command line.
#[cfg(not(libfuzzer))]
#[macro_export]
macro_rules! fuzz_target {
    (|$input:ident: $type:ty| $body:block) => {
        fn main() -> std::io::Result<()> {
            let check = |$input: $type| $body;
            for path in std::env::args_os().skip(1) {
                let bytes = std::fs::read(path)?;
                let input = arbitrary::Arbitrary::arbitrary_take_rest(arbitrary::Unstructured::new(&bytes));
                check(input.map_err(std::io::Error::other)?);
            }
            Ok(())
        }
    };
}

/// Offsets in a file, each with the bits to flip there.
pub type Flips = Vec<(u16, u8)>;

/// A file in memory, which its clones share.
#[derive(Debug, Clone, Default)]
pub struct MemoryFile(Arc<InMemoryBackend>);

impl MemoryFile {
    /// Flips bits, and ignores the offsets beyond the end of the file.
    pub fn corrupt(&self, flips: &Flips) {
        for &(offset, bits) in flips {
            let mut byte = [0];
            if self.read(offset.into(), &mut byte).is_ok() {
                self.write(offset.into(), &[byte[0] ^ bits]).expect("the byte exists");
            }
        }
    }
}

impl StorageBackend for MemoryFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.0.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.set_len(self.len()?.max(offset + data.len() as u64))?;
        self.0.write(offset, data)
    }
}
