//! A minimal HTTP client that can also send requests that no browser would.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::Value;

/// The address of an HTTP server, and the bearer token to send to it.
#[derive(Debug, Clone)]
pub(crate) struct Site {
    pub(crate) address: String,
    pub(crate) token: String,
}

/// An HTTP response.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Response {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Asserts that the response has this status, and returns its JSON body.
    pub(crate) fn json_with(&self, status: u16) -> Value {
        assert_eq!(self.status, status, "{self:?}");
        self.json()
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines().filter_map(|line| line.split_once(": "));
        lines.find(|(own, _)| own.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }
}

impl Site {
    /// Parses the address and token from the URL that `phalanx ui` prints.
    pub(crate) fn from_link(link: &str) -> Self {
        let (address, token) = link.trim().strip_prefix("http://").unwrap().split_once("/#token=").unwrap();
        Self { address: address.to_owned(), token: token.to_owned() }
    }

    pub(crate) fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(&self.address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        stream
    }

    /// Sends a request without reading the response. Adds `Host` and `Authorization` unless `headers` has
    /// them.
    pub(crate) fn send(&self, method: &str, path: &str, headers: &[&str], body: &str) -> TcpStream {
        let mut head = format!("{method} /{path} HTTP/1.1\r\nConnection: close\r\n");
        let is_given = |name: &str| headers.iter().any(|header| header.starts_with(name));
        if !is_given("Host:") {
            head += &format!("Host: {}\r\n", self.address);
        }
        if !is_given("Authorization:") {
            head += &format!("Authorization: Bearer {}\r\n", self.token);
        }
        if !body.is_empty() {
            head += &format!("Content-Length: {}\r\n", body.len());
        }
        headers.iter().for_each(|header| head += &format!("{header}\r\n"));
        let mut stream = self.connect();
        stream.write_all(format!("{head}\r\n{body}").as_bytes()).unwrap();
        stream
    }

    pub(crate) fn request(&self, method: &str, path: &str, headers: &[&str], body: &str) -> Response {
        let mut text = Vec::new();
        // A server that rejects a body closes the connection early. The read then fails, but the response has
        // arrived.
        let _ = self.send(method, path, headers, body).read_to_end(&mut text);
        let text = String::from_utf8(text).unwrap();
        let (head, body) =
            text.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no HTTP response: {text:?}"));
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap();
        Response { status, head: head.to_owned(), body: body.to_owned() }
    }

    pub(crate) fn get(&self, path: &str) -> Response {
        self.request("GET", path, &[], "")
    }

    pub(crate) fn post(&self, path: &str) -> Response {
        self.request("POST", path, &[], "")
    }

    /// Opens a stream of server-sent events, and yields each event's name and JSON data.
    pub(crate) fn stream(&self, path: &str) -> impl Iterator<Item = (String, Value)> + use<> {
        let mut lines = BufReader::new(self.send("GET", path, &[], "")).lines().map_while(Result::ok);
        let first = lines.next().unwrap_or_default();
        assert!(first.contains("200"), "{path}: {first}");
        let mut event = String::new();
        lines.filter_map(move |line| match line.split_once(": ") {
            Some(("event", name)) => {
                name.clone_into(&mut event);
                None
            }
            Some(("data", data)) => Some((std::mem::take(&mut event), serde_json::from_str(data).unwrap())),
            _ => None,
        })
    }
}
