//! A web server for one test page. It keeps the page loading, and thus the browser running, until the page
//! requests `/end`.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

const PAGE: &str = include_str!("page.html");

/// Whether the current page has finished, and the condition variable that signals it.
type Done = (Mutex<bool>, Condvar);

/// The web server, which runs until the test process exits.
pub(crate) struct Site {
    pub(crate) port: u16,
    done: Arc<Done>,
}

impl Site {
    /// Starts the server on a free port. It serves `library` as `/mqtt.js`.
    pub(crate) fn start(library: Vec<u8>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let (done, library) = (Arc::new(Done::default()), Arc::new(library));
        let shared = done.clone();
        thread::spawn(move || {
            // Browsers open connections that they may never use, so each one gets its own thread.
            for stream in listener.incoming().flatten() {
                let (done, library) = (shared.clone(), library.clone());
                thread::spawn(move || respond(stream, &done, &library));
            }
        });
        Self { port, done }
    }

    /// Clears the finished flag before another page is opened.
    pub(crate) fn reset(&self) {
        *self.done.0.lock().unwrap() = false;
    }
}

/// Serves one HTTP request. Returns `None` if the browser cancels it.
fn respond(mut stream: TcpStream, (is_done, changed): &Done, library: &[u8]) -> Option<()> {
    let mut lines = BufReader::new(stream.try_clone().ok()?).lines();
    let first = lines.next()?.ok()?;
    lines.map_while(Result::ok).find(String::is_empty)?;
    let path = first.split([' ', '?']).nth(1)?;
    let (kind, body) = match path {
        "/mqtt.js" => ("text/javascript", library),
        "/end" => {
            *is_done.lock().ok()? = true;
            changed.notify_all();
            ("text/plain", &b""[..])
        }
        "/done" => {
            drop(changed.wait_while(is_done.lock().ok()?, |is_done| !*is_done).ok()?);
            ("image/png", &b""[..])
        }
        _ => ("text/html", PAGE.as_bytes()),
    };
    let length = body.len();
    write!(
        stream,
        "HTTP/1.1 200 OK\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
    )
    .ok()?;
    stream.write_all(body).ok()
}
