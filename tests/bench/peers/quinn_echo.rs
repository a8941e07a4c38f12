//! The server of the QUIC baselines and the client's connection setup, with quinn's default settings.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{ClientConfig, Connection, Endpoint, RecvStream, SendStream, ServerConfig};

use super::certificate::{self, Identity, SERVER_NAME, parse_greeting};
use crate::Failure;
use crate::client::{reply, wait_for_stdin_eof};
use crate::content::CHUNK_BYTES;

/// The first byte of a stream that carries framed requests. `ONE_REQUEST` and `BULK` mark the other stream
/// types.
pub(super) const FRAMES: u8 = b'f';
pub(super) const ONE_REQUEST: u8 = b'r';
pub(super) const BULK: u8 = b'b';

/// The maximum size of a request.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// The size of a frame header: the payload length and the request ID.
pub(super) const HEADER_BYTES: usize = 8;

/// Runs the QUIC echo server.
pub(super) async fn serve() -> Result<(), Failure> {
    let identity = Identity::new()?;
    let tls = QuicServerConfig::try_from(identity.server()?)?;
    let address = SocketAddr::from(([127, 0, 0, 1], 0));
    let endpoint = Endpoint::server(ServerConfig::with_crypto(Arc::new(tls)), address)?;
    reply(&identity.greeting(endpoint.local_addr()?))?;
    let accepting = endpoint.clone();
    tokio::spawn(async move {
        while let Some(incoming) = accepting.accept().await {
            tokio::spawn(async move {
                let connection = incoming.await?;
                while let Ok((sender, receiver)) = connection.accept_bi().await {
                    tokio::spawn(answer(sender, receiver));
                }
                Ok::<(), Failure>(())
            });
        }
    });
    wait_for_stdin_eof().await
}

async fn answer(sender: SendStream, mut receiver: RecvStream) -> Result<(), Failure> {
    let mut kind = [0];
    receiver.read_exact(&mut kind).await?;
    match kind[0] {
        FRAMES => echo_frames(sender, receiver).await,
        BULK => receive(sender, receiver).await,
        _ => echo_one(sender, receiver).await,
    }
}

async fn echo_one(mut sender: SendStream, mut receiver: RecvStream) -> Result<(), Failure> {
    let request = receiver.read_to_end(REQUEST_BYTES_MAX).await?;
    sender.write_all(&request).await?;
    Ok(sender.finish()?)
}

/// Echoes frames. All complete frames received so far are sent back in one write.
async fn echo_frames(mut sender: SendStream, mut receiver: RecvStream) -> Result<(), Failure> {
    let mut buffer = BytesMut::new();
    while let Some(chunk) = receiver.read_chunk(CHUNK_BYTES, true).await? {
        buffer.extend_from_slice(&chunk.bytes);
        let mut complete = 0;
        while let Some(length) = frame_bytes(&buffer[complete..]) {
            complete += length;
        }
        if complete > 0 {
            sender.write_chunk(buffer.split_to(complete).freeze()).await?;
        }
    }
    Ok(())
}

/// Returns the size of the first frame including its header, or `None` if the frame is incomplete.
pub(super) fn frame_bytes(buffer: &[u8]) -> Option<usize> {
    let mut head = buffer.get(..HEADER_BYTES)?;
    let length = usize::try_from(head.get_u32()).ok()? + HEADER_BYTES;
    (buffer.len() >= length).then_some(length)
}

/// Receives a bulk transfer and responds with its hash.
async fn receive(mut sender: SendStream, mut receiver: RecvStream) -> Result<(), Failure> {
    let mut hasher = blake3::Hasher::new();
    while let Some(chunk) = receiver.read_chunk(CHUNK_BYTES, true).await? {
        hasher.update(&chunk.bytes);
    }
    sender.write_all(hasher.finalize().as_bytes()).await?;
    Ok(sender.finish()?)
}

/// A QUIC client endpoint that trusts one server.
pub(super) struct Dialler {
    endpoint: Endpoint,
    address: SocketAddr,
}

impl Dialler {
    /// Creates the endpoint from the server's greeting.
    pub(super) fn new(greeting: &str) -> Result<Self, Failure> {
        let (address, pem) = parse_greeting(greeting)?;
        let tls = QuicClientConfig::try_from(certificate::client(&pem)?)?;
        let mut endpoint = Endpoint::client(SocketAddr::from(([127, 0, 0, 1], 0)))?;
        endpoint.set_default_client_config(ClientConfig::new(Arc::new(tls)));
        Ok(Self { endpoint, address })
    }

    /// Opens a new connection to the server.
    pub(super) async fn connect(&self) -> Result<Connection, Failure> {
        Ok(self.endpoint.connect(self.address, SERVER_NAME)?.await?)
    }
}
