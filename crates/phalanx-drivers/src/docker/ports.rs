//! The named ports of a container.

use std::sync::Arc;

use phalanx_jobs::TaskContext;
use phalanx_jobs::internal::{Admission, Extensions};

use super::class::{Docker, Work};
use super::error::DockerError;
use super::health_check::HOST_NETWORK;
use super::policy::Policy;
use super::run::{Port, Protocol, Run};
use crate::options::RunOptions;
use crate::ports::{self, PortAdmission, PortPool};

pub(super) fn admission(pool: &PortPool) -> Arc<dyn Admission> {
    let requests = |body: &[u8], extensions: &Extensions| {
        let (Work::Run(mut run), _) = postcard::take_from_bytes::<Work>(body).ok()? else { return None };
        let mut ports = run.take_options(extensions).ok()?.ports;
        if run.network == HOST_NETWORK {
            ports.iter_mut().for_each(|port| port.container_port = None);
        }
        Some(ports)
    };
    Arc::new(PortAdmission { pool: pool.clone(), requests })
}

/// Returns the options of a task, with its allocated ports applied to them and to `run`. Also returns the ports to
/// publish, which need not be in the policy's range for fixed ports.
pub(super) fn take_options(
    pool: &PortPool,
    policy: &Policy,
    cx: &TaskContext<Docker>,
    run: &mut Run,
) -> Result<(RunOptions, Vec<Port>), DockerError> {
    let mut options = run.take_options(cx.extensions())?;
    if options.ports.is_empty() {
        return Ok((options, Vec::new()));
    }
    let allocated = pool.ports_of(cx.id(), options.ports.len());
    let allocated = allocated.map_err(|error| DockerError::Invalid(error.to_string()))?;
    let arguments = run.entrypoint.iter_mut().chain(&mut run.command).flatten();
    ports::apply(&allocated, arguments, &mut run.environment, options.health.as_mut());
    let mut published = Vec::new();
    if run.network != HOST_NETWORK {
        policy.publish()?;
        for port in &allocated {
            published.push(Port {
                container_port: port.inner,
                host_port: port.host,
                protocol: Protocol::Tcp,
            });
        }
    }
    Ok((options, published))
}
