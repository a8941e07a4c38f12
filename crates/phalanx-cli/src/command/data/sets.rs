//! `phalanx data create`, `show` and `move`: the commands for entire sets.

use clap::{Args, ValueEnum};
use phalanx::{Metric, NodeId, Selector};
use phalanx_data::{Policy, SetName};
use phalanx_operator::api::Text;
use phalanx_operator::api::data::{
    CreateDataSet, DataSetHealth, DataSetSetting, GetDataSetHealth, MoveDataSet, parse_rank,
};
use phalanx_operator::forms::TimeSpan;
use phalanx_placement::LabelPath;

use crate::exit::Failure;
use crate::output::{FormatArguments, Table, plural, print, terminal_width};
use crate::size::Size;
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "A write is acknowledged once two workers have it on disk.
Examples: phalanx data create photos --spread zone
          phalanx data create metrics --replicas 2 --keep 30d --where 'disk=ssd'
          phalanx data create photos --replicas 4 --change")]
pub(super) struct Create {
    /// Name of the set
    set: SetName,
    /// Number of replicas of each object, each on a different worker: 1 to 7 [default: 3]
    #[arg(long = "replicas", alias = "copies", value_name = "NUMBER")]
    copies: Option<u8>,
    /// Spread replicas across the values of this label, such as zone
    #[arg(long, value_name = "LABEL")]
    spread: Option<LabelPath>,
    /// Prefer workers with the lowest usage of this metric: disk, memory, load, cpu or mix [default: disk]
    #[arg(long, value_name = "METRIC", value_parser = parse_rank)]
    rank: Option<Metric>,
    /// Only place replicas on workers that match this label selector
    #[arg(long = "where", value_name = "SELECTOR")]
    selector: Option<Selector>,
    /// Delete objects automatically after this time, such as 30d
    #[arg(long, value_name = "DURATION")]
    keep: Option<TimeSpan>,
    /// Time that a worker may be unreachable before its replicas are rebuilt on another [default: 5m]
    #[arg(long, value_name = "DURATION")]
    replace_after: Option<TimeSpan>,
    /// Update the set if it exists, keeping the settings that are not specified
    #[arg(long)]
    change: bool,
    /// Settings to clear; requires --change
    #[arg(long, value_name = "SETTING", value_delimiter = ',', requires = "change")]
    unset: Vec<Setting>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

/// An optional setting of a set, which `--unset` can clear.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Setting {
    Keep,
    Spread,
    Where,
}

impl Create {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let unset = self.unset.iter().map(|setting| match setting {
            Setting::Keep => DataSetSetting::Keep,
            Setting::Spread => DataSetSetting::Spread,
            Setting::Where => DataSetSetting::Where,
        });
        let request = CreateDataSet {
            set: Text(self.set),
            replicas: self.copies,
            spread: self.spread.map(Text),
            rank: self.rank.map(|rank| rank.to_string()),
            r#where: self.selector.map(Text),
            keep: self.keep.map(Text),
            replace_after: self.replace_after.map(Text),
            change: self.change,
            unset: unset.collect(),
        };
        // Invalid settings are a usage error even if no node is reachable.
        request.applied_to(Policy::default())?;
        self.format.done(&self.target.invoke(request).await?)
    }
}

#[derive(Debug, Args)]
pub(super) struct Show {
    /// Name of the set
    set: SetName,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Show {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let health = self.target.invoke(GetDataSetHealth { set: Text(self.set) }).await?;
        self.format.print(&health, |health| print(&describe(health)))
    }
}

fn describe(health: &DataSetHealth) -> String {
    let DataSetHealth { policy, state, complete_shards, shards, .. } = health;
    let mut summary = format!(
        "{}: {state}; {}, {}; {complete_shards} of {shards} shards fully replicated (replicas: {})\n",
        policy.set,
        plural(health.objects, "object"),
        Size(health.bytes),
        policy.replicas
    );
    if !health.unavailable.is_empty() {
        let shards: Vec<String> = health.unavailable.iter().map(u8::to_string).collect();
        summary += &format!("Unavailable shards, whose objects may be missing: {}\n", shards.join(", "));
    }
    let columns =
        ["WORKER", "SHARDS", "SYNCING", "BEHIND", "LEAVING", "DAMAGED", "OBJECTS", "SIZE", "REACHABLE"];
    let mut table =
        Table::new(&columns).key_columns(&["WORKER", "REACHABLE", "SYNCING", "DAMAGED", "BEHIND"]);
    for worker in &health.workers {
        table.row([
            worker.node.clone(),
            worker.shards.to_string(),
            worker.filling.to_string(),
            worker.behind.to_string(),
            worker.leaving.to_string(),
            worker.damaged.to_string(),
            worker.objects.to_string(),
            Size(worker.bytes).to_string(),
            if worker.is_reachable { "yes" } else { "no" }.to_owned(),
        ]);
    }
    format!("{summary}\n{}", table.render_in(terminal_width(), false))
}

#[derive(Debug, Args)]
#[command(after_help = "\
New replicas are created before the old ones are removed. The worker stays excluded from the set until you \
use --allow.
Example: phalanx data move photos --from camera-7")]
pub(super) struct Move {
    /// Name of the set
    set: SetName,
    /// Worker to move the replicas off
    #[arg(long, value_name = "NODE", required_unless_present = "allow")]
    from: Option<NodeId>,
    /// Allow this worker to hold replicas of the data set again
    #[arg(long, value_name = "NODE", conflicts_with = "from")]
    allow: Option<NodeId>,
    /// Time to wait for the move to finish
    #[arg(long, value_name = "DURATION", default_value = "10m")]
    deadline: TimeSpan,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Move {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let (from, allow) = (self.from.map(Text), self.allow.map(Text));
        let request = MoveDataSet { set: Text(self.set), from, allow, deadline: Some(Text(self.deadline)) };
        self.format.done(&self.target.invoke(request).await?)
    }
}
