//! Simulates a dashboard user who loads the node list or watches it for changes.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use phalanx::{Control, OperatorRole, Permissions};
use phalanx_operator::Visitor;
use phalanx_web::{HttpServer, Web};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout_at};

use crate::Failure;
use crate::order::Measurement;

/// The interval between page loads. It exceeds the lifetime of the server's node-list cache, so every load
/// queries the cluster.
const LOAD_INTERVAL: Duration = Duration::from_millis(1_100);

/// A control node's dashboard server, which stops on drop.
struct Dashboard {
    address: SocketAddr,
    serving: AbortHandle,
}

impl Dashboard {
    async fn open(control: &Control) -> Result<Self, Failure> {
        let server = HttpServer::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).await?;
        let address = server.local_addr()?;
        let reader = Visitor::new("bench", Permissions::new(OperatorRole::Read));
        let web = Web::new(control).access(move |_| Some(reader.clone()));
        Ok(Self { address, serving: tokio::spawn(server.serve(web.router())).abort_handle() })
    }

    async fn get(&self, path: &str) -> Result<TcpStream, Failure> {
        let mut stream = TcpStream::connect(self.address).await?;
        let head = format!("GET /v1/{path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", self.address);
        stream.write_all(head.as_bytes()).await?;
        Ok(stream)
    }
}

impl Drop for Dashboard {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

/// Repeatedly loads the first page of the node list for `duration`.
pub(super) async fn load(control: &Control, duration: Duration) -> Result<Measurement, Failure> {
    let dashboard = Dashboard::open(control).await?;
    let begin = Instant::now();
    let (mut latencies_us, mut bytes) = (Vec::new(), 0);
    while begin.elapsed() < duration {
        let started = Instant::now();
        let mut page = Vec::new();
        dashboard.get("nodes?limit=100").await?.read_to_end(&mut page).await?;
        latencies_us.push(started.elapsed().as_secs_f64() * 1e6);
        if !page.starts_with(b"HTTP/1.1 200") || !page.ends_with(b"}") {
            return Err(
                format!("unexpected response for the node list: {}", String::from_utf8_lossy(&page)).into()
            );
        }
        bytes = bytes.max(page.len());
        sleep(LOAD_INTERVAL).await;
    }
    let figures = Measurement::from_latencies(latencies_us, 0, begin.elapsed().as_secs_f64());
    Ok(Measurement { bytes: bytes as f64, ..figures })
}

/// Watches the first page of the node list for `duration` and counts the bytes received.
pub(super) async fn watch(control: &Control, duration: Duration) -> Result<Measurement, Failure> {
    let dashboard = Dashboard::open(control).await?;
    let begin = Instant::now();
    let mut stream = dashboard.get("watch?list=nodes&limit=100").await?;
    let (mut received, mut piece) = (0, vec![0; 64 << 10]);
    while let Ok(read) = timeout_at(begin + duration, stream.read(&mut piece)).await {
        match read? {
            0 => return Err("the watch stream ended early".into()),
            count => received += count,
        }
    }
    Ok(Measurement {
        bytes: received as f64,
        seconds: begin.elapsed().as_secs_f64(),
        ..Measurement::default()
    })
}
