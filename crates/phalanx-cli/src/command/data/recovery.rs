//! The commands that recover a set after the control nodes or too many workers have lost their disks.

use std::time::Duration;

use clap::Args;
use phalanx_data::SetName;
use phalanx_operator::api::Text;
use phalanx_operator::api::data::{AcceptDataLoss, AdoptDataSet, ListOrphanedSets, OrphanedSetView};

use crate::exit::Failure;
use crate::output::{FormatArguments, Table, plural, print, print_table};
use crate::size::Size;
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "\
An adopted set has as many replicas as its workers held, and no --keep. Check --replicas, and set --keep, \
--spread, --where, --rank and --replace-after again with `phalanx data create SET --change`.
Examples: phalanx data adopt
          phalanx data adopt photos")]
pub(super) struct Adopt {
    /// Set to adopt; if omitted, list the sets that can be adopted
    set: Option<SetName>,
    /// Adopt the data set even if workers or shards are missing, and delete the remains of a removed data set
    /// with the same name
    #[arg(long, requires = "set")]
    force: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Adopt {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let Some(set) = self.set.map(Text) else {
            let orphans = self.target.invoke(ListOrphanedSets {}).await?.sets;
            return self.format.print(&orphans, |orphans| print_table(&table(orphans)));
        };
        let adopted = self.target.invoke(AdoptDataSet { set, force: self.force }).await?;
        adopted.found.iter().for_each(warn_about);
        self.format.done(&adopted)
    }
}

fn table(orphans: &[OrphanedSetView]) -> Table {
    let columns = ["SET", "REPLICAS", "LAST RETENTION", "OBJECTS", "SIZE", "MISSING SHARDS", "UNREACHABLE"];
    let mut table = Table::new(&columns).key_columns(&["SET"]);
    for orphan in orphans {
        table.row([
            orphan.set.clone(),
            orphan.replicas.to_string(),
            remembered_keep(orphan).unwrap_or_default(),
            orphan.objects.to_string(),
            Size(orphan.bytes).to_string(),
            orphan.missing_shards.len().to_string(),
            orphan.unreachable.join(", "),
        ]);
    }
    table
}

/// Returns the retention period that the workers have on record, formatted as a value for `--keep`.
fn remembered_keep(orphan: &OrphanedSetView) -> Option<String> {
    let keep = Duration::from_secs(orphan.keep_seconds?);
    Some(humantime::format_duration(keep).to_string().replace(' ', ""))
}

/// Warns about the settings and data that could not be restored when an orphaned data set was adopted.
fn warn_about(orphan: &OrphanedSetView) {
    let (set, replicas) = (&orphan.set, orphan.replicas);
    errln!(
        "warning: {set} now has --replicas {replicas}, the most that its workers held. If it was \
         configured with more, run `phalanx data create {set} --change --replicas NUMBER`"
    );
    if let Some(keep) = remembered_keep(orphan) {
        errln!(
            "warning: {set} now keeps objects forever. Its workers have --keep {keep} on record; if \
             that is still right, run `phalanx data create {set} --change --keep {keep}`"
        );
    }
    if !orphan.missing_shards.is_empty() {
        errln!(
            "warning: missing shards of {set} ({}) are treated as empty: listings omit their objects \
             until their workers return",
            orphan.missing_shards.len()
        );
    }
    if !orphan.outdated.is_empty() {
        errln!("warning: the objects of the removed set that was also named {set} are being deleted");
    }
}

#[derive(Debug, Args)]
#[command(after_help = "\
Writes that existed only on unreachable or wiped replicas are missing afterwards, and listings no longer \
warn about them. They reappear if such a worker returns with its disk.
Example: phalanx data accept-loss photos")]
pub(super) struct AcceptLoss {
    /// Name of the set
    set: SetName,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl AcceptLoss {
    pub(super) async fn run(self) -> Result<(), Failure> {
        self.format.print(&self.target.invoke(AcceptDataLoss { set: Text(self.set) }).await?, |loss| {
            let shards = plural(loss.shards.len(), "shard");
            print(&format!("{}: {shards} made available with the data that is left\n", loss.set))
        })
    }
}
