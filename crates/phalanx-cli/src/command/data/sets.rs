//! `phalanx data create`, `show` and `move`: the commands for entire sets.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{Args, ValueEnum};
use phalanx::{Metric, NodeId, Selector};
use phalanx_data::{Policy, SetName};
use phalanx_operator::forms::TimeSpan;
use phalanx_placement::LabelPath;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::exit::Failure;
use crate::output::{Format, FormatArguments, Table, json as forms, print, print_json, terminal_width};
use crate::size::Size;
use crate::target::Target;
use phalanx_operator::forms::data as form;

/// Interval between checks of a move's progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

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
    #[arg(long, value_name = "METRIC", value_parser = metric)]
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

fn metric(text: &str) -> Result<Metric, &'static str> {
    match text {
        "disk" => Ok(Metric::Disk),
        "memory" => Ok(Metric::Memory),
        "load" => Ok(Metric::Load),
        "cpu" => Ok(Metric::Cpu),
        "mix" => Ok(Metric::Mix),
        _ => Err("use disk, memory, load, cpu or mix"),
    }
}

fn milliseconds(time: TimeSpan) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl Create {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let mut policy = self.applied_to(Policy::default())?;
        let calls = self.target.calls().await?;
        if self.change
            && let Some((_, current)) = calls.data_sets().await?.into_iter().find(|(set, _)| *set == self.set)
        {
            policy = self.applied_to(current)?;
        }
        let view = form::set(&self.set, &policy);
        calls.create_data_set(self.set, policy, self.change).await?;
        forms::done(self.format.output, &view)
    }

    /// Returns `policy` updated with the settings from the command line.
    fn applied_to(&self, mut policy: Policy) -> Result<Policy, Failure> {
        for setting in &self.unset {
            match setting {
                Setting::Keep => policy.keep_ms = None,
                Setting::Spread => policy.spread = None,
                Setting::Where => policy.selector = Selector::default(),
            }
        }
        policy.copies = self.copies.unwrap_or(policy.copies);
        policy.spread = self.spread.clone().or(policy.spread);
        policy.rank = self.rank.unwrap_or(policy.rank);
        policy.selector = self.selector.clone().unwrap_or(policy.selector);
        policy.keep_ms = self.keep.map(milliseconds).or(policy.keep_ms);
        policy.replace_after_ms = self.replace_after.map_or(policy.replace_after_ms, milliseconds);
        policy.check().map_err(Failure::usage)?;
        Ok(policy)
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
        let health = self.target.calls().await?.data_set_health(&self.set).await?;
        let view = form::health(&self.set, &health);
        if matches!(self.format.output, Format::Json) {
            return print_json(&view);
        }
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let size = |entry: &Value| Size(entry["bytes"].as_u64().unwrap_or_default()).to_string();
        let [state, objects, complete, shards, replicas] =
            ["state", "objects", "parts_whole", "parts", "copies"].map(|key| text(&view[key]));
        let mut lines = vec![format!(
            "{}: {state}; {}, {}; {complete} of {shards} shards fully replicated (replicas: {replicas})",
            self.set,
            crate::output::plural(objects, "object"),
            size(&view)
        )];
        let unavailable: Vec<String> = health.unavailable().map(|shard| shard.part.to_string()).collect();
        if !unavailable.is_empty() {
            lines.push(format!(
                "Unavailable shards, whose objects may be missing: {}",
                unavailable.join(", ")
            ));
        }
        let columns =
            ["WORKER", "SHARDS", "SYNCING", "BEHIND", "LEAVING", "DAMAGED", "OBJECTS", "SIZE", "REACHABLE"];
        let mut table =
            Table::new(&columns).key_columns(&["WORKER", "REACHABLE", "SYNCING", "DAMAGED", "BEHIND"]);
        for worker in view["workers"].as_array().into_iter().flatten() {
            let [node, shard_count, syncing, behind, leaving, damaged, objects] =
                ["node", "parts", "filling", "behind", "leaving", "damaged", "objects"]
                    .map(|key| text(&worker[key]));
            let reachable = if worker["answers"] == true { "yes" } else { "no" }.to_owned();
            table.row([
                node,
                shard_count,
                syncing,
                behind,
                leaving,
                damaged,
                objects,
                size(worker),
                reachable,
            ]);
        }
        print(&format!("{}\n\n{}", lines.join("\n"), table.render_in(terminal_width(), false)))
    }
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
        let calls = self.target.calls().await?;
        if let Some(worker) = self.allow {
            calls.avoid_data_worker(&self.set, worker.clone(), false).await?;
            let done = json!({"set": self.set.as_str(), "node": worker.as_str(), "avoided": false});
            return forms::done(self.format.output, &done);
        }
        let Some(worker) = self.from else { return Err(Failure::usage("--from is required")) };
        calls.avoid_data_worker(&self.set, worker.clone(), true).await?;
        let deadline = Instant::now() + *self.deadline;
        loop {
            let shards = calls.data_set_status(&self.set).await?;
            let remaining =
                shards.iter().filter(|shard| shard.copies.iter().any(|replica| replica.worker == worker));
            let remaining: BTreeSet<u8> = remaining.map(|shard| shard.part.number()).collect();
            if remaining.is_empty() {
                let done = json!({"set": self.set.as_str(), "node": worker.as_str(), "avoided": true});
                return forms::done(self.format.output, &done);
            }
            if Instant::now() >= deadline {
                return Err(Failure::failed(format!(
                    "{worker} still holds {} of {} after {} ({remaining:?}): check that another worker has free capacity",
                    crate::output::plural(remaining.len(), "shard"),
                    self.set,
                    self.deadline
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
