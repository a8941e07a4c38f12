//! Refusal tests over TCP. A peer with TLS but no credential gets no further than over QUIC.

use std::net::SocketAddr;
use std::time::Duration;

use phalanx_base::TransportKind;
use phalanx_transport::{EndpointConfig, HandshakeError, MESSAGE_BYTES_MAX, Secret, Step, SystemEntropy};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::refusals::raw::{ALPN, tls_client, tls_server};
use crate::refusals::victim::Victim;

/// A shortened handshake timeout.
const SHORT: Duration = Duration::from_millis(300);

/// The frame kind that carries a handshake message.
const MESSAGE: u8 = 12;
/// The frame kind that closes a connection. The next constant, `CALLED_INVALID`, is the close code for a
/// malformed handshake message.
const CLOSE: u8 = 11;
const CALLED_INVALID: u8 = 0x10;

fn header(kind: u8, bytes: usize) -> Vec<u8> {
    [&[kind, 0, 0, 0, 0, 0, 0, 0, 0], (bytes as u16).to_le_bytes().as_slice()].concat()
}

async fn dial(address: SocketAddr, protocol: &[u8]) -> std::io::Result<TlsStream<TcpStream>> {
    let io = TcpStream::connect(address).await?;
    let name = ServerName::try_from("phalanx").unwrap();
    TlsConnector::from(tls_client(protocol)).connect(name, io).await
}

/// Reads everything until the connection ends.
async fn read_remaining(stream: &mut (impl AsyncReadExt + Unpin)) -> Vec<u8> {
    let mut bytes = Vec::new();
    // Ignore errors, so that a connection that ends without a TLS close notification also counts as ended.
    let _ = stream.read_to_end(&mut bytes).await;
    bytes
}

#[tokio::test]
async fn dialler_that_stalls_at_any_step_times_out() {
    let config = EndpointConfig { handshake_timeout: SHORT, ..EndpointConfig::default() };
    let victim = Victim::with(config);
    for step in 0..4 {
        let start = Instant::now();
        let stall = async {
            if step == 0 {
                let mut io = TcpStream::connect(victim.address()).await.unwrap();
                return read_remaining(&mut io).await;
            }
            let mut stream = dial(victim.address(), ALPN).await.unwrap();
            match step {
                1 => {}
                2 => stream.write_all(&[MESSAGE]).await.unwrap(),
                _ => stream.write_all(&header(MESSAGE, 100)).await.unwrap(),
            }
            stream.flush().await.unwrap();
            read_remaining(&mut stream).await
        };
        victim.while_listening(stall).await;
        let took = start.elapsed();
        assert!(took >= SHORT && took < 20 * SHORT, "step {step}: {took:?}");
    }
    victim.assert_no_admission();
}

#[tokio::test]
async fn invalid_handshake_is_refused_with_a_close_frame() {
    let victim = Victim::new();
    let too_long = header(MESSAGE, MESSAGE_BYTES_MAX + 1);
    let noise = [header(MESSAGE, 3), vec![9; 3]].concat();
    // A frame that opens a stream before authentication.
    let open = [header(1, 1), vec![1]].concat();
    for (count, sent) in [too_long, noise, open].into_iter().enumerate() {
        let exchange = async {
            let mut stream = dial(victim.address(), ALPN).await.unwrap();
            stream.write_all(&sent).await.unwrap();
            stream.flush().await.unwrap();
            read_remaining(&mut stream).await
        };
        let response = victim.while_listening(exchange).await;
        assert_eq!(response, [header(CLOSE, 4), vec![CALLED_INVALID, 0, 0, 0]].concat(), "{sent:?}");
        victim.wait_for_errors(count + 1).await;
    }
    let malformed = HandshakeError::Malformed { expected: Step::Hello };
    assert_eq!(victim.errors(), [malformed.clone(), malformed.clone(), malformed]);
    victim.assert_no_admission();
}

#[tokio::test]
async fn other_alpn_protocol_or_http_path_is_refused() {
    let victim = Victim::new();
    let other = victim.while_listening(dial(victim.address(), b"h2")).await;
    assert!(other.is_err(), "TLS must fail without a common ALPN protocol");
    let request = async {
        let mut stream = dial(victim.address(), b"http/1.1").await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
        stream.flush().await.unwrap();
        read_remaining(&mut stream).await
    };
    let answer = victim.while_listening(request).await;
    assert!(answer.starts_with(b"HTTP/1.1 404 "), "{}", String::from_utf8_lossy(&answer));
    victim.assert_no_admission();
}

/// A man in the middle has a TLS session with each of two valid nodes, and relays every byte unchanged. The
/// handshake must fail.
#[tokio::test]
async fn relayed_handshake_is_refused_over_tcp() {
    let secret = Secret::generate(&SystemEntropy::new());
    let dialler = Victim::named("dialler", &secret, EndpointConfig::default());
    let listener = Victim::named("listener", &secret, EndpointConfig::default());
    let middle = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = middle.local_addr().unwrap();
    let attack = async {
        let (io, _) = middle.accept().await.unwrap();
        let mut from = TlsAcceptor::from(tls_server(ALPN)).accept(io).await.unwrap();
        let mut to = dial(listener.address(), ALPN).await.unwrap();
        let _ = copy_bidirectional(&mut from, &mut to).await;
    };
    let both = async { tokio::join!(dialler.endpoint.dial_over(address, TransportKind::Tls), attack) };
    let (outcome, ()) = Box::pin(listener.while_listening(both)).await;
    assert!(outcome.is_err(), "{outcome:?}");
    listener.wait_for_errors(1).await;
    listener.assert_no_admission();
    dialler.assert_no_admission();
    assert_eq!(listener.errors(), [HandshakeError::WrongSecret]);
}
