//! A custom discovery strategy: a bulletin board on which control nodes pin a notice with their addresses.
//! Two control nodes and a worker use it to find each other. A third control node joins later, and a node
//! that leaves removes its notice.
//!
//! The board is a small TCP server in the same process. A notice lasts as long as the connection that pinned
//! it, so a crashed node needs no cleanup.
//!
//! ```text
//! cargo run -p examples --bin custom_discovery
//! ```

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use phalanx::prelude::*;
use phalanx::{
    AddressList, Announcement, Candidates, Discover, DiscoverContext, DiscoverError, Refresh, StaticPeers,
};
use phalanx_discovery::BoxFuture;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Take};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// The maximum number of bytes read from one connection. This fits 128 notices that each have the maximum
/// number of addresses.
const READ_BYTES_MAX: u64 = 1024 * 1024;

/// The delay before reconnecting to this example's bulletin board when it is unreachable.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long to wait for a membership change.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A discovery strategy that reads addresses from a bulletin board server. Its only state is the board's
/// version number (`edition`) at the last read.
struct BulletinBoard {
    board: SocketAddr,
    edition: AtomicU64,
}

impl BulletinBoard {
    fn at(board: SocketAddr) -> Self {
        Self { board, edition: AtomicU64::new(0) }
    }

    /// Connects to the board, sends a one-line request and returns a reader for the response.
    async fn request(&self, line: &str) -> io::Result<BufReader<Take<TcpStream>>> {
        let mut connection = TcpStream::connect(self.board).await?;
        connection.write_all(format!("{line}\n").as_bytes()).await?;
        Ok(BufReader::new(connection.take(READ_BYTES_MAX)))
    }

    async fn wait_for_change(&self) -> io::Result<()> {
        let mut answer = self.request(&format!("await {}", self.edition.load(Ordering::Relaxed))).await?;
        answer.read_line(&mut String::new()).await?;
        Ok(())
    }
}

impl Discover for BulletinBoard {
    /// Reads the bulletin board. The first line of the response is the board's version number (its edition).
    /// Each further line holds one node's addresses.
    async fn find(&self, context: &DiscoverContext) -> Result<Candidates, DiscoverError> {
        let mut answer =
            self.request(&format!("read {}", cluster(context))).await.map_err(DiscoverError::other)?;
        let mut text = String::new();
        answer.read_to_string(&mut text).await.map_err(DiscoverError::other)?;
        let (edition, notices) =
            text.split_once('\n').ok_or_else(|| DiscoverError::other("truncated response from the board"))?;
        self.edition.store(edition.parse().map_err(DiscoverError::other)?, Ordering::Relaxed);
        // Skip lines that are not addresses. They belong to other applications.
        let addresses = notices.lines().filter_map(|line| line.parse::<AddressList>().ok()).flatten();
        // `StaticPeers` resolves any host names among the addresses.
        StaticPeers::new(addresses).find(context).await
    }

    /// Waits until the bulletin board reports that its contents have changed.
    async fn changed(&self, _: &DiscoverContext) {
        while self.wait_for_change().await.is_err() {
            sleep(RETRY_DELAY).await;
        }
    }

    /// Posts this node's addresses on the bulletin board, and keeps the connection open until the
    /// announcement is withdrawn.
    async fn announce(
        &self,
        context: &DiscoverContext,
        who: &Announcement,
        mut withdrawn: BoxFuture<'_, ()>,
    ) -> Result<(), DiscoverError> {
        let line = format!("pin {} {} {}", cluster(context), who.boot.node, who.addresses);
        let mut answer = self.request(&line).await.map_err(DiscoverError::other)?;
        let mut ignored = Vec::new();
        tokio::select! {
            biased;
            () = &mut withdrawn => {}
            // After an error, Phalanx calls `announce` again, which pins the notice once the board is back.
            _ = answer.read_to_end(&mut ignored) => return Err(DiscoverError::other("the board closed the connection")),
        }
        answer.get_mut().get_mut().shutdown().await.map_err(DiscoverError::other)?;
        // The board closes the connection after it has removed the notice.
        answer.read_to_end(&mut ignored).await.map(drop).map_err(DiscoverError::other)
    }

    /// Sets a long polling interval, because `changed` already reports changes promptly.
    fn refresh(&self) -> Refresh {
        Refresh::Every(Duration::from_secs(60))
    }
}

/// Returns the cluster ID, which lets several clusters use the same bulletin board for discovery. The ID is
/// derived from the cluster's name and secret, and reveals neither.
fn cluster(context: &DiscoverContext) -> &str {
    context.cluster.as_ref().map_or("-", |cluster| &cluster.id)
}

/// The state of the bulletin board server. Each control node posts a notice with its cluster ID, name and
/// addresses. Notices are keyed by connection number.
#[derive(Default)]
struct Board {
    edition: u64,
    notices: BTreeMap<u64, [String; 3]>,
}

impl Board {
    fn names(&self) -> Vec<&str> {
        self.notices.values().map(|[_, node, _]| node.as_str()).collect()
    }
}

