//! `cargo xtask cluster-demo`: starts a cluster of real processes on this machine, runs a workload on it
//! while nodes are killed and added, and checks every result.
//!
//! The program runs itself as a child process for each node (`node …`). The parent and the nodes exchange
//! JSON lines over the nodes' stdin and stdout. A node exits when its stdin closes, so no node outlives the
//! parent. In a terminal, the parent shows a live view of the cluster and takes keyboard commands.

// A build without services needs only parts of the modules that it has.
#![cfg_attr(not(feature = "services"), allow(dead_code, unused_imports, unused_mut, unused_variables))]

mod checks;
mod cluster;
mod demo;
mod node;
mod options;
mod page;
mod protocol;
mod report;
mod run;
mod work;

use std::error::Error;
use std::process::ExitCode;

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use options::{Command, Options};
use protocol::NodeOptions;

pub(crate) type AnyError = Box<dyn Error + Send + Sync>;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match options::parse(&arguments) {
        Ok(Command::Help) => {
            println!("{}", options::USAGE);
            ExitCode::SUCCESS
        }
        Ok(Command::Demo(options)) => demo(options),
        Ok(Command::Node(options)) => node(options),
        Err(error) => {
            eprintln!("cluster-demo: {error}\n\n{}", options::USAGE);
            ExitCode::from(2)
        }
    }
}

fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build()
}

fn demo(options: Options) -> ExitCode {
    match runtime().map_err(Into::into).and_then(|runtime| runtime.block_on(run::run(options))) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("cluster-demo: {error}");
            ExitCode::FAILURE
        }
    }
}

fn node(options: NodeOptions) -> ExitCode {
    let levels = std::env::var("RUST_LOG").ok().and_then(|levels| levels.parse().ok());
    let levels = levels.unwrap_or_else(|| Targets::new().with_default(LevelFilter::ERROR));
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    tracing_subscriber::registry().with(lines).with(levels).init();
    match runtime().map_err(Into::into).and_then(|runtime| runtime.block_on(node::run(options))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cluster-demo node: {error}");
            ExitCode::FAILURE
        }
    }
}
