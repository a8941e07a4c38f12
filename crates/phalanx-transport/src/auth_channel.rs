//! The channels that carry handshake messages: a QUIC stream, or the start of a TLS stream before the link's
//! frames.

use std::io;
use std::time::Duration;

use quinn::{Connection, ConnectionError, ReadError, ReadExactError, RecvStream, SendStream, WriteError};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::close::{CloseReason, LinkLost};
use crate::dial_error::DialError;
use crate::handshake::{End, MESSAGE_BYTES_MAX};
use crate::mux::wire::{CLOSE, CLOSE_BYTES_MAX, Content, HANDSHAKE, HEADER_BYTES, Header, Transmit};
use crate::network::ByteStream;

/// How long to wait for the connection close that explains why the handshake stream ended. The close packet
/// may arrive after the end of the stream, or be lost once.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason why a handshake message could not be sent or received.
pub(crate) enum ChannelError {
    /// The peer violated the message framing.
    Malformed,
    /// The connection was lost. If the peer closed it, `peer_close` holds the code and detail bytes.
    Lost { error: DialError, peer_close: Option<(u64, Vec<u8>)> },
}

/// A bidirectional channel of complete handshake messages.
pub(crate) trait Channel: Send {
    fn send(&mut self, message: &[u8]) -> impl Future<Output = Result<(), ChannelError>> + Send;

    /// Receives the next message. Its length is checked before memory is allocated.
    fn receive(&mut self) -> impl Future<Output = Result<Vec<u8>, ChannelError>> + Send;
}

/// A handshake channel on the first stream of a QUIC connection, which the dialler opens.
pub(crate) struct QuicChannel<'a> {
    end: End,
    connection: &'a Connection,
    streams: Option<(SendStream, RecvStream)>,
}

impl<'a> QuicChannel<'a> {
    pub(crate) fn new(end: End, connection: &'a Connection) -> Self {
        Self { end, connection, streams: None }
    }

    async fn streams(&mut self) -> Result<&mut (SendStream, RecvStream), ChannelError> {
        if self.streams.is_none() {
            let opened = match self.end {
                End::Dialler => self.connection.open_bi().await,
                End::Acceptor => self.connection.accept_bi().await,
            };
            self.streams = Some(opened?);
        }
        self.streams.as_mut().ok_or(ChannelError::Malformed)
    }
}

/// Waits for the connection's close code after the peer has ended the handshake stream early. A node that
/// refuses a peer reports the reason in that code.
async fn await_close(connection: &Connection) -> ChannelError {
    match timeout(CLOSE_TIMEOUT, connection.closed()).await {
        Ok(error) => error.into(),
        Err(_elapsed) => ChannelError::Malformed,
    }
}

impl Channel for QuicChannel<'_> {
    async fn send(&mut self, message: &[u8]) -> Result<(), ChannelError> {
        let bytes = [&(message.len() as u16).to_le_bytes(), message].concat();
        let connection = self.connection;
        let (send, _) = self.streams().await?;
        match send.write_all(&bytes).await {
            Ok(()) => Ok(()),
            Err(WriteError::ConnectionLost(error)) => Err(error.into()),
            Err(WriteError::Stopped(_)) => Err(await_close(connection).await),
            Err(_) => Err(ChannelError::Malformed),
        }
    }

    async fn receive(&mut self) -> Result<Vec<u8>, ChannelError> {
        let connection = self.connection;
        let (_, recv) = self.streams().await?;
        let mut length = [0; 2];
        read(connection, recv, &mut length).await?;
        let length = usize::from(u16::from_le_bytes(length));
        if length > MESSAGE_BYTES_MAX {
            return Err(ChannelError::Malformed);
        }
        let mut message = vec![0; length];
        read(connection, recv, &mut message).await?;
        Ok(message)
    }
}

async fn read(connection: &Connection, recv: &mut RecvStream, into: &mut [u8]) -> Result<(), ChannelError> {
    match recv.read_exact(into).await {
        Ok(()) => Ok(()),
        Err(ReadExactError::ReadError(ReadError::ConnectionLost(error))) => Err(error.into()),
        Err(ReadExactError::FinishedEarly(_) | ReadExactError::ReadError(ReadError::Reset(_))) => {
            Err(await_close(connection).await)
        }
        Err(_) => Err(ChannelError::Malformed),
    }
}

impl From<ConnectionError> for ChannelError {
    fn from(error: ConnectionError) -> Self {
        let peer_close = match &error {
            ConnectionError::ApplicationClosed(close) => {
                Some((close.error_code.into_inner(), close.reason.to_vec()))
            }
            _ => None,
        };
        Self::Lost { error: error.into(), peer_close }
    }
}

/// A handshake channel at the start of a byte stream. It uses the multiplexer's framing, and accepts only
/// handshake and close frames.
pub(crate) struct BytesChannel<'a>(pub(crate) &'a mut dyn ByteStream);

impl BytesChannel<'_> {
    /// Sends a close frame with the reason for the failure, and shuts down the write side.
    pub(crate) async fn close(&mut self, code: u32, detail: &[u8]) -> io::Result<()> {
        let close = Transmit::close(code, detail);
        self.0.write_all(close.head()).await?;
        if let Content::Bytes(detail) = &close.content {
            self.0.write_all(detail).await?;
        }
        self.0.shutdown().await
    }

    /// Waits until the peer has closed the connection, discarding any data that it sends.
    pub(crate) async fn closed(&mut self) {
        let mut ignored = [0; 512];
        while self.0.read(&mut ignored).await.is_ok_and(|bytes| bytes > 0) {}
    }
}

impl Channel for BytesChannel<'_> {
    async fn send(&mut self, message: &[u8]) -> Result<(), ChannelError> {
        let header = Header { kind: HANDSHAKE, stream: 0, bytes: message.len() };
        self.0.write_all(&[&header.encode(), message].concat()).await?;
        Ok(self.0.flush().await?)
    }

    async fn receive(&mut self) -> Result<Vec<u8>, ChannelError> {
        let mut header = [0; HEADER_BYTES];
        self.0.read_exact(&mut header).await?;
        let header = Header::decode(&header);

        let bytes_max = match header.kind {
            HANDSHAKE => MESSAGE_BYTES_MAX,
            CLOSE => CLOSE_BYTES_MAX,
            _ => return Err(ChannelError::Malformed),
        };
        if header.bytes > bytes_max {
            return Err(ChannelError::Malformed);
        }

        let mut body = vec![0; header.bytes];
        self.0.read_exact(&mut body).await?;
        if header.kind == HANDSHAKE {
            return Ok(body);
        }

        // The peer has refused the connection.
        let (code, detail) = body.split_first_chunk().ok_or(ChannelError::Malformed)?;
        let code = u32::from_le_bytes(*code).into();
        let error = DialError::Refused(CloseReason::decode(code, detail));
        Err(ChannelError::Lost { error, peer_close: Some((code, detail.to_vec())) })
    }
}

impl From<io::Error> for ChannelError {
    fn from(error: io::Error) -> Self {
        Self::Lost { error: DialError::Lost(LinkLost::Carrier(error.to_string())), peer_close: None }
    }
}
