//! `phalanx service`: the healthy endpoints of the jobs that have named ports.

use std::time::Duration;

use clap::{Args, Subcommand};
use phalanx::JobName;
use phalanx_operator::api::Text;
use phalanx_operator::api::services::{GetService, ListServices, ServiceEndpointView, ServiceView};
use tokio::time::sleep;

use super::common::Common;
use crate::exit::Failure;
use crate::output::{Format, Table, instance_name, print_json_while_read, print_table, print_while_read};

/// The backoff before `service watch` connects again.
const RECONNECT_BACKOFF: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the jobs that have ports, with their DNS names
    Ls(Common),
    /// List the healthy endpoints of a job
    Show(One),
    /// Print the endpoints of a job, and then each change
    #[command(after_help = "With -o json, each line is the complete list.")]
    Watch(One),
}

#[derive(Debug, Args)]
pub(crate) struct One {
    /// Name of the job
    job: JobName,
    #[command(flatten)]
    common: Common,
}

impl Command {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Ls(Common { target, format }) => {
                let services = target.invoke(ListServices {}).await?;
                services.iter().for_each(warn_if_incomplete);
                format.print(&services, |services| print_table(&services_table(services)))
            }
            Self::Show(one) => {
                let service = one.get(None).await?;
                warn_if_incomplete(&service);
                one.common.format.print(&service, |service| print_table(&endpoints_table(service)))
            }
            Self::Watch(one) => one.watch().await,
        }
    }
}

impl One {
    async fn get(&self, after: Option<String>) -> Result<ServiceView, Failure> {
        self.common.target.invoke(GetService { job: Text(self.job.clone()), after }).await
    }

    async fn watch(self) -> Result<(), Failure> {
        let mut service = self.get(None).await?;
        let mut printed: Option<Vec<ServiceEndpointView>> = None;
        let mut is_connected = true;
        loop {
            // A control node that has just started must not make endpoints seem to disappear.
            if service.complete && printed.as_ref() != Some(&service.endpoints) {
                match self.common.format.output {
                    Format::Json => print_json_while_read(&service)?,
                    Format::Table => print_while_read(&changes(&printed.unwrap_or_default(), &service))?,
                }
                printed = Some(service.endpoints.clone());
            }
            match self.get(Some(service.version.clone())).await {
                Ok(next) => (service, is_connected) = (next, true),
                Err(failure) if failure.is_unreachable() => {
                    if std::mem::take(&mut is_connected) {
                        errln!("phalanx: lost the connection to the cluster; reconnecting");
                    }
                    sleep(RECONNECT_BACKOFF).await;
                }
                Err(failure) => return Err(failure),
            }
        }
    }
}

fn warn_if_incomplete(service: &ServiceView) {
    if !service.complete {
        errln!("phalanx: this control node may not know all endpoints of {}", service.job);
    }
}

fn services_table(services: &[ServiceView]) -> Table {
    let mut table = Table::new(&["JOB", "ENDPOINTS", "DNS NAME"]).key_columns(&["JOB", "DNS NAME"]);
    for service in services {
        table.row([service.job.clone(), service.endpoints.len().to_string(), service.dns_name.clone()]);
    }
    table
}

fn cells(job: &str, endpoint: &ServiceEndpointView) -> [String; 4] {
    let ports: Vec<String> = endpoint.ports.iter().map(|(name, number)| format!("{name}={number}")).collect();
    [
        instance_name(job, &endpoint.instance),
        endpoint.worker.clone(),
        endpoint.address.to_string(),
        ports.join(","),
    ]
}

fn endpoints_table(service: &ServiceView) -> Table {
    let mut table = Table::new(&["INSTANCE", "WORKER", "ADDRESS", "PORTS"]).untruncated();
    service.endpoints.iter().for_each(|endpoint| table.row(cells(&service.job, endpoint)));
    table
}

/// Returns a line with `-` for each withdrawn endpoint, and one with `+` for each new one.
fn changes(before: &[ServiceEndpointView], service: &ServiceView) -> String {
    let lines = |sign, these: &[ServiceEndpointView], others: &[ServiceEndpointView]| -> String {
        let changed = these.iter().filter(|endpoint| !others.contains(endpoint));
        changed.map(|endpoint| format!("{sign} {}\n", cells(&service.job, endpoint).join(" "))).collect()
    };
    lines('-', before, &service.endpoints) + &lines('+', &service.endpoints, before)
}
