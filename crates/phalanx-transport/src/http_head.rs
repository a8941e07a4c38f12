//! Reads the head of an HTTP message with a size limit, because an unauthenticated peer controls its length.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The maximum size of an HTTP request or response head. It is small because the sender is unauthenticated,
/// but leaves space for the cookies that browsers send.
pub(crate) const HEAD_BYTES_MAX: usize = 16 * 1024;
/// The maximum number of headers in an HTTP head.
pub(crate) const HEADERS_MAX: usize = 100;

/// Reads an HTTP head up to and including the empty line. Reads no further, because the peer's first data may
/// follow directly. Returns `None` if the head is too long.
pub(crate) async fn read_head(io: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Vec<u8>>> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if head.len() >= HEAD_BYTES_MAX {
            return Ok(None);
        }
        head.push(io.read_u8().await?);
    }
    Ok(Some(head))
}
