//! The echo protocol of the TCP and TLS baselines: length-prefixed requests, one at a time per connection.

use bytes::{BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

use crate::Failure;
use crate::client::Caller;

/// The maximum size of a request, so that a faulty peer cannot exhaust memory.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// Echoes every frame until the stream ends.
pub(super) async fn echo(stream: impl AsyncRead + AsyncWrite + Unpin) -> Result<(), Failure> {
    let mut stream = BufReader::new(stream);
    let mut frame = BytesMut::new();
    loop {
        let Ok(length) = stream.read_u32().await else { return Ok(()) };
        receive(&mut stream, length, &mut frame).await?;
        stream.get_mut().write_all(&frame).await?;
        stream.get_mut().flush().await?;
    }
}

/// Reads a payload of `length` bytes, and stores it in `frame` after its length prefix.
async fn receive(
    stream: &mut (impl AsyncRead + Unpin),
    length: u32,
    frame: &mut BytesMut,
) -> Result<(), Failure> {
    let bytes = usize::try_from(length)?;
    if bytes > REQUEST_BYTES_MAX {
        return Err("the frame exceeds the maximum request size".into());
    }
    frame.clear();
    frame.put_u32(length);
    frame.resize(bytes + 4, 0);
    stream.read_exact(&mut frame[4..]).await?;
    Ok(())
}

/// A caller with its own connection.
pub(super) struct StreamCaller<S> {
    stream: BufReader<S>,
    frame: BytesMut,
}

impl<S: AsyncRead> StreamCaller<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream: BufReader::new(stream), frame: BytesMut::new() }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Caller for StreamCaller<S> {
    async fn call(&mut self, payload: Bytes) -> Result<(), Failure> {
        self.frame.clear();
        self.frame.put_u32(u32::try_from(payload.len())?);
        self.frame.put_slice(&payload);
        self.stream.get_mut().write_all(&self.frame).await?;
        self.stream.get_mut().flush().await?;
        let length = self.stream.read_u32().await?;
        receive(&mut self.stream, length, &mut self.frame).await?;
        if self.frame[4..] == payload { Ok(()) } else { Err("the response differs from the request".into()) }
    }
}
