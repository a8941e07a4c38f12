//! The commands that recover a set after the control nodes or too many workers have lost their disks.

use clap::Args;
use phalanx::NodeId;
use phalanx_data::SetName;
use phalanx_operator::forms::data as form;
use serde_json::json;

use crate::exit::Failure;
use crate::output::{Format, FormatArguments, Table, print, print_json, print_table};
use crate::size::Size;
use crate::target::Target;

#[derive(Debug, Args)]
#[command(
    after_help = "Workers remember a set's replica count and --keep. Set --spread, --where, --rank and --replace-after \
again with `phalanx data create SET --change`.
Examples: phalanx data adopt
          phalanx data adopt photos"
)]
pub(super) struct Adopt {
    /// The set to adopt; without it, list the sets that can be adopted
    set: Option<SetName>,
    /// Adopt it although some of its workers are unreachable
    #[arg(long, requires = "set")]
    force: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Adopt {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let calls = self.target.calls().await?;
        if let Some(set) = self.set {
            calls.adopt_data_set(&set, self.force).await?;
            return crate::output::json::done(
                self.format.output,
                &json!({"set": set.as_str(), "adopted": true}),
            );
        }
        let orphans = calls.orphaned_data_sets().await?;
        if matches!(self.format.output, Format::Json) {
            return print_json(&orphans.iter().map(form::orphan).collect());
        }
        let mut table = Table::new(&["SET", "COPIES", "OBJECTS", "SIZE", "UNREACHABLE"]).keeps(&["SET"]);
        for orphan in &orphans {
            table.row([
                orphan.set.to_string(),
                orphan.policy.copies.to_string(),
                orphan.objects.to_string(),
                Size(orphan.bytes).to_string(),
                orphan.unreachable.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", "),
            ]);
        }
        print_table(&table)
    }
}

#[derive(Debug, Args)]
#[command(
    after_help = "Writes that only unreachable or emptied replicas had are missing afterwards, and lists no longer \
report that. They reappear if such a worker returns with its disk.
Example: phalanx data accept-loss photos"
)]
pub(super) struct AcceptLoss {
    /// The set
    set: SetName,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl AcceptLoss {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let shards = self.target.calls().await?.accept_data_loss(&self.set).await?;
        let shards: Vec<u8> = shards.into_iter().map(u8::from).collect();
        match self.format.output {
            Format::Json => print_json(&json!({"set": self.set.as_str(), "shards": shards})),
            Format::Table => {
                print(&format!("{}: {} shards continue with the data that is left\n", self.set, shards.len()))
            }
        }
    }
}
