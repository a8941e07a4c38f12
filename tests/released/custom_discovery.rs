//! A custom discovery strategy: a bulletin board on which control nodes post their addresses. Two control
//! nodes and a worker find each other through it. A third control node joins later, and one that leaves
//! removes its entry.
//!
//! The board is a small TCP server in this program. An entry lasts as long as the connection that posted it,
//! so a crashed node leaves no stale entry.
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

use phalanx::{
    AddressList, Announcement, Candidates, Control, Discover, DiscoverContext, DiscoverError, JobClass,
    JobHandler, NodeStatus, Nothing, Refresh, RequestContext, Secret, StaticPeers, SystemEntropy, Worker,
};
use phalanx_discovery::BoxFuture;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Take};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// The maximum number of bytes read from one connection. Enough for 128 entries, each with the maximum number
/// of addresses.
const SAID_BYTES_MAX: u64 = 1024 * 1024;

/// The delay before reconnecting to an unreachable board.
const BOARD_PAUSE: Duration = Duration::from_secs(1);

/// How long the program waits for the cluster to change.
const PATIENCE: Duration = Duration::from_secs(30);

/// The discovery strategy. Its only state is the edition (version number) of the board that it last read.
struct BulletinBoard {
    board: SocketAddr,
    edition: AtomicU64,
}

impl BulletinBoard {
    fn at(board: SocketAddr) -> Self {
        Self { board, edition: AtomicU64::new(0) }
    }

    /// Connects to the board and sends one line.
    async fn say(&self, line: &str) -> io::Result<BufReader<Take<TcpStream>>> {
        let mut connection = TcpStream::connect(self.board).await?;
        connection.write_all(format!("{line}\n").as_bytes()).await?;
        Ok(BufReader::new(connection.take(SAID_BYTES_MAX)))
    }

    async fn wait_for_news(&self) -> io::Result<()> {
        let mut answer = self.say(&format!("await {}", self.edition.load(Ordering::Relaxed))).await?;
        answer.read_line(&mut String::new()).await?;
        Ok(())
    }
}

impl Discover for BulletinBoard {
    /// Reads the board. The response is the edition number, followed by one line of addresses per node.
    async fn find(&self, context: &DiscoverContext) -> Result<Candidates, DiscoverError> {
        let mut answer =
            self.say(&format!("read {}", cluster(context))).await.map_err(DiscoverError::other)?;
        let mut text = String::new();
        answer.read_to_string(&mut text).await.map_err(DiscoverError::other)?;
        let (edition, notices) =
            text.split_once('\n').ok_or_else(|| DiscoverError::other("the board's response is truncated"))?;
        self.edition.store(edition.parse().map_err(DiscoverError::other)?, Ordering::Relaxed);
        // Anyone can write to the board, so skip lines that are not addresses.
        let addresses = notices.lines().filter_map(|line| line.parse::<AddressList>().ok()).flatten();
        // `StaticPeers` resolves any host names among the addresses.
        StaticPeers::new(addresses).find(context).await
    }

    /// Waits until the board reports a new edition.
    async fn changed(&self, _: &DiscoverContext) {
        while self.wait_for_news().await.is_err() {
            sleep(BOARD_PAUSE).await;
        }
    }

    /// Posts this node's entry, and holds the connection open until the announcement is withdrawn.
    async fn announce(
        &self,
        context: &DiscoverContext,
        who: &Announcement,
        mut withdrawn: BoxFuture<'_, ()>,
    ) -> Result<(), DiscoverError> {
        let line = format!("pin {} {} {}", cluster(context), who.boot.node, who.addresses);
        let mut answer = self.say(&line).await.map_err(DiscoverError::other)?;
        let mut ignored = Vec::new();
        tokio::select! {
            biased;
            () = &mut withdrawn => {}
            // The caller retries after an error, which posts the entry again once the board is back.
            _ = answer.read_to_end(&mut ignored) => return Err(DiscoverError::other("the board closed the connection")),
        }
        answer.get_mut().get_mut().shutdown().await.map_err(DiscoverError::other)?;
        // The board closes the connection once it has removed the entry.
        answer.read_to_end(&mut ignored).await.map(drop).map_err(DiscoverError::other)
    }

    /// Polls rarely, because `changed` already reports changes.
    fn refresh(&self) -> Refresh {
        Refresh::Every(Duration::from_secs(60))
    }
}

/// Returns the cluster ID, which separates the entries of clusters that share a board. The ID is derived from
/// the cluster's name and secret, and reveals neither.
fn cluster(context: &DiscoverContext) -> &str {
    context.cluster.as_ref().map_or("-", |cluster| &cluster.id)
}

/// The board's entries (cluster, node and addresses), keyed by connection number.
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

/// Accepts connections to the board and serves each in its own task.
async fn serve(listener: TcpListener, board: Arc<watch::Sender<Board>>) {
    let mut number = 0;
    while let Ok((connection, _)) = listener.accept().await {
        number += 1;
        tokio::spawn(answer(connection, number, board.clone()));
    }
}

