//! Fuzzes the multiplexer that carries a link over TCP. The result must not depend on where the input is
//! split.

#![cfg_attr(libfuzzer, no_main)]

use fuzz::fuzz_target;
use phalanx_transport::multiplexed;

fuzz_target!(|input: (&[u8], u16)| {
    let (bytes, cut) = input;
    let (first, second) = bytes.split_at(usize::from(cut).min(bytes.len()));
    assert_eq!(multiplexed(first, second), multiplexed(bytes, &[]));
});
