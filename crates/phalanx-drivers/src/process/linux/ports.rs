//! The named ports of a program.

use std::sync::Arc;

use phalanx_jobs::internal::{Admission, Extensions};
use phalanx_jobs::{Kept, TaskContext};

use crate::options::RunOptions;
use crate::ports::{self, AllocatedPort, PortAdmission, PortPool, PortRequest};
use crate::process::class::{Process, ProcessError, Run};

pub(super) fn admission(pool: &PortPool) -> Arc<dyn Admission> {
    let requests = |body: &[u8], extensions: &Extensions| {
        let (mut run, _) = postcard::take_from_bytes::<Run>(body).ok()?;
        let ports = run.take_options(extensions).ok()?.ports;
        Some(ports.into_iter().map(|port| PortRequest { container_port: None, ..port }).collect::<Vec<_>>())
    };
    Arc::new(PortAdmission { pool: pool.clone(), requests })
}

/// Returns the options of a new task, with its allocated ports applied to them and to `run`. Each of the returned
/// ports has its number, so that the record of a kept program holds it.
pub(super) fn take_options(
    pool: &PortPool,
    cx: &TaskContext<Process>,
    run: &mut Run,
) -> Result<RunOptions, ProcessError> {
    let mut options = run.take_options(cx.extensions())?;
    let allocated = pool.ports_of(cx.id(), options.ports.len());
    let allocated = allocated.map_err(|error| ProcessError::Invalid(error.to_string()))?;
    ports::apply(&allocated, run.arguments.iter_mut(), &mut run.environment, options.health.as_mut());
    let numbered = |port: AllocatedPort| PortRequest { name: port.name, container_port: Some(port.host) };
    options.ports = allocated.into_iter().map(numbered).collect();
    Ok(options)
}

/// Reserves the ports in the record of a kept program.
pub(super) fn restore(pool: &PortPool, kept: &Kept<Process>) {
    let allocated = |PortRequest { name, container_port }| {
        container_port.map(|port| AllocatedPort { name, host: port, inner: port })
    };
    pool.restore(&kept.id, kept.task.get_ports().into_iter().filter_map(allocated).collect());
}
