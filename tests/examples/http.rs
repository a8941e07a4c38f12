//! A minimal HTTP client for the example services.

use std::io::{Read, Write};
use std::net::TcpStream;

use tests::DEADLINE;

/// Sends a request, and returns the body of a successful response.
pub(super) fn request(port: u16, method: &str, path: &str, body: &str) -> Result<String, String> {
    let exchange = || {
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_read_timeout(Some(DEADLINE))?;
        write!(stream, "{method} {path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len())?;

        let mut response = String::new();
        stream.read_to_string(&mut response).map(|_| response)
    };

    let response = exchange().map_err(|error| error.to_string())?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.contains(" 200 ") => Ok(body.to_owned()),
        _ => Err(response),
    }
}
