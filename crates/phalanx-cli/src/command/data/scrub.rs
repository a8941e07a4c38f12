//! `phalanx data scrub`: verifies stored objects against their hashes.

use clap::Args;
use phalanx::NodeId;
use phalanx_data::SetName;
use phalanx_operator::api::Text;
use phalanx_operator::api::data::{AcknowledgeLostIndex, ScrubData, ScrubReport, WorkerScrub};

use crate::compat::remote_failure;
use crate::exit::Failure;
use crate::output::{FormatArguments, Table, print_table};
use crate::size::Size;
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "\
Workers also scrub in the background, once a day. Damaged replicas are repaired from intact ones.
Exits with 1 if a replica is damaged or could not be verified, or a set is unavailable.
Examples: phalanx data scrub photos
          phalanx data scrub --acknowledge disk-2")]
pub(super) struct Scrub {
    /// Set to verify [default: all sets]
    set: Option<SetName>,
    /// Acknowledge that this worker lost its index, and delete the damaged index and the orphaned object
    /// files
    #[arg(long, value_name = "NODE", conflicts_with = "set")]
    acknowledge: Option<NodeId>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Scrub {
    pub(super) async fn run(self) -> Result<(), Failure> {
        if let Some(node) = self.acknowledge.map(Text) {
            return self.format.done(&self.target.invoke(AcknowledgeLostIndex { node }).await?);
        }
        let ScrubReport { workers, unavailable } =
            self.target.invoke(ScrubData { set: self.set.map(Text) }).await?;
        self.format.print(&workers, |workers| print_table(&table(workers)))?;
        let damaged = workers.iter().fold(0_u64, |sum, worker| sum.saturating_add(worker.damaged));
        if damaged > 0 {
            return Err(Failure::failed(format!(
                "damaged replicas: {damaged}; scrub again to confirm their repair, and check the disks"
            )));
        }
        if let Some(set) = unavailable.first() {
            return Err(Failure::failed(format!(
                "cannot verify all of {set}: the set is unavailable, so objects may be missing; see `phalanx data show {set}`"
            )));
        }
        match workers.into_iter().find(|worker| worker.error.is_some()) {
            Some(WorkerScrub { set, node, error: Some(error), .. }) => {
                Err(remote_failure(&format!("cannot verify {set} on {node}"), &error))
            }
            _ => Ok(()),
        }
    }
}

fn table(workers: &[WorkerScrub]) -> Table {
    let mut table = Table::new(&["SET", "WORKER", "OBJECTS", "SIZE", "DAMAGED", "DETAILS"])
        .key_columns(&["SET", "WORKER", "DAMAGED"]);
    for worker in workers.iter().cloned() {
        table.row([
            worker.set,
            worker.node,
            worker.objects.to_string(),
            Size(worker.bytes).to_string(),
            worker.damaged.to_string(),
            worker.error.unwrap_or_else(|| worker.damaged_names.join(", ")),
        ]);
    }
    table
}
