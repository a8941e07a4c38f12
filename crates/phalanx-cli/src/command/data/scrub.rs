//! `phalanx data scrub`: verifies stored objects against their hashes.

use clap::Args;
use phalanx::NodeId;
use phalanx_data::{ObjectName, Scrubbed, SetName};
use serde_json::{Value, json};

use crate::exit::{Exit, Failure};
use crate::output::{Format, FormatArguments, Table, json as forms, print_json, print_table};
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

type Row = (SetName, NodeId, Scrubbed);

impl Scrub {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let calls = self.target.calls().await?;
        if let Some(worker) = self.acknowledge {
            calls.acknowledge_lost_data_index(&worker).await?;
            return forms::done(self.format.output, &json!({"node": worker.as_str(), "acknowledged": true}));
        }
        let sets = match &self.set {
            Some(set) => vec![set.clone()],
            None => calls.data_sets().await?.into_iter().map(|(set, _)| set).collect(),
        };
        let (mut rows, mut unavailable) = (Vec::<Row>::new(), None);
        for set in sets {
            let workers = calls.data(set.clone()).scrub().await.map_err(Failure::failed)?;
            if workers.is_none() && self.set.is_some() {
                let message = format!("set {set} not found: run `phalanx data ls` to list the sets");
                return Err(Failure::new(Exit::NotFound, message));
            }
            // Replicas that have lost their entries have nothing to verify, and so report no damage.
            if workers.is_some() && calls.data_set_health(&set).await?.unavailable().next().is_some() {
                unavailable.get_or_insert_with(|| set.clone());
            }
            rows.extend(
                workers.into_iter().flatten().map(|(worker, scrubbed)| (set.clone(), worker, scrubbed)),
            );
        }
        match self.format.output {
            Format::Json => print_json(&rows.iter().map(to_json).collect())?,
            Format::Table => print_table(&table(&rows))?,
        }
        let damaged = rows.iter().fold(0_u64, |sum, (.., scrubbed)| sum.saturating_add(scrubbed.damaged));
        if damaged > 0 {
            return Err(Failure::failed(format!(
                "damaged replicas: {damaged}; scrub again to confirm their repair, and check the disks"
            )));
        }
        if let Some(set) = unavailable {
            return Err(Failure::failed(format!(
                "cannot verify all of {set}: the set is unavailable, so objects may be missing; see `phalanx data show {set}`"
            )));
        }
        match rows.iter().find_map(|(set, worker, scrubbed)| Some((set, worker, scrubbed.error.as_ref()?))) {
            Some((set, worker, error)) => {
                Err(Failure::failed(format!("cannot verify {set} on {worker}: {error}")))
            }
            None => Ok(()),
        }
    }
}

fn names(scrubbed: &Scrubbed) -> Vec<&str> {
    scrubbed.names.iter().map(ObjectName::as_str).collect()
}

fn to_json((set, worker, scrubbed): &Row) -> Value {
    json!({
        "set": set.as_str(),
        "node": worker.as_str(),
        "objects": scrubbed.objects,
        "bytes": scrubbed.bytes,
        "damaged": scrubbed.damaged,
        "damaged_names": names(scrubbed),
        "error": scrubbed.error,
    })
}

fn table(rows: &[Row]) -> Table {
    let mut table = Table::new(&["SET", "WORKER", "OBJECTS", "SIZE", "DAMAGED", "DETAILS"])
        .key_columns(&["SET", "WORKER", "DAMAGED"]);
    for (set, worker, scrubbed) in rows {
        table.row([
            set.to_string(),
            worker.to_string(),
            scrubbed.objects.to_string(),
            Size(scrubbed.bytes).to_string(),
            scrubbed.damaged.to_string(),
            scrubbed.error.clone().unwrap_or_else(|| names(scrubbed).join(", ")),
        ]);
    }
    table
}
