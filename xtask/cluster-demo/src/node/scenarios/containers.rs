//! Runs containers on workers through the Docker driver.

use std::path::Path;
use std::time::Duration;

use phalanx_core::{NodeId, SystemEntropy, WorkerBuilder, WorkerHandle};
use phalanx_drivers::docker::{
    Container, Containers, Docker, Exec, Policy, Pull, Run, load_bytes, run as start,
};
use tokio::time::{Instant, interval};

use crate::AnyError;
use crate::protocol::{ContainerOperation, ContainerOutcome, DockerAccess, IMAGE, Script};

/// The maximum size of an image archive that a worker accepts. Several times the size of the demo's image.
const ARCHIVE_BYTES_MAX: u64 = 64 << 20;

/// The timeout for a container to become ready.
const READY_MAX: Duration = Duration::from_secs(60);
const READY_INTERVAL: Duration = Duration::from_millis(100);
const STOP_GRACE: Duration = Duration::from_secs(30);

/// Registers the Docker driver on a worker, with a policy that allows loading and running the demo's image.
pub(super) async fn register(
    builder: WorkerBuilder,
    access: &DockerAccess,
    name: &str,
) -> Result<WorkerBuilder, AnyError> {
    let policy =
        Policy::new(&access.socket).allow_image(IMAGE).allow_archives(ARCHIVE_BYTES_MAX).allow_exec();
    let name: NodeId = name.parse()?;
    let containers = Containers::open(policy, &access.label, &name, &SystemEntropy::new()).await?;
    Ok(builder.job::<Docker>(containers))
}

pub(super) async fn run(
    worker: WorkerHandle,
    operation: ContainerOperation,
) -> Result<ContainerOutcome, String> {
    let done = match operation {
        ContainerOperation::Load(archive) => load(&worker, &archive).await,
        ContainerOperation::Run(script) => run_script(&worker, script).await,
    };
    done.map_err(|error| error.to_string())
}

async fn load(worker: &WorkerHandle, archive: &Path) -> Result<ContainerOutcome, AnyError> {
    load_bytes(worker, tokio::fs::read(archive).await?).await?;
    Ok(ContainerOutcome::Loaded)
}

async fn run_script(worker: &WorkerHandle, script: Script) -> Result<ContainerOutcome, AnyError> {
    let shell = ["sh".to_owned(), "-c".to_owned(), script.shell()];
    let container =
        start(worker, Run::new(IMAGE).pull(Pull::Never).without_output_events().command(shell)).await?;
    if script == Script::Wait {
        wait_until_ready(&container).await?;
        container.stop(STOP_GRACE).await?;
    }
    let mut finished = container.finished().await?;
    let last_line = finished.last_lines.pop().unwrap_or_default();
    Ok(ContainerOutcome::Ended { exit_code: finished.exit_code, last_line })
}

/// Polls until the container has created `/tmp/ready`, which means that it handles `SIGTERM`.
async fn wait_until_ready(container: &Container) -> Result<(), AnyError> {
    let until = Instant::now() + READY_MAX;
    let mut ticks = interval(READY_INTERVAL);
    let command: Vec<String> = ["test", "-f", "/tmp/ready"].map(str::to_owned).into();
    loop {
        ticks.tick().await;
        let result = container.exec(Exec { command: command.clone(), ..Exec::default() }).await;
        match result {
            Ok(output) if output.exit_code == 0 => return Ok(()),
            Ok(_) | Err(_) if Instant::now() < until => {}
            Ok(_) => return Err("the container did not become ready in time".into()),
            Err(error) => return Err(error.into()),
        }
    }
}
