//! A minimal registry (Docker Registry HTTP API V2) that serves one image. Daemons use plain HTTP for
//! loopback registries.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;
use test_kit::docker::{Image, sha256};

const MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";

/// The path prefix for which the registry denies access.
const PRIVATE: &str = "/v2/private/";

/// The registry's resources: path, content type and body.
type Content = Vec<(String, &'static str, Vec<u8>)>;

/// A test registry that listens on loopback.
pub(crate) struct Registry {
    address: SocketAddr,
    is_closed: Arc<AtomicBool>,
}

impl Registry {
    /// Starts a registry that serves `image` as `app:1`.
    pub(crate) fn start(image: &Image) -> Self {
        Self::start_with(image, None)
    }

    /// Like [`Self::start`], but requires a `login`, which is `USER:PASSWORD` in Base64.
    pub(crate) fn start_with(image: &Image, login: Option<&'static str>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let is_closed = Arc::new(AtomicBool::new(false));
        let (content, closed) = (content(image), is_closed.clone());
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if !closed.load(Ordering::Relaxed) {
                    // The daemon may disconnect at any time.
                    let _ = serve(&stream, &content, login);
                }
            }
        });
        Self { address, is_closed }
    }

    /// Returns the full reference of the image `name` in this registry.
    pub(crate) fn image(&self, name: &str) -> String {
        format!("{}/{name}", self.address)
    }

    /// Makes the registry close every new connection without responding.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }
}

fn content(image: &Image) -> Content {
    let descriptor = |kind: &str, bytes: &[u8]| {
        let digest = format!("sha256:{}", sha256(bytes));
        json!({ "mediaType": kind, "size": bytes.len(), "digest": digest })
    };
    let config = descriptor("application/vnd.docker.container.image.v1+json", &image.config);
    let layer = descriptor("application/vnd.docker.image.rootfs.diff.tar", &image.layer);
    let manifest = json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": [layer] });
    let manifest = manifest.to_string().into_bytes();
    let blob = |bytes: &[u8]| format!("/v2/app/blobs/sha256:{}", sha256(bytes));
    let octets = "application/octet-stream";
    vec![
        ("/v2/".to_owned(), "application/json", b"{}".to_vec()),
        ("/v2/app/manifests/1".to_owned(), MANIFEST, manifest.clone()),
        (format!("/v2/app/manifests/sha256:{}", sha256(&manifest)), MANIFEST, manifest),
        (blob(&image.config), octets, image.config.clone()),
        (blob(&image.layer), octets, image.layer.clone()),
    ]
}

/// Serves one HTTP request.
fn serve(stream: &TcpStream, content: &Content, login: Option<&str>) -> std::io::Result<()> {
    let mut lines = BufReader::new(stream).lines();
    let request_line = lines.next().transpose()?.unwrap_or_default();
    let headers: Vec<String> = lines.map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let mut fields = request_line.split(' ');
    let (method, path) = (fields.next().unwrap_or_default(), fields.next().unwrap_or_default());
    let mut stream = stream;
    if login.is_some_and(|login| !headers.contains(&format!("Authorization: Basic {login}"))) {
        let head = "HTTP/1.1 401 Unauthorized\r\nConnection: close\r\nWWW-Authenticate: Basic realm=\"test\"";
        let body = r#"{"errors":[{"code":"UNAUTHORIZED","message":"hunter2 is wrong"}]}"#;
        return write!(stream, "{head}\r\nContent-Type: application/json\r\n\r\n{body}");
    }
    let Some((_, kind, body)) = content.iter().find(|(at, _, _)| at == path) else {
        let (status, body) = if path.starts_with(PRIVATE) {
            (
                "403 Forbidden",
                r#"{"errors":[{"code":"DENIED","message":"requested access to the resource is denied"}]}"#,
            )
        } else {
            ("404 Not Found", r#"{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown"}]}"#)
        };
        let length = body.len();
        let head = format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Type: application/json");
        return write!(stream, "{head}\r\nContent-Length: {length}\r\n\r\n{body}");
    };
    let (length, digest) = (body.len(), sha256(body));
    write!(stream, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Type: {kind}\r\n")?;
    write!(stream, "Docker-Content-Digest: sha256:{digest}\r\nContent-Length: {length}\r\n\r\n")?;
    if method == "HEAD" { Ok(()) } else { stream.write_all(body) }
}
