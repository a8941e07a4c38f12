//! The entry point of the fuzz targets.
//!
//! A build in this directory sets `cfg(libfuzzer)` and links libFuzzer. Any other build needs no C++ compiler,
//! and gives a program that replays saved inputs.

#[cfg(libfuzzer)]
pub use libfuzzer_sys::fuzz_target;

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