/// Accepts connections and serves each in its own task.
async fn serve(listener: TcpListener, board: Arc<watch::Sender<Board>>) {
    let mut number = 0;
    while let Ok((connection, _)) = listener.accept().await {
        number += 1;
        tokio::spawn(serve_connection(connection, number, board.clone()));
    }
}

async fn serve_connection(
    mut connection: TcpStream,
    number: u64,
    board: Arc<watch::Sender<Board>>,
) -> io::Result<()> {
    let (reader, mut writer) = connection.split();
    let mut lines = BufReader::new(reader.take(READ_BYTES_MAX)).lines();
    let line = lines.next_line().await?.unwrap_or_default();
    match line.split(' ').collect::<Vec<_>>().as_slice() {
        ["read", cluster] => {
            let mut text = String::new();
            {
                let board = board.borrow();
                text.push_str(&format!("{}\n", board.edition));
                for [_, _, addresses] in board.notices.values().filter(|[id, ..]| id == cluster) {
                    text.push_str(&format!("{addresses}\n"));
                }
            }
            writer.write_all(text.as_bytes()).await
        }
        ["await", seen] => {
            let _ = board.subscribe().wait_for(|board| board.edition.to_string() != *seen).await;
            writer.write_all(b"news\n").await
        }
        ["pin", cluster, node, addresses] => {
            pin(&board, number, Some([*cluster, *node, *addresses].map(str::to_owned)));
            // Keep the notice until the node disconnects or its process exits.
            let _ = lines.next_line().await;
            pin(&board, number, None);
            Ok(())
        }
        _ => writer.write_all(b"read CLUSTER, await EDITION, or pin CLUSTER NODE ADDRESSES\n").await,
    }
}

/// Posts the notice of connection `number` on the bulletin board, or removes it if `notice` is `None`.
fn pin(board: &watch::Sender<Board>, number: u64, notice: Option<[String; 3]>) {
    board.send_modify(|board| {
        board.edition += 1;
        match notice {
            Some(notice) => board.notices.insert(number, notice),
            None => board.notices.remove(&number),
        };
        println!("  board edition {}: {}", board.edition, board.names().join(", "));
    });
}

job_class! {
    /// A job class whose request takes a name and returns a greeting.
    struct Greeting = "greeting", version 1 { request: String => String }
}

/// The request handler, which runs on the worker.
async fn greet(cx: RequestContext, whom: String) -> Result<String, Nothing> {
    Ok(format!("{} greets {whom}", cx.worker()))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // Every control node finds its own notice and connects to itself. Hide the resulting handshake warning.
    let levels = Targets::new()
        .with_default(LevelFilter::WARN)
        .with_target("phalanx_transport::auth", LevelFilter::ERROR);
    tracing_subscriber::registry().with(tracing_subscriber::fmt::layer()).with(levels).init();
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let at = listener.local_addr()?;
    let board = Arc::new(watch::Sender::new(Board::default()));
    tokio::spawn(serve(listener, board.clone()));
    let secret = Secret::random();

    println!("two control nodes and a worker start with only the board's address, {at}:");
    let started = Instant::now();
    let athens = control("athens", &secret, at).await?;
    let sparta = control("sparta", &secret, at).await?;
    let worker = Worker::builder("city", secret.worker_credential())
        .id("herald")
        .discover(BulletinBoard::at(at))
        .job::<Greeting>(request_fn(greet))
        .start()
        .await?;
    wait_for_controls(&athens, 2).await?;
    worker.wait_ready().await?;
    println!("{}", athens.worker(worker.id()).request::<Greeting>("athens".to_owned()).await?);
    println!("  after {} ms", started.elapsed().as_millis());

    println!("\na third control node reads the board and pins its own notice:");
    let started = Instant::now();
    let thebes = control("thebes", &secret, at).await?;
    for control in [&athens, &sparta, &thebes] {
        wait_for_controls(control, 3).await?;
    }
    println!("{}", thebes.worker(worker.id()).request::<Greeting>("thebes".to_owned()).await?);
    println!("  after {} ms", started.elapsed().as_millis());

    println!("\nsparta leaves:");
    sparta.shutdown().await;
    assert_eq!(board.borrow().names(), ["athens", "thebes"], "a node that leaves should remove its notice");
    println!("{}", thebes.worker(worker.id()).request::<Greeting>("thebes again".to_owned()).await?);

    println!("\nthe other nodes shut down:");
    worker.shutdown().await;
    thebes.shutdown().await;
    athens.shutdown().await;
    assert!(board.borrow().notices.is_empty(), "all notices should be removed");
    Ok(())
}

async fn control(name: &str, secret: &Secret, board: SocketAddr) -> Result<Control, Box<dyn Error>> {
    let builder = Control::builder("city", secret).id(name).listen("127.0.0.1:0");
    Ok(builder.discover(BulletinBoard::at(board)).expected_controls(2).start().await?)
}

/// Waits until `control` sees `count` active control nodes.
async fn wait_for_controls(control: &Control, count: usize) -> Result<(), Box<dyn Error>> {
    let mut cluster = control.cluster();
    timeout(TIMEOUT, cluster.wait_for(|view| view.roster.active().count() == count)).await??;
    Ok(())
}
