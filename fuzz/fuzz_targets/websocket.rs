//! Fuzzes the server side of the WebSocket transport. The output must not be longer than the input, and must
//! not depend on where the input is split.

#![cfg_attr(libfuzzer, no_main)]

use futures_util::FutureExt;
use fuzz::fuzz_target;
use phalanx_transport::UpgradeRequest;
use tokio::io::{AsyncReadExt, join, sink};

const HEAD: &[u8] = b"GET /phalanx HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";

fuzz_target!(|input: (&[u8], u16)| {
    let (bytes, cut) = input;
    // Also parse the input as an HTTP upgrade request.
    let _ = UpgradeRequest::receive(&mut &bytes[..]).now_or_never();

    let unsplit = read(bytes, b"");
    assert!(unsplit.0.len() <= bytes.len());
    let (first, second) = bytes.split_at(usize::from(cut).min(bytes.len()));
    assert_eq!(read(first, second), unsplit);
});

/// Accepts a WebSocket upgrade and reads `first` and `second` as the client's frames. Returns the payload,
/// and whether the stream ended without an error.
fn read(first: &[u8], second: &[u8]) -> (Vec<u8>, bool) {
    let reading = async {
        let Ok(request) = UpgradeRequest::receive(&mut &HEAD[..]).await else {
            panic!("the upgrade request is valid")
        };
        let Ok(mut stream) = request.accept(join(first.chain(second), sink()), None).await else {
            panic!("the upgrade response can be written");
        };
        let mut read = Vec::new();
        let end = stream.read_to_end(&mut read).await;
        (read, end.is_ok())
    };
    let Some(read) = reading.now_or_never() else { panic!("in-memory I/O never blocks") };
    read
}
