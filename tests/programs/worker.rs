//! Runs a worker with the process driver in its own process, so that a test can kill it abruptly.
//!
//! Arguments: the cluster secret, a control node's address, the worker name, a directory, `kill` or `keep`
//! (whether programs may outlive the worker), and optionally a cgroup. A line on standard input shuts the
//! worker down. The environment variable `SILENCE_MS` shortens the time after which the worker considers its
//! control node unreachable.
//!
//! If `EARLY_THREAD` is set, the program has a second thread before it acts as a supervisor.

use std::error::Error;

#[cfg(target_os = "linux")]
fn main() -> Result<(), Box<dyn Error>> {
    use std::net::SocketAddr;
    use std::time::Duration;

    use phalanx::{Config, Secret, StaticPeers, Worker};
    use phalanx_drivers::process::{Policy, Process, Programs, Supervisor, supervise_if_asked};

    if std::env::var_os("EARLY_THREAD").is_some() {
        std::thread::spawn(|| {
            loop {
                std::thread::park();
            }
        });
    }
    supervise_if_asked();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [secret, address, name, directory, exit_mode, group @ ..] = arguments.as_slice() else {
        return Err("usage: SECRET ADDRESS NAME DIRECTORY kill|keep [CGROUP]".into());
    };
    let secret: Secret = secret.parse()?;
    let address: SocketAddr = address.parse()?;
    let mut policy = Policy::new(format!("{directory}/logs"), Supervisor::ThisProgram)
        .allow_program("sh")
        .allow_root(directory);
    if exit_mode == "keep" {
        policy = policy.allow_keeping();
    }
    if let Some(group) = group.first() {
        policy = policy.cgroup(group);
    }
    let programs = Programs::new(policy)?;
    let mut config = Config::default();
    if let Ok(silence) = std::env::var("SILENCE_MS") {
        config.jobs.silence_max = Duration::from_millis(silence.parse()?);
        config.jobs.beat_interval = config.jobs.silence_max / 10;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let worker = Worker::builder(tests::CLUSTER_NAME, secret.worker_credential())
            .id(name)
            .listen("127.0.0.1:0")
            .discover(StaticPeers::new([address]))
            .config(config)
            .job::<Process>(programs)
            .start()
            .await?;
        let read = tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new()));
        if read.await?? == 0 {
            std::future::pending::<()>().await;
        }
        worker.shutdown().await;
        Ok(())
    })
}

#[cfg(not(target_os = "linux"))]
fn main() -> Result<(), Box<dyn Error>> {
    Err("the process driver requires Linux".into())
}
