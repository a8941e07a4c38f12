//! Tests of WebSocket clients, at the byte level.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio::net::TcpStream;

use super::super::tests::{control, loopback};
use super::*;
use crate::Mqtt;

const TIMEOUT: Duration = Duration::from_secs(30);

/// An MQTT 3.1.1 CONNECT packet with an empty client ID.
const CONNECT_PACKET: &[u8] = b"\x10\x0c\0\x04MQTT\x04\x02\0\x3c\0\0";
const ACCEPTED: &[u8] = b"\x82\x04\x20\x02\0\0";

/// Returns a browser's upgrade request with additional header lines.
fn request(more: &[&str]) -> Vec<u8> {
    let usual = [
        "GET /mqtt HTTP/1.1",
        "Host: 127.0.0.1:8083",
        "Upgrade: websocket",
        "Connection: Upgrade",
        "Sec-WebSocket-Version: 13",
        "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
    ];
    format!("{}\r\n\r\n", [&usual[..], more].concat().join("\r\n")).into_bytes()
}

/// Returns a client frame with an all-zero mask.
fn frame(first: u8, content: &[u8]) -> Vec<u8> {
    [&[first, 0x80 | u8::try_from(content.len()).unwrap(), 0, 0, 0, 0], content].concat()
}

/// Returns the response of a listener that allows the origin `https://a.example`.
async fn answer(is_open: bool, input: &[u8]) -> String {
    let web = Web { origins: vec!["https://a.example".parse().unwrap()], is_open };
    let (mut client, server) = duplex(64 << 10);
    client.write_all(input).await.unwrap();
    client.shutdown().await.unwrap();
    drop(web.accept(Box::new(server)).await);
    let mut answer = Vec::new();
    client.read_to_end(&mut answer).await.unwrap();
    String::from_utf8_lossy(&answer).into_owned()
}

#[tokio::test]
async fn non_mqtt_request_gets_helpful_refusal() {
    let long = format!("Cookie: {}", "a".repeat(17_000));
    for (input, status, message) in [
        (&b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"[..], "426 Upgrade Required", "There is no page here"),
        (b"POST /mqtt HTTP/1.1\r\nContent-Length: 4\r\n\r\nmore", "426 Upgrade Required", "There is no page"),
        (&request(&[]), "400 Bad Request", "Request the WebSocket subprotocol \"mqtt\""),
        (&request(&["Sec-WebSocket-Protocol: chat"]), "400 Bad Request", "which covers MQTT 3.1.1 and 5"),
        (&request(&[&long]), "431 Request Header Fields Too Large", "send fewer cookies"),
    ] {
        let answer = answer(true, input).await;
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status}\r\n")) && answer.contains(message),
            "{answer}"
        );
    }
    // Plain MQTT 3.1.1 can only be refused with "server unavailable".
    assert_eq!(answer(true, CONNECT_PACKET).await, " \u{2}\0\u{3}");
    assert_eq!(answer(true, b"\x16\x03\x01").await, "");
}

#[tokio::test]
async fn pages_from_other_origins_are_refused() {
    let named_host = "Host: board.example:8083";
    for (is_open, origin, host, is_admitted) in [
        (true, "", "", true),
        (true, "Origin: https://a.example", "", true),
        (true, "Origin: https://a.example.net", "", false),
        (true, "Origin: http://a.example", "", false),
        (true, "Origin: null", "", false),
        (true, "Origin: http://127.0.0.1:8000", "", false),
        // Python clients send this origin.
        (true, "Origin: https://127.0.0.1:8083", "", true),
        // A same-host page is not trusted on an open listener, because its name could be rebound to this
        // machine.
        (true, "Origin: http://board.example:8083", named_host, false),
        (false, "Origin: http://board.example:8083", named_host, true),
        (false, "Origin: http://board.example", named_host, false),
    ] {
        let lines = ["Sec-WebSocket-Protocol: mqtt", origin];
        let lines = lines.into_iter().filter(|line| !line.is_empty()).collect::<Vec<_>>();
        let mut input = String::from_utf8(request(&lines)).unwrap();
        if !host.is_empty() {
            input = input.replace("Host: 127.0.0.1:8083", host);
        }
        let answer = answer(is_open, input.as_bytes()).await;
        let expected = if is_admitted { "HTTP/1.1 101 " } else { "HTTP/1.1 403 " };
        assert!(answer.starts_with(expected), "{input}{answer}");
    }
}

