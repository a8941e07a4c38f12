//! Temporary workers that a command starts through `ssh` or `srun`.
//!
//! Each worker exits when its standard input closes, so none outlives the command, even after SIGKILL.

mod allocation;
mod executable;
mod host;
mod launcher;
mod list;
mod shell;

use std::sync::Arc;
use std::time::Duration;

use phalanx_jobs::items::STOP_GRACE;
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

pub(crate) use self::allocation::allocated_nodes;
use self::executable::Executable;
pub(crate) use self::host::Host;
use self::host::Route;
use self::launcher::{Launcher, State};
pub(crate) use self::list::SshArguments;
use crate::exit::{Exit, Failure};
use crate::output::plural;
use crate::target::Target;

/// The number of hosts that start at once. By default, a jump host drops connections above ten concurrent logins.
const STARTS_MAX: usize = 8;

/// How long to wait for the other hosts once the first has joined.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(2);

/// The default and the bounds of the time for which a worker outlives the loss of its connection.
const LOST_AFTER: Duration = Duration::from_secs(30);
const LOST_AFTER_MIN: Duration = Duration::from_secs(10);
const LOST_AFTER_MAX: Duration = Duration::from_secs(86_400);

/// How long a batch waits while all hosts are down.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(300);

/// How long a worker without items may take to exit. A host that is cut off never confirms it.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);

/// The workers of one command.
pub(crate) struct Workers {
    launcher: Arc<Launcher>,
    tasks: Mutex<JoinSet<()>>,
}

impl Workers {
    /// Starts a worker on each host, for the control node at `target`, which must run on this machine.
    pub(crate) fn start(
        hosts: Vec<Host>,
        target: Target,
        lost_after: Option<Duration>,
    ) -> Result<Self, Failure> {
        let executable = Executable::read()
            .map_err(|error| Failure::failed(format!("cannot read this executable: {error}")))?;
        errln!("phalanx: starting workers on {}; they run any program as you", plural(hosts.len(), "host"));
        let launcher = Arc::new(Launcher {
            states: watch::Sender::new(vec![State::Starting; hosts.len()]),
            is_stopping: watch::Sender::new(false),
            starts: Semaphore::new(STARTS_MAX),
            lost_after: lost_after.unwrap_or(LOST_AFTER).clamp(LOST_AFTER_MIN, LOST_AFTER_MAX),
            hosts,
            target,
            executable,
        });
        let mut tasks: JoinSet<()> =
            (0..launcher.hosts.len()).map(|at| launcher.clone().supervise(at)).collect();
        tasks.spawn(report(launcher.clone()));
        Ok(Self { launcher, tasks: Mutex::new(tasks) })
    }

    async fn until(&self, condition: impl Fn(&[State]) -> bool) {
        let _ = self.launcher.states.subscribe().wait_for(|states| condition(states)).await;
    }

    /// Waits until a worker has joined, and briefly for the others. Fails if every host has failed.
    pub(crate) async fn ready(&self) -> Result<(), Failure> {
        self.until(|states| states.contains(&State::Up) || !states.contains(&State::Starting)).await;
        if !self.launcher.states.borrow().contains(&State::Up) {
            return Err(self.failure("no host could start a worker"));
        }
        let _ = timeout(STRAGGLER_TIMEOUT, self.all_tried()).await;
        Ok(())
    }

    /// Waits until each host has joined or failed once.
    pub(crate) async fn all_tried(&self) {
        self.until(|states| !states.contains(&State::Starting)).await;
    }

    /// Returns an error once no host can return, or all have been down for a long time.
    pub(crate) async fn lost(&self) -> Failure {
        let is_down = |states: &[State]| states.iter().all(|it| matches!(it, State::Down { .. }));
        let is_over =
            |states: &[State]| states.iter().all(|it| matches!(it, State::Down { is_final: true, .. }));
        loop {
            self.until(is_down).await;
            let _ = timeout(OUTAGE_TIMEOUT, self.until(|states| !is_down(states) || is_over(states))).await;
            if is_down(&self.launcher.states.borrow()) {
                return self.failure("the batch cannot continue, because no host has a worker");
            }
        }
    }

    fn failure(&self, headline: &str) -> Failure {
        let (mut failure, mut suggests_login) = (Failure::new(Exit::Unreachable, headline), false);
        for (host, state) in self.launcher.hosts.iter().zip(self.launcher.states.borrow().iter()) {
            if let State::Down { reason, is_final } = state {
                failure = failure.with_hint(&format!("{}: {reason}", host.name));
                suggests_login |= !is_final && matches!(host.route, Route::Ssh { .. });
            }
        }
        match suggests_login {
            true => failure
                .with_hint("`ssh HOST true` must work without a prompt, and the host must allow `ssh -R`"),
            false => failure,
        }
    }

    /// Stops the workers, and waits for them for a limited time. With `has_items`, that includes the items' grace period.
    pub(crate) async fn stop(&self, has_items: bool) {
        self.launcher.is_stopping.send_replace(true);
        let mut tasks = self.tasks.lock().await;
        let limit = EXIT_TIMEOUT + if has_items { STOP_GRACE } else { Duration::ZERO };
        let _ = timeout(limit, async { while tasks.join_next().await.is_some() {} }).await;
        tasks.shutdown().await;
    }

    /// Closes all connections. The workers then stop by themselves.
    pub(crate) async fn disconnect(&self) {
        self.tasks.lock().await.shutdown().await;
    }
}

/// Prints each host's failures and returns. Until a worker has joined, failures are left to the command's error.
async fn report(launcher: Arc<Launcher>) {
    let (mut states, mut is_stopping) = (launcher.states.subscribe(), launcher.is_stopping.subscribe());
    let mut reported = Vec::new();
    let changes = async {
        let _ = states.wait_for(|states| states.contains(&State::Up)).await;
        loop {
            let current = states.borrow_and_update().clone();
            for (at, Host { name, .. }) in launcher.hosts.iter().enumerate() {
                match (&current[at], matches!(reported.get(at), Some(State::Down { .. }))) {
                    (State::Up, true) => errln!("phalanx: {name} has joined"),
                    (State::Down { reason, is_final }, false) => {
                        let action = if *is_final { "continuing without it" } else { "retrying" };
                        errln!("phalanx: warning: {name}: {reason}; {action}");
                    }
                    _ => {}
                }
            }
            reported = current;
            let _ = states.changed().await;
        }
    };
    tokio::select! {
        biased;
        () = changes => {}
        _ = is_stopping.wait_for(|it| *it) => {}
    }
    for (host, _) in launcher.hosts.iter().zip(reported).filter(|(_, state)| *state == State::Starting) {
        errln!("phalanx: warning: {} was not used, because it was still connecting", host.name);
    }
}
