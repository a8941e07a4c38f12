//! Runs a real etcd as a child process of a test, on free ports and in a temporary directory.

use std::process::Command;
use std::time::Duration;

use phalanx_base::Host;
use phalanx_discovery::Etcd;
use serde_json::Value;
use tempfile::TempDir;
use test_kit::{Process, free_port, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// One etcd member process, which is killed on drop.
pub(crate) struct RealEtcd {
    pub(crate) port: u16,
    process: Option<Process>,
    pub(crate) directory: TempDir,
    arguments: Vec<String>,
}

impl RealEtcd {
    /// Starts a single-member cluster and waits until it serves requests.
    pub(crate) async fn start() -> Self {
        let mut one = Self::spawn("http", &[(free_port(), free_port())], 0, &[]);
        one.wait().await;
        one
    }

    /// Starts a single-member HTTPS cluster with these flags, and waits until it listens.
    pub(crate) async fn start_https(flags: &[String]) -> Self {
        Self::start_with("https", flags).await
    }

    /// Starts a single-member cluster with this URL scheme and these flags, and waits until it listens.
    pub(crate) async fn start_with(scheme: &str, flags: &[String]) -> Self {
        let one = Self::spawn(scheme, &[(free_port(), free_port())], 0, flags);
        one.wait_until_listening().await;
        one
    }

    /// Restarts the member over HTTPS with its data and these flags, and waits until it listens.
    pub(crate) async fn restart_https(&mut self, flags: &[String]) {
        let client = format!("//127.0.0.1:{}", self.port);
        for argument in self.arguments.iter_mut().filter(|argument| argument.ends_with(&client)) {
            *argument = format!("https:{client}");
        }
        self.arguments.extend_from_slice(flags);
        self.run();
        self.wait_until_listening().await;
    }

    async fn wait_until_listening(&self) {
        until("etcd listens", async || TcpStream::connect(("127.0.0.1", self.port)).await.is_ok()).await;
    }

    /// Returns the value of the etcd metric `name`.
    pub(crate) async fn count(&self, name: &str) -> u64 {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).await.unwrap();
        stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: etcd\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        let line = answer.lines().find_map(|line| line.strip_prefix(name));
        line.and_then(|count| count.trim().parse().ok()).unwrap_or_else(|| panic!("no {name} in {answer}"))
    }

    /// Starts a three-member cluster and waits until every member serves requests.
    pub(crate) async fn start_three() -> Vec<Self> {
        let ports: Vec<_> = (0..3).map(|_| (free_port(), free_port())).collect();
        let mut members: Vec<_> = (0..3).map(|at| Self::spawn("http", &ports, at, &[])).collect();
        for member in &mut members {
            member.wait().await;
        }
        members
    }

    fn spawn(scheme: &str, ports: &[(u16, u16)], at: usize, flags: &[String]) -> Self {
        let directory = TempDir::new().unwrap();
        let url = |scheme: &str, port: u16| format!("{scheme}://127.0.0.1:{port}");
        let (port, peer_port) = ports[at];
        let (client, peer) = (url(scheme, port), url("http", peer_port));
        let members = ports.iter().enumerate().map(|(at, (_, peer))| format!("m{at}={}", url("http", *peer)));
        let cluster = members.collect::<Vec<_>>().join(",");
        let data = directory.path().join("data").display().to_string();
        let name = format!("m{at}");
        let mut arguments = Vec::new();
        for (flag, value) in [
            ("name", name.as_str()),
            ("data-dir", &data),
            ("listen-client-urls", &client),
            ("advertise-client-urls", &client),
            ("listen-peer-urls", &peer),
            ("initial-advertise-peer-urls", &peer),
            ("initial-cluster", &cluster),
            ("bcrypt-cost", "4"),
        ] {
            arguments.extend([format!("--{flag}"), value.to_owned()]);
        }
        arguments.extend_from_slice(flags);
        let mut member = Self { port, directory, arguments, process: None };
        member.run();
        member
    }

    fn run(&mut self) {
        let process =
            Process::logged(Command::new("etcd").args(&self.arguments), self.directory.path().join("log"));
        self.process = Some(process.expect("the Debian package etcd-server should be installed"));
    }

    /// Waits until the member serves requests.
    pub(crate) async fn wait(&mut self) {
        until("etcd serves requests", async || {
            matches!(self.try_post("/v3/kv/range", r#"{"key":"YQ=="}"#).await, Some((200 | 400 | 401, _)))
        })
        .await;
    }

    /// Kills the member to simulate a crash.
    pub(crate) fn kill(&mut self) {
        self.process = None;
    }

    /// Restarts the member with its data after [`Self::kill`].
    pub(crate) async fn restart(&mut self) {
        self.run();
        self.wait().await;
    }

    /// Returns an etcd strategy that uses only this member.
    pub(crate) fn strategy(&self) -> Etcd {
        strategy(&[self.port])
    }

    /// Sends an unauthenticated request to the member's gateway, and panics unless the status is 200.
    pub(crate) async fn post(&self, path: &str, body: &Value) -> Value {
        let (status, answer) = self.try_post(path, &body.to_string()).await.expect("etcd responds");
        assert_eq!(status, 200, "{path}: {answer}");
        answer
    }

    /// Sends an HTTP/1.0 request, so that the response is not chunked, and returns its status and JSON body.
    async fn try_post(&self, path: &str, body: &str) -> Option<(u16, Value)> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).await.ok()?;
        let length = body.len();
        let request = format!(
            "POST {path} HTTP/1.0\r\nHost: etcd\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut answer = String::new();
        timeout(Duration::from_secs(8), stream.read_to_string(&mut answer)).await.ok()?.ok()?;
        let status = answer.split(' ').nth(1)?.parse().ok()?;
        let (_, body) = answer.split_once("\r\n\r\n")?;
        Some((status, serde_json::from_str(body).ok()?))
    }
}

/// Returns an etcd strategy for members on these loopback ports.
pub(crate) fn strategy(ports: &[u16]) -> Etcd {
    let host: Host = "127.0.0.1".parse().unwrap();
    Etcd::new(ports.iter().map(|port| (host.clone(), *port))).unwrap()
}
