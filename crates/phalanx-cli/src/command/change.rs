//! `phalanx join`, `leave`, `remove` and `publish`: simple requests that change the cluster.

use std::io::Read;

use bytes::Bytes;
use clap::Args;
use phalanx::{Address, NodeId};
use phalanx_operator::REQUEST_BYTES_MAX;
use phalanx_operator::api::Text;
use phalanx_operator::api::cluster::{Broadcast, JoinCluster, JoinOutcome, LeaveCluster, RemoveControlNode};

use super::interrupts::{Interrupts, signalled};
use crate::exit::{Exit, Failure};
use crate::output::{FormatArguments, Table, print_table};
use crate::target::Target;

#[derive(Debug, Args)]
#[command(
    after_help = "To add this machine to a cluster with a join token, use `phalanx init --join TOKEN`."
)]
pub(crate) struct Join {
    /// Addresses of control nodes to connect to, or of workers to adopt
    #[arg(required = true, value_name = "ADDRESS")]
    addresses: Vec<Address>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Join {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let address = self.addresses.into_iter().map(Text).collect();
        let joined = self.target.local().invoke(JoinCluster { address }).await?;
        self.format.print(&joined, |joined| {
            let mut table = Table::new(&["ADDRESS", "NODE", "ERROR"])
                .key_columns(&["ADDRESS", "NODE"])
                .reason_columns(&["ERROR"]);
            for JoinOutcome { address, node, error } in joined.iter().cloned() {
                table.row([address, node.unwrap_or_default(), error.unwrap_or_default()]);
            }
            print_table(&table)
        })?;
        if joined.iter().any(|joined| joined.node.is_some()) {
            return Ok(());
        }
        Err(Failure::new(Exit::Unreachable, "cannot connect to any of these addresses: see the errors above"))
    }
}

#[derive(Debug, Args)]
pub(crate) struct Leave {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Leave {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        self.format.done(&self.target.local().invoke(LeaveCluster { wait: true }).await?)
    }
}

#[derive(Debug, Args)]
#[command(after_help = "\
A running node is stopped once the other control nodes have its files of batches. If they cannot store the files, the \
node stays, and the command exits with 1. The removal continues if this command is interrupted.
A node that is down is removed at once. The command then restores the missing copies, and names the batches that have \
lost files.")]
pub(crate) struct Remove {
    /// Name of the control node
    node: NodeId,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Remove {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let node = self.node;
        let cx = self.target.avoiding(&node).await?.context().await?;

        let mut interrupts = Interrupts::listen()?;
        tokio::select! {
            biased;
            removed = cx.invoke(RemoveControlNode { name: Text(node.clone()) }) => self.format.done(&removed?),
            signal = interrupts.next() => Err(signalled(signal, &format!(
                "the removal of {node} continues in the cluster; keep its data until `phalanx remove {node}` succeeds"
            ))),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct Publish {
    /// Name of the message
    name: String,
    /// Message text, or - to read from standard input
    #[arg(default_value = "", hide_default_value = true)]
    payload: String,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Publish {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let payload = match self.payload.as_str() {
            "-" => {
                let mut payload = Vec::new();
                // Read one byte past the limit, so that an oversized message is rejected instead of
                // truncated.
                let limit = REQUEST_BYTES_MAX as u64 + 1;
                std::io::stdin().lock().take(limit).read_to_end(&mut payload)?;
                Bytes::from(payload)
            }
            _ => Bytes::from(self.payload),
        };
        let cx = self.target.context().await?.with_body(payload);
        self.format.done(&cx.invoke(Broadcast { name: self.name }).await?)
    }
}
