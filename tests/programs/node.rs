//! Runs one node in its own process, so that a test can kill it. The node is either a control node that
//! accepts operator requests, or a worker for the `stories` tests.
//!
//! Arguments: `control` or `worker`, the cluster secret, the node name, the advertised address (`-` for the
//! listen address), a comma-separated list of control node addresses, and a directory. The first line of
//! output is the listen address. The process exits when its standard input closes, so it never outlives its
//! parent. A line of input shuts the node down gracefully.
//!
//! The role `durable` is a control node with a `FileStore`, which listens on the advertised address. It runs
//! each line of its input as a command on the cluster state, and prints `ok RESULT` or the error.

use std::error::Error;
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;

use phalanx::{
    Address, ClusterState, Config, Control, Environment, FileStore, Secret, StaticPeers, SystemEntropy,
    Transaction, Worker,
};
use phalanx_operator::{Server, Socket};
use tests::{CLUSTER_NAME, Meeting, Minutes, Story, StoryHandler};
use tokio::io::{AsyncBufReadExt, BufReader};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [role, secret, name, advertised, peers, directory] = arguments.as_slice() else {
        return Err("usage: control|durable|worker SECRET NAME ADVERTISED_ADDRESS PEERS DIRECTORY".into());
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
            .config(Config::local())
            .events::<Meeting>(Minutes::open(directory)?);
        if advertised != "-" {
            builder = builder.advertise([advertised.parse::<Address>()?]);
        }
        let control = builder.start().await?;
        let socket = Socket::bind(directory.join(format!("{name}.sock"))).await?;
        let _server = Server::start(&control, Some(socket));
        run(control.local_addr(), control.shutdown()).await
    } else if role == "durable" {
        let builder = Control::builder(CLUSTER_NAME, &secret)
            .id(name)
            .listen(advertised)
            .discover(StaticPeers::new(peers))
            .expected_controls(3)
            .environment(Environment::real()?.with_store(FileStore::open(directory.join(name))?));
        serve_commands(&builder.start().await?).await
    } else {
        let builder = Worker::builder(CLUSTER_NAME, secret.worker_credential())
            .id(name)
            .listen("127.0.0.1:0")
            .discover(StaticPeers::new(peers))
            .config(Config::local())
            .job::<Story>(StoryHandler::default())
            .job::<Meeting>(Minutes::open(directory.parent().ok_or("the directory has no parent")?)?);
        let worker = with_drivers(builder, directory)?.start().await?;
        run(worker.local_addr(), worker.shutdown()).await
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

async fn serve_commands(control: &Control) -> Result<(), Box<dyn Error>> {
    println!("{}", control.local_addr());
    let mut commands = BufReader::new(tokio::io::stdin()).lines();
    while let Some(command) = commands.next_line().await? {
        match execute(&control.state(), &command).await {
            Ok(result) => println!("ok {result}"),
            Err(error) => println!("{error}"),
        }
    }
    Ok(())
}

async fn execute(state: &ClusterState, command: &str) -> Result<String, Box<dyn Error>> {
    Ok(match command.split(' ').collect::<Vec<_>>()[..] {
        ["put", key, value] => state.commit(Transaction::new().put(key, value.to_owned())).await?.to_string(),
        ["get", key] => {
            String::from_utf8(state.get(key).await?.map(|entry| entry.value.to_vec()).unwrap_or_default())?
        }
        ["voters"] => {
            state.status().await.members.iter().filter(|member| member.is_voter).count().to_string()
        }
        _ => return Err("usage: put KEY VALUE | get KEY | voters".into()),
    })
}

async fn run(address: SocketAddr, shutdown: impl Future<Output = ()>) -> Result<(), Box<dyn Error>> {
    let mut output = std::io::stdout();
    writeln!(output, "{address}")?;
    output.flush()?;

    if BufReader::new(tokio::io::stdin()).lines().next_line().await?.is_some() {
        shutdown.await;
    }
    Ok(())
}
