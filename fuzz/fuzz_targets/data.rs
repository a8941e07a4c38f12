//! Fuzzes the decoders of object storage requests and responses. A decoded message must round-trip through
//! its encoding.

#![cfg_attr(libfuzzer, no_main)]

use fuzz::fuzz_target;
use phalanx_data::sets::{SetAnswer, SetQuestion};

fuzz_target!(|bytes: &[u8]| {
    if let Some(request) = SetQuestion::decode(bytes) {
        assert_eq!(SetQuestion::decode(&request.encode()), Some(request));
    }
    if let Some(response) = SetAnswer::decode(bytes) {
        assert_eq!(SetAnswer::decode(&response.encode()), Some(response));
    }
});
