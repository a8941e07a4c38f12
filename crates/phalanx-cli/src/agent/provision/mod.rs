//! The agent's providers of workers on demand: the operator's programs, and Slurm.

mod programs;
mod slurm;
mod token;

use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx::provision::{self, Drainer, ProvisionError, WorkerKind};
use phalanx::{Control, NodeId, OperatorRole, Permissions};
use phalanx_operator::api::Context;
use phalanx_operator::forms::ApiError;
use phalanx_operator::forms::leaving::{DrainKind, Leaving};
use phalanx_operator::{Door, Visitor};

use super::program::{self, FailureKind};
use crate::config::{ProviderSettings, Provision};
use programs::Programs;
use slurm::Slurm;
pub(crate) use slurm::check_options as check_slurm_options;
use token::Tokens;
pub(super) use token::interfaces;

/// Provisions workers until the future is dropped.
pub(super) async fn run(control: Control, kinds: Vec<Provision>, cluster: String) {
    let kinds = Vec::from_iter(kinds.iter().map(|settings| kind(&control, settings, &cluster)));
    control.provision(kinds).await.expect("the configuration has validated the kinds");
}

fn kind(control: &Control, settings: &Provision, cluster: &str) -> WorkerKind {
    let Provision { provider, name, prefix, limits, resources, labels, is_advertised } = settings;
    let tokens = Tokens { control: control.clone(), is_advertised: *is_advertised };

    let kind = match provider {
        ProviderSettings::Programs(paths) => {
            let programs =
                Programs { paths: paths.clone(), cluster: cluster.to_owned(), kind: name.clone(), tokens };
            WorkerKind::new(prefix, programs).temporary(paths.is_temporary)
        }
        ProviderSettings::Slurm(slurm) => {
            let slurm = Slurm::new(slurm.clone(), settings.clone(), tokens);
            let outdated = slurm.outdated_workers();
            WorkerKind::new(prefix, slurm).slurm(outdated)
        }
    };
    let kind = kind.min(limits.min).max(limits.max).idle(limits.idle);
    kind.resources(resources.clone()).labels(labels.clone()).drainer(NodeDrain)
}

impl From<program::Failure> for ProvisionError {
    fn from(failure: program::Failure) -> Self {
        let kind = match failure.kind {
            FailureKind::NotRun => provision::FailureKind::NotRun,
            FailureKind::Exited => provision::FailureKind::Exited,
            FailureKind::Unknown => provision::FailureKind::Unknown,
        };
        Self::with_summary(kind, failure.summary.clone(), failure.to_string())
    }
}

/// The drain of `phalanx node drain`, which also moves a worker's replicas and files.
struct NodeDrain;

impl Drainer for NodeDrain {
    fn drain(
        &self,
        control: Control,
        worker: NodeId,
        limit: Duration,
    ) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(async move {
            let drained = async { leaving(&control, &worker).await?.drain(limit, None).await };
            Box::pin(drained).await.map_err(|error| error.to_string())
        })
    }

    fn confirm(&self, control: Control, worker: NodeId) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(async move {
            let confirmed = async { leaving(&control, &worker).await?.confirm_drained().await };
            Box::pin(confirmed).await.map_err(|error| error.to_string())
        })
    }
}

async fn leaving(control: &Control, worker: &NodeId) -> Result<Leaving, ApiError> {
    Ok(Leaving::new(context(control), worker).await?.with_kind(DrainKind::ScaleDown))
}

fn context(control: &Control) -> Context {
    Door::new(control).context(&Visitor::new("provision", Permissions::new(OperatorRole::Admin)))
}
