//! Fuzzes the frame decoder. The result must not depend on how the stream is split into chunks, and no frame
//! may exceed the size limit of its kind.

#![cfg_attr(libfuzzer, no_main)]

use fuzz::fuzz_target;
use phalanx_transport::{Frame, FrameCaps, FrameDecoder, FrameError};

static CAPS: FrameCaps = FrameCaps::new().with(1, 16).with(2, 1 << 16);

fuzz_target!(|input: (&[u8], u8)| {
    let (bytes, cut) = input;
    let unsplit = decode([bytes]);
    assert_eq!(decode(bytes.chunks(usize::from(cut).max(1))), unsplit);
    for frame in unsplit.0 {
        let bytes_max =
            CAPS.bytes_max(frame.kind).expect("the decoder only returns kinds that have a size limit");
        assert!(frame.body.len() <= bytes_max as usize);
    }
});

/// Decodes `pieces` as one stream. Returns the frames, and the error that stopped decoding, if any.
fn decode<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> (Vec<Frame>, Option<FrameError>) {
    let (mut decoder, mut frames) = (FrameDecoder::new(), Vec::new());
    for piece in pieces {
        decoder.push(piece.to_vec().into());
        loop {
            match decoder.next_frame(&CAPS) {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(error) => return (frames, Some(error)),
            }
        }
    }
    (frames, None)
}
