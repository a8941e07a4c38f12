//! Runs one node in its own process, so that a test can kill it. The node is either a control node that
//! accepts operator requests, or a worker for the `stories` tests.
//!
//! Arguments: `control` or `worker`, the cluster secret, the node name, the advertised address (`-` for the
//! listen address), a comma-separated list of control node addresses, and a directory. The first line of
//! output is the listen address. The process exits when its standard input closes, so it never outlives its
//! parent.

use std::error::Error;
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;

use phalanx::{Address, Config, Control, Secret, StaticPeers, SystemEntropy, Worker};
use phalanx_operator::{Server, Socket};
use tests::{CLUSTER_NAME, Story, StoryHandler};
use tokio::io::AsyncReadExt;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [role, secret, name, advertised, peers, directory] = arguments.as_slice() else {
        return Err("usage: control|worker SECRET NAME ADVERTISED_ADDRESS PEERS DIRECTORY".into());
    };
    let filter = tracing_subscriber::EnvFilter::from_env("PHALANX_LOG");
    tracing_subscriber::fmt().with_ansi(false).with_env_filter(filter).with_writer(std::io::stderr).init();
    let secret: Secret = secret.parse()?;
    let peers = peers.split(',').map(str::parse).collect::<Result<Vec<SocketAddr>, _>>()?;
    let directory = Path::new(directory);
    if role == "control" {
        let mut builder = Control::builder(CLUSTER_NAME, &secret)
            .id(name)
            .listen("127.0.0.1:0")
            .discover(StaticPeers::new(peers))
            .expected_controls(3)
            .config(Config::local());
        if advertised != "-" {
            builder = builder.advertise([advertised.parse::<Address>()?]);
        }
        let control = builder.start().await?;
        let socket = Socket::bind(directory.join(format!("{name}.sock"))).await?;
        let _server = Server::start(&control, Some(socket));
        run(control.local_addr()).await
    } else {
        let builder = Worker::builder(CLUSTER_NAME, secret.worker_credential())
            .id(name)
            .listen("127.0.0.1:0")
            .discover(StaticPeers::new(peers))
            .config(Config::local())
            .job::<Story>(StoryHandler::default());
        let worker = with_drivers(builder, directory)?.start().await?;
        run(worker.local_addr()).await
    }
}

fn with_drivers(
    builder: phalanx::WorkerBuilder,
    directory: &Path,
) -> Result<phalanx::WorkerBuilder, Box<dyn Error>> {
    use phalanx_drivers::kv::{Kv, KvLimits, KvStore};
    let builder = builder.job::<Kv>(KvStore::new(KvLimits::default(), &SystemEntropy::new()));
    #[cfg(unix)]
    let builder = {
        use phalanx_drivers::files::{Access, FileServer, Files, FilesPolicy};
        let policy = FilesPolicy::new().root("data", directory, Access::ReadWrite);
        builder.job::<Files>(FileServer::open(&policy)?)
    };
    Ok(builder)
}

async fn run(address: SocketAddr) -> Result<(), Box<dyn Error>> {
    let mut output = std::io::stdout();
    writeln!(output, "{address}")?;
    output.flush()?;
    let mut rest = Vec::new();
    tokio::io::stdin().read_to_end(&mut rest).await?;
    Ok(())
}
