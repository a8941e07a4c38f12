//! Fuzzes the decoders of operator requests and replies. A decoded message must round-trip through its
//! encoding.

#![cfg_attr(libfuzzer, no_main)]

use fuzz::fuzz_target;
use phalanx_operator::{Reply, Request, rewritten_reply, rewritten_request};

fuzz_target!(|bytes: &[u8]| {
    if let Ok(request) = Request::decode(bytes) {
        let again = request.encode().map(|bytes| Request::decode(&bytes));
        // Re-encoding is allowed to fail, because a list that fit in the input can exceed the size limit in
        // our own encoding.
        assert!(again.is_err() || again == Ok(Ok(request)));
    }
    if let Ok(reply) = Reply::decode(bytes) {
        let again = reply.encode().map(|bytes| Reply::decode(&bytes));
        assert!(again.is_err() || again == Ok(Ok(reply)));
    }
    // Version 2 of the protocol.
    for rewritten in [rewritten_request, rewritten_reply] {
        if let Some(again) = rewritten(bytes) {
            assert_eq!(rewritten(&again), Some(again));
        }
    }
});
