//! `phalanx join`, `leave`, `remove` and `publish`: simple requests that change the cluster.

use std::io::Read;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use phalanx::{Address, NodeId};
use phalanx_operator::REQUEST_BYTES_MAX;
use serde_json::json;
use tokio::time::timeout;

use crate::exit::{Exit, Failure};
use crate::output::{Format, FormatArguments, Table, json, print_json, print_table};
use crate::target::Target;

/// Timeout for a node to leave. The node takes up to a minute to hand over its workers, and then waits for
/// its tasks to end.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Debug, Args)]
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
        let joined = self.target.connect().await?.join(self.addresses).await?;
        match self.format.output {
            Format::Json => print_json(&joined.iter().map(json::joined).collect())?,
            Format::Table => {
                let mut table = Table::new(&["ADDRESS", "NODE", "ERROR"])
                    .key_columns(&["ADDRESS", "NODE"])
                    .reason_columns(&["ERROR"]);
                for joined in &joined {
                    let (node, error) = match &joined.outcome {
                        Ok(node) => (node.to_string(), String::new()),
                        Err(error) => (String::new(), error.clone()),
                    };
                    table.row([joined.address.to_string(), node, error]);
                }
                print_table(&table)?;
            }
        }
        if joined.iter().any(|joined| joined.outcome.is_ok()) {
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
        let mut client = self.target.connect().await?;
        let node = client.status().await?.node.node;
        client.leave().await?;
        errln!("{node} is leaving");
        timeout(LEAVE_TIMEOUT, client.closed()).await.map_err(|_| {
            Failure::failed("timed out waiting for the node to leave: see its log for the cause")
        })?;
        json::done(self.format.output, &json!({"node": node.as_str(), "left": true}))
    }
}

#[derive(Debug, Args)]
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
        self.target.connect().await?.remove(self.node.clone()).await?;
        json::done(self.format.output, &json!({"node": self.node.as_str(), "removed": true}))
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
        let summary = json!({"name": self.name, "payload_bytes": payload.len()});
        self.target.connect().await?.publish(&self.name, payload).await?;
        json::done(self.format.output, &summary)
    }
}
