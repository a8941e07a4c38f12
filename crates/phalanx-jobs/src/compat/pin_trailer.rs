//! The ID of a task's pinned input as 0.1.12 encodes it: appended to the task's encoded input, after a marker.

use bytes::Bytes;

use crate::pinned_input::PinId;

/// The chance that an ordinary input has these bytes in the marker's position is 1 in 2^128.
const MARK: [u8; 16] =
    [0x9e, 0x1d, 0x53, 0xc8, 0x07, 0xf2, 0x6a, 0xb4, 0x31, 0xdd, 0x8f, 0x40, 0xe6, 0x7b, 0x15, 0xa9];

/// The length of the marker and the ID.
const TRAILER_BYTES: usize = 32;

pub(crate) fn append(body: &Bytes, pin: PinId) -> Bytes {
    [body, &MARK[..], &pin.0.to_le_bytes()].concat().into()
}

/// Removes the trailer from `body` and returns its ID. Returns `None` if there is no trailer.
pub(crate) fn take(body: &mut Bytes) -> Option<PinId> {
    let at = body.len().checked_sub(TRAILER_BYTES)?;
    let id = body[at..].strip_prefix(&MARK)?.try_into().ok()?;
    body.truncate(at);
    Some(PinId(u128::from_le_bytes(id)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_pinned() {
        let recorded = Bytes::from_static(
            b"in\x9e\x1d\x53\xc8\x07\xf2\x6a\xb4\x31\xdd\x8f\x40\xe6\x7b\x15\xa9\
              \x02\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
        );
        assert_eq!(append(&Bytes::from_static(b"in"), PinId(0x102)), recorded);
        let mut body = recorded.clone();
        assert_eq!((take(&mut body), &body[..]), (Some(PinId(0x102)), &b"in"[..]));
        for input in [Bytes::new(), vec![7; 100].into()] {
            let mut body = append(&input, PinId(9 << 100));
            assert_eq!((take(&mut body), body), (Some(PinId(9 << 100)), input));
        }
        for mut plain in [Bytes::new(), body, recorded.slice(..33), vec![0; 99].into()] {
            let before = plain.clone();
            assert_eq!((take(&mut plain), plain), (None, before));
        }
    }
}