/// Opens a WebSocket connection and sends `frames`.
async fn client(address: SocketAddr, frames: &[u8]) -> TcpStream {
    let mut client = TcpStream::connect(address).await.unwrap();
    client.write_all(&request(&["Sec-WebSocket-Protocol: mqtt"])).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(client.read_u8().await.unwrap());
    }
    assert!(head.starts_with(b"HTTP/1.1 101 "));
    client.write_all(frames).await.unwrap();
    client
}

async fn expect_bytes(client: &mut TcpStream, expected: &[u8]) {
    let mut read = vec![0; expected.len()];
    timeout(TIMEOUT, client.read_exact(&mut read)).await.expect("a response should arrive").unwrap();
    assert_eq!(read, expected, "{}", read.escape_ascii());
}

#[tokio::test]
async fn protocol_violation_closes_only_the_offending_client() {
    let control = control().await;
    let address = control.topics().listen_mqtt(Mqtt::tcp(loopback()).websocket().open()).await.unwrap();
    // CONNECT is split across three frames, with a ping in between.
    let [begin, rest] = [&CONNECT_PACKET[..1], &CONNECT_PACKET[1..]];
    let pieces = [frame(0x02, begin), frame(0x89, b"hi"), frame(0x00, b""), frame(0x80, rest)].concat();
    let mut good = client(address, &pieces).await;
    expect_bytes(&mut good, b"\x8a\x02hi").await;
    expect_bytes(&mut good, ACCEPTED).await;

    // An idle client and a client that never finishes its request must not block the others.
    let _idle = client(address, &[]).await;
    let mut slow = TcpStream::connect(address).await.unwrap();
    slow.write_all(b"GET /mqtt HTTP/1.1\r\n").await.unwrap();
    let connect = frame(0x82, CONNECT_PACKET);
    let huge = b"\x82\xff\x40\0\0\0\0\0\0\0\0\0\0\0\xc0\0\xc0\0";
    for (first, bad, expected) in [
        (&[][..], &b"\x81\x82\0\0\0\0hi"[..], &b"\x88\x1e\x03\xebsend binary frames, not text"[..]),
        (&connect, b"\x81\x82\0\0\0\0hi", b"\x88\x1e\x03\xebsend binary frames, not text"),
        (&connect, b"\x82\x02\xc0\0", b"\x88\x21\x03\xeaa client has to mask its frames"),
        (&connect, b"\x88\x82\0\0\0\0\x03\xe9", b"\x88\x02\x03\xe9"),
        // A frame of any size is processed as it arrives: here, two MQTT pings.
        (&connect, huge, b"\x82\x04\xd0\0\xd0\0"),
    ] {
        let mut client = client(address, first).await;
        if !first.is_empty() {
            expect_bytes(&mut client, ACCEPTED).await;
        }
        client.write_all(bad).await.unwrap();
        expect_bytes(&mut client, expected).await;
        if expected[0] == 0x88 {
            let end = timeout(TIMEOUT, client.read(&mut [0; 8])).await;
            assert_eq!(end.unwrap().unwrap(), 0, "the connection must be closed");
        }
    }

    good.write_all(&frame(0x82, b"\xc0\0")).await.unwrap();
    expect_bytes(&mut good, b"\x82\x02\xd0\0").await;
    // An MQTT DISCONNECT also closes the WebSocket.
    good.write_all(&frame(0x82, b"\xe0\0")).await.unwrap();
    expect_bytes(&mut good, b"\x88\x00").await;
}