async fn answer(mut connection: TcpStream, number: u64, board: Arc<watch::Sender<Board>>) -> io::Result<()> {
    let (reader, mut writer) = connection.split();
    let mut lines = BufReader::new(reader.take(SAID_BYTES_MAX)).lines();
    let line = lines.next_line().await?.unwrap_or_default();
    match line.split(' ').collect::<Vec<_>>().as_slice() {
        ["read", cluster] => {
            let mut text = String::new();
            {
                let board = board.borrow();
                text.push_str(&format!("{}\n", board.edition));
                for [_, _, addresses] in board.notices.values().filter(|[of, ..]| of == cluster) {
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
            // Keep the entry until the client disconnects or its process dies.
            let _ = lines.next_line().await;
            pin(&board, number, None);
            Ok(())
        }
        _ => writer.write_all(b"read CLUSTER, await EDITION, or pin CLUSTER NODE ADDRESSES\n").await,
    }
}

/// Posts the entry of connection `number`, or removes it if `notice` is `None`.
fn pin(board: &watch::Sender<Board>, number: u64, notice: Option<[String; 3]>) {
    board.send_modify(|board| {
        board.edition += 1;
        match notice {
            Some(notice) => board.notices.insert(number, notice),
            None => board.notices.remove(&number),
        };
        println!("  the board, edition {}: {}", board.edition, board.names().join(", "));
    });
}

/// A job class whose request returns a greeting.
struct Greeting;

impl JobClass for Greeting {
    const NAME: &'static str = "greeting";
    const VERSION: u32 = 1;
    type Request = String;
    type Reply = String;
    type Task = Nothing;
    type Output = Nothing;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = Nothing;
}

/// The worker-side handler of [`Greeting`].
struct Greeter;

impl JobHandler<Greeting> for Greeter {
    async fn request(&self, cx: RequestContext, whom: String) -> Result<String, Nothing> {
        Ok(format!("{} greets {whom}", cx.worker()))
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // Suppress the warning that a node dialed itself. Every node finds its own entry on the board.
    let levels = Targets::new()
        .with_default(LevelFilter::WARN)
        .with_target("phalanx_transport::prove", LevelFilter::ERROR);
    tracing_subscriber::registry().with(tracing_subscriber::fmt::layer()).with(levels).init();
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let at = listener.local_addr()?;
    let board = Arc::new(watch::Sender::new(Board::default()));
    tokio::spawn(serve(listener, board.clone()));
    let secret = Secret::generate(&SystemEntropy::new());

    println!("two control nodes and a worker know only the address of the board, {at}:");
    let started = Instant::now();
    let athens = control("athens", &secret, at).await?;
    let sparta = control("sparta", &secret, at).await?;
    let worker = Worker::builder("city", secret.worker_credential())
        .id("herald")
        .discover(BulletinBoard::at(at))
        .job::<Greeting>(Greeter)
        .start()
        .await?;
    sees(&athens, 2).await?;
    timeout(PATIENCE, worker.wait_for(NodeStatus::Ready)).await?;
    println!("{}", athens.worker(worker.id()).request::<Greeting>("athens".to_owned()).await?);
    println!("  after {} ms", started.elapsed().as_millis());

    println!("\na third control node reads the board and posts its own entry:");
    let started = Instant::now();
    let thebes = control("thebes", &secret, at).await?;
    for control in [&athens, &sparta, &thebes] {
        sees(control, 3).await?;
    }
    println!("{}", thebes.worker(worker.id()).request::<Greeting>("thebes".to_owned()).await?);
    println!("  after {} ms", started.elapsed().as_millis());

    println!("\nsparta leaves:");
    sparta.shutdown().await;
    assert_eq!(board.borrow().names(), ["athens", "thebes"], "a node that left should not be on the board");
    println!("{}", thebes.worker(worker.id()).request::<Greeting>("thebes again".to_owned()).await?);

    println!("\nthe other nodes shut down:");
    worker.shutdown().await;
    thebes.shutdown().await;
    athens.shutdown().await;
    assert!(board.borrow().notices.is_empty(), "the board should be empty");
    Ok(())
}

async fn control(name: &str, secret: &Secret, board: SocketAddr) -> Result<Control, Box<dyn Error>> {
    let builder = Control::builder("city", secret).id(name).listen("127.0.0.1:0");
    Ok(builder.discover(BulletinBoard::at(board)).expected_controls(2).start().await?)
}

/// Waits until `control` sees `count` active control nodes.
async fn sees(control: &Control, count: usize) -> Result<(), Box<dyn Error>> {
    let mut cluster = control.cluster();
    timeout(PATIENCE, cluster.wait_for(|view| view.roster.active().count() == count)).await??;
    Ok(())
}

#[test]
#[ignore = "run in a separate process by `released_examples_still_work`"]
fn program() -> Result<(), Box<dyn Error>> {
    main()
}
