//! Runs containers as tasks through the Docker API. Unix only.
//!
//! A task runs one container from an image that the worker's [`Policy`] allows. The container's output is
//! emitted as events, signals are sent as commands, and the exit code is the task's output. The container is
//! removed when the task ends. Other tasks pull an image or load one from a transfer. A worker runs nothing
//! unless its application's policy allows it.
//!
//! **Access to the daemon's socket is root access.** Anyone who can open the socket can mount the host's disk
//! into a container and modify it. This driver therefore never forwards a caller's request. It builds each
//! Docker API request itself from a small set of known fields and omits everything else (unreserved devices,
//! capabilities, namespaces of the host or of other containers, volume driver options, kernel settings).
//! [`Policy`] documents each thing that can be allowed and the access that it grants.
//!
//! # Example
//!
//! ```
//! use std::time::Duration;
//! use phalanx_base::{Entropy, NodeId};
//! use phalanx_drivers::docker::{
//!     ContainerError, Containers, Exec, ImageError, Limits, Policy, PolicyError, Run, load_bytes, run,
//! };
//! use phalanx_jobs::WorkerHandle;
//!
//! /// Creates the worker's handler. Anything that the policy does not allow is denied.
//! async fn containers(worker: &NodeId, entropy: &dyn Entropy) -> Result<Containers, PolicyError> {
//!     let policy = Policy::new("/var/run/docker.sock")
//!         .allow_image("registry.example/team/*")
//!         .allow_pull()
//!         .allow_exec()
//!         .limits(Limits { memory_bytes: Some(1 << 30), cpu_percent: Some(200), processes: Some(500) });
//!     Containers::open(policy, "my-cluster", worker, entropy).await
//! }
//!
//! async fn use_it(worker: WorkerHandle) -> Result<(), ContainerError> {
//!     let container = run(&worker, Run::new("registry.example/team/report:3").command(["--day", "monday"])).await?;
//!     let inside = Exec { command: vec!["/bin/df".into()], ..Exec::default() };
//!     println!("{:?}, {:?}", container.exec(inside).await?.stdout, container.stats().await?);
//!     container.stop(Duration::from_secs(10)).await?; // kills the container after 10 s
//!     if let Ok(finished) = container.finished().await {
//!         println!("{}, out of memory: {}, {:?}", finished.exit_code, finished.oom_killed, finished.last_lines);
//!     }
//!     Ok(())
//! }
//!
//! /// Loads an archive from `docker save`, without a registry. The policy must have `allow_archives`.
//! async fn ship(worker: &WorkerHandle, archive: Vec<u8>) -> Result<Vec<String>, ImageError> {
//!     load_bytes(worker, archive).await
//! }
//! ```
//!
//! # Container guarantees
//!
//! - Cleanup: Each container is labelled with its cluster, worker, boot and task. It is removed before the
//!   task's end is reported, or when the task is dropped. After a crash, the restarted worker removes orphaned
//!   containers or only lists them, depending on `OnOrphans`.
//! - Output: The worker reads the container's streams directly, not the daemon's log. Each byte is delivered
//!   once with its offset, and stdout and stderr stay separate. Output beyond the event rate limit is reported
//!   as skipped. An `attached` container blocks until its reader catches up, so no output is lost.
//! - Recent output: The task's result has the exit code and the last 50 lines. `follow` can read the most
//!   recent 1 MiB, even for a while after the task has ended.
//! - Graceful stop: The container gets its image's stop signal, and SIGKILL after the grace period. The kernel
//!   does not deliver a signal to PID 1 unless that process handles it. For programs that do not, use
//!   `Run::init` to run a small init process as PID 1.
//! - Daemon outage: The worker tries to reconnect for `daemon_away_max`, 30 s by default. With Docker's
//!   `live-restore`, containers and their tasks survive the outage. Otherwise a task ends with the container's
//!   exit code, or with `DaemonLost`.
//! - Output during a daemon outage: The worker recovers this output from the daemon's log. If that log has
//!   dropped its oldest lines, the output has a gap whose length is an estimate. Docker itself can drop a
//!   line that is written just as it exits, which nothing reports.
//! - Resource limits: The container does not run if the daemon warns that it cannot enforce one of the limits,
//!   for example without cgroups. If the kernel has no swap accounting, the memory limit does not cover swap,
//!   and the worker logs this.
//! - Image archives: Archives are streamed to the daemon a few chunks at a time, so they can be as large as the
//!   policy allows. The worker holds back the last chunk until it has verified the hash of the whole archive.

mod archive;
mod artifacts;
mod backlog;
mod class;
mod cleanup;
mod client;
mod control;
mod create;
mod daemon;
mod error;
mod exec;
mod glob;
mod gpus;
mod handler;
mod health_check;
mod images;
mod items;
mod limits;
mod monitor;
mod orphans;
mod policy;
mod ports;
mod position;
mod reference;
mod registry_login;
mod run;
mod secrets;
mod tasks;
pub(crate) mod watchdog;

pub use class::{
    Answer, Ask, CHUNK_BYTES_MAX, Chunk, Docker, Done, Exec, ExecOutput, Finished, Gap, ImageInfo,
    LAST_LINE_BYTES_MAX, LAST_LINES, Listed, ORPHANS_MAX, Orphan, OutputState, PAGE_BYTES_MAX, Page,
    Progress, Said, Stats, Stream, Tell, Work,
};
pub use client::{
    Container, ContainerError, ImageError, containers, follow, images, load, load_bytes, orphans, pull,
    remove, run,
};
pub use error::DockerError;
pub use exec::EXEC_OUTPUT_BYTES_MAX;
pub use handler::Containers;
pub use limits::Limits;
pub use policy::{Access, OnOrphans, Policy, PolicyError};
pub use run::{
    ARGUMENTS_MAX, BACKLOG_BYTES_MAX, Mount, MountSource, PARTS_MAX, Port, Protocol, Pull, Run,
    TEXT_BYTES_MAX,
};
