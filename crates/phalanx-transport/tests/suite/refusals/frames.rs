//! Tests of an authenticated peer that violates the framing rules. Each violation ends its stream with a
//! typed error and costs no memory.

use phalanx_base::Lane;
use phalanx_transport::{End, FRAME_BYTES_MAX, FrameCaps, FrameError, Link, StreamError};

use crate::refusals::raw::{HandshakeStream, RawEndpoint};
use crate::refusals::victim::{Victim, local};

/// Limits for four frame kinds: no body, a small body, a large body and the largest possible body.
static CAPS: FrameCaps =
    FrameCaps::new().with(1, 0).with(2, 64).with(3, 1024 * 1024).with(4, FRAME_BYTES_MAX);

async fn authenticated() -> (Victim, RawEndpoint, HandshakeStream, Link) {
    let (victim, raw) = (Victim::new(), RawEndpoint::new());
    let dial = async {
        let mut stream = raw.dial(victim.address()).await;
        let honest = stream.honest(End::Dialler, &local("peer"), &victim.secret);
        stream.authenticate(honest).await;
        stream
    };
    let (stream, link) = tokio::join!(dial, victim.endpoint.accept());
    (victim, raw, stream, link.unwrap())
}

/// Sends `bytes` on a new stream and returns the error with which the receiving end rejects them. Finishes
/// the stream if `ends` is set.
async fn read(stream: &HandshakeStream, link: &Link, bytes: &[u8], ends: bool) -> StreamError {
    let (mut send, _recv) = stream.connection.open_bi().await.unwrap();
    send.write_all(&[&[Lane::Request.code()], bytes].concat()).await.unwrap();
    if ends {
        send.finish().unwrap();
    }
    let (lane, _sender, mut receiver) = link.accept().await.unwrap();
    assert_eq!(lane, Lane::Request);
    let error = receiver.next(&CAPS).await.expect_err("an invalid frame was accepted");
    assert_eq!(receiver.next(&CAPS).await, Err(error.clone()), "the error is permanent");
    error
}

fn header(kind: u8, bytes: u32) -> Vec<u8> {
    [&[kind], bytes.to_le_bytes().as_slice()].concat()
}

#[tokio::test]
async fn size_limits_are_exact_and_checked_from_the_header() {
    let (_victim, _raw, stream, link) = authenticated().await;
    for (kind, bytes_max) in [(1, 0), (2, 64), (3, 1024 * 1024), (4, FRAME_BYTES_MAX)] {
        for bytes in [bytes_max + 1, u32::MAX] {
            let error = read(&stream, &link, &header(kind, bytes), false).await;
            assert_eq!(error, StreamError::Frame(FrameError::TooLarge { kind, bytes, bytes_max }));
        }
    }
    for kind in [0, 5, 255] {
        let error = read(&stream, &link, &header(kind, 0), false).await;
        assert_eq!(error, StreamError::Frame(FrameError::UnknownKind { kind }));
    }
    assert!(!link.is_closed(), "the application decides whether to close the link");
}

#[tokio::test]
async fn stream_ending_inside_a_frame_is_truncated() {
    let (_victim, _raw, stream, link) = authenticated().await;
    for bytes in [header(2, 9), header(2, 9)[..3].to_vec(), [header(2, 9), vec![1; 8]].concat()] {
        assert_eq!(read(&stream, &link, &bytes, true).await, StreamError::Truncated);
    }
}
