//! `phalanx usage` and `phalanx quota`: show and limit what each user takes of the cluster.

use std::fmt::Display;

use clap::{Args, Subcommand};
use phalanx_operator::api::Text;
use phalanx_operator::api::quotas::{
    GetUsage, Limit, ListQuotas, QuotaView, RemoveQuota, SetQuota, UsageReportView,
};
use phalanx_operator::forms::TimeSpan;

use super::common::Common;
use crate::exit::Failure;
use crate::output::{Table, print_table};
use crate::size::Size;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Change some limits of a user; the value `unlimited` removes one
    ///
    /// A user's first quota starts as a copy of the default quota. Running items and jobs are not stopped.
    Set {
        /// The user, or `default` for each user without a quota of their own
        name: String,
        #[command(flatten)]
        limits: Limits,
        #[command(flatten)]
        common: Common,
    },
    /// List the quotas
    Ls(Common),
    /// Remove a user's quota, so that the default quota applies
    Rm {
        /// The user, or `default`
        name: String,
        #[command(flatten)]
        common: Common,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Limits {
    /// The cores that items and jobs may reserve at a time
    #[arg(long, value_name = "N")]
    cores: Option<Limit<u32>>,
    /// The GPUs that items and jobs may reserve at a time
    #[arg(long, value_name = "N")]
    gpus: Option<Limit<u32>>,
    /// The size of all replicas of the user's files, such as 100GiB
    #[arg(long, value_name = "SIZE")]
    storage: Option<Limit<Size>>,
    /// The highest priority of a batch
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    priority: Option<Limit<i32>>,
    /// The longest and the default timeout of an item, such as 12h
    #[arg(long, value_name = "DURATION")]
    timeout: Option<Limit<TimeSpan>>,
    /// The number of unfinished batches and pipelines
    #[arg(long, value_name = "N")]
    batches: Option<Limit<u32>>,
}

impl Command {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Set { name, limits, common } => {
                let request = SetQuota {
                    user: name,
                    cores: limits.cores.map(Text),
                    gpus: limits.gpus.map(Text),
                    storage: limits.storage.map(Text),
                    priority: limits.priority.map(Text),
                    timeout: limits.timeout.map(Text),
                    batches: limits.batches.map(Text),
                };
                common.show(request, |quota| print_quotas(std::slice::from_ref(quota))).await
            }
            Self::Ls(common) => common.show(ListQuotas {}, |all| print_quotas(all)).await,
            Self::Rm { name, common } => common.apply(RemoveQuota { user: name }).await,
        }
    }
}

fn print_quotas(quotas: &[QuotaView]) -> Result<(), Failure> {
    let mut table = Table::new(&["USER", "CORES", "GPUS", "STORAGE", "PRIORITY", "TIMEOUT", "BATCHES"]);
    for it in quotas {
        table.row([
            it.user.clone(),
            Limit(it.cores).to_string(),
            Limit(it.gpus).to_string(),
            Limit(it.storage_bytes.map(Size)).to_string(),
            Limit(it.priority).to_string(),
            Limit(it.timeout.as_ref()).to_string(),
            Limit(it.batches).to_string(),
        ]);
    }
    print_table(&table)
}

#[derive(Debug, Args)]
pub(crate) struct Usage {
    /// Show the hours of this month in UTC, instead of the current one
    #[arg(long, value_name = "YYYY-MM")]
    month: Option<String>,
    #[command(flatten)]
    common: Common,
}

impl Usage {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        self.common.show(GetUsage { month: self.month }, print_usage).await
    }
}

fn print_usage(report: &UsageReportView) -> Result<(), Failure> {
    fn share(used: impl Display, limit: Option<impl Display>) -> String {
        limit.map_or_else(|| used.to_string(), |limit| format!("{used}/{limit}"))
    }
    let mut table =
        Table::new(&["USER", "CORES", "GPUS", "BATCHES", "STORAGE", "CORE-HOURS", "CPU-HOURS", "GPU-HOURS"]);
    for it in &report.users {
        let current = [
            it.user.clone(),
            share(it.cores, it.quota.cores),
            share(it.gpus, it.quota.gpus),
            share(it.batches, it.quota.batches),
            share(Size(it.storage_bytes), it.quota.storage_bytes.map(Size)),
        ];
        let hours =
            [it.core_seconds, it.cpu_seconds, it.gpu_seconds].map(|time| format!("{:.3}", time / 3_600.0));
        table.row(current.into_iter().chain(hours));
    }
    if !report.missing_nodes.is_empty() {
        errln!(
            "phalanx: warning: the numbers may be too low, because they lack the latest usage on {}",
            report.missing_nodes.join(", ")
        );
    }
    print_table(&table)
}
