//! Starts real nodes without services, for the kernel's tests.

use std::sync::Arc;

use phalanx_base::{NodeStatus, Role};
use phalanx_transport::{Credential, Secret, SystemEntropy};

use crate::Config;
use crate::control::{ControlContext, ControlOptions};
use crate::peering::node::Running;
use crate::setup::Setup;

pub(crate) fn secret() -> Secret {
    Secret::generate(&SystemEntropy::new())
}

/// Returns the settings of a node that listens on a free loopback port.
pub(crate) fn setup(credential: impl Into<Credential>, name: &str) -> Setup {
    let mut setup = Setup::new("media".to_owned(), credential.into(), "127.0.0.1:0");
    setup.set_id(name);
    setup.config = Config::local();
    setup
}

pub(crate) async fn control(setup: Setup) -> Arc<Running> {
    control_with(setup, ControlOptions::default()).await
}

pub(crate) async fn control_with(setup: Setup, options: ControlOptions) -> Arc<Running> {
    let node = setup.prepare(Role::Control).await.unwrap();
    ControlContext::new(node, options, Arc::new(|_, _, _| {})).unwrap().run().await
}

pub(crate) async fn worker(setup: Setup) -> Arc<Running> {
    setup.prepare(Role::Worker).await.unwrap().run_worker(Arc::new(|_, _, _| {}))
}

/// Waits until a worker has `status`.
pub(crate) async fn wait_for(worker: &Running, status: NodeStatus) {
    worker.worker.view().wait_for(|view| view.status == status).await.map(drop).unwrap();
}
