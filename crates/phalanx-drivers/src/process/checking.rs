//! Looks whether a program does its work, for as long as it runs.
//!
//! A command of a check is a program like others: the policy must allow it, a supervisor of its own holds it, and it runs in the
//! environment, the folder and the control groups of the program that it looks at. Nothing of it is kept on the disk.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use phalanx_jobs::TaskContext;
use tokio::time::{Instant, sleep, timeout};

use super::cgroup::Groups;
use super::class::{Process, ProcessError, Run};
use super::handler::{Registered, Shared, panicked};
use super::protocol::{Begin, Ended, Order, Told};
use super::supervisor::Supervised;
use crate::health::{Course, HealthCheck, NAME, Probe, late, reach, read};
use crate::private;

/// How long the supervisor of a command may take to start it. That is no part of the time that the command has.
const START_MAX: Duration = Duration::from_secs(60);

/// How long a command that was killed may take to end, with all that it has started.
const KILLED_MAX: Duration = Duration::from_secs(15);

/// The folder of the command below that of the task.
const FOLDER: &str = "check";

/// Makes the checks. Ends when the program has failed them, and says why.
pub(super) type Checking = Pin<Box<dyn Future<Output = String> + Send>>;

impl Run {
    /// Looks while it runs whether it does its work: one that fails its check is stopped, and its task has failed. Supervisors hear of each
    /// answer where a job [waits for that](phalanx_jobs::HealthQuestions).
    ///
    /// It is kept among the [variables](Run::environment), and no variable of the program. A worker of version 0.1.6 and before refuses it
    /// with [`ProcessError::Invalid`].
    #[must_use]
    pub fn health_check(mut self, check: &HealthCheck) -> Self {
        self.environment.insert(NAME.to_owned(), check.written());
        self
    }

    /// The check that it was given, if it was.
    #[must_use]
    pub fn health(&self) -> Option<HealthCheck> {
        read(self.environment.get(NAME)?).ok()
    }

    /// The variables that are written down with a program that is kept: none of its own, which may hold secrets.
    pub(super) fn kept_environment(&self) -> BTreeMap<String, String> {
        let check = self.environment.get(NAME).map(|check| (NAME.to_owned(), check.clone()));
        check.into_iter().collect()
    }

    /// Takes the check out of the variables.
    pub(super) fn take_health(&mut self) -> Result<Option<HealthCheck>, ProcessError> {
        let text = self.environment.remove(NAME);
        text.map(|text| read(&text)).transpose().map_err(|error| ProcessError::Invalid(error.to_string()))
    }
}

/// The command of a check as a program that is to run beside another one.
fn beside(run: &Run, words: &[String], environment: BTreeMap<String, String>) -> Run {
    let (program, arguments) =
        words.split_first().map_or((String::new(), &[][..]), |(first, rest)| (first.clone(), rest));
    Run {
        folder: run.folder.clone(),
        limits: run.limits,
        environment,
        ..Run::new(program).arguments(arguments)
    }
}

/// What a check has said of the program, and why it is not well.
type Answer = Result<(), String>;

/// Why a check could not be made, such as for want of room on the worker's disk: that is no fault of the program.
struct Unmade(String);

/// What is needed to look at a program.
pub(super) struct Checks {
    shared: Arc<Shared>,
    cx: Arc<TaskContext<Process>>,
    check: HealthCheck,
    /// What runs.
    run: Run,
    groups: Groups,
    /// The folder of the task.
    folder: PathBuf,
}

/// A check, and what it looks at without the variables of that.
pub(super) type Health = (HealthCheck, Run);

impl Shared {
    /// What a run says of its health. A command must be allowed as every program.
    pub(super) fn health(&self, run: &mut Run) -> Result<Option<Health>, ProcessError> {
        let Some(check) = run.take_health()? else { return Ok(None) };
        if let Probe::Command(words) = &check.probe {
            self.policy.check(&beside(run, words, run.environment.clone()))?;
        }
        Ok(Some((check, Run { environment: BTreeMap::new(), ..run.clone() })))
    }
}

impl Checks {
    /// What is needed to look at the program of a task, if it wants that.
    pub(super) fn new(
        registered: &Registered,
        cx: &Arc<TaskContext<Process>>,
        health: Option<Health>,
    ) -> Option<Self> {
        let (check, run) = health?;
        let (shared, cx, groups) = (registered.shared.clone(), cx.clone(), registered.groups.clone());
        let folder = shared.policy.logs.join(&registered.name);
        Some(Self { shared, cx, check, run, groups, folder })
    }

    /// Begins, now that the program runs in this environment.
    pub(super) fn begin(self, environment: BTreeMap<String, String>) -> Checking {
        Box::pin(async move {
            let mut course = Course::new(self.check.clone(), Instant::now().into_std());
            loop {
                sleep(course.pause(Instant::now().into_std())).await;
                let made = match course.probe() {
                    Probe::Command(words) => {
                        self.command(beside(&self.run, words, environment.clone())).await
                    }
                    probe => {
                        let reached = reach(probe, Ipv4Addr::UNSPECIFIED.into(), course.timeout()).await;
                        reached.map_err(|error| Unmade(error.to_string()))
                    }
                };
                let answer = match made {
                    Ok(answer) => answer,
                    Err(Unmade(why)) => {
                        tracing::warn!(task = %self.cx.id(), why, "a health check cannot be made, and does not count");
                        continue;
                    }
                };
                self.cx.note_health(answer.is_ok()).await;
                if let Some(why) = course.handle(Instant::now().into_std(), answer) {
                    return why;
                }
            }
        })
    }

    /// Runs the command once. Dropping the future kills it with all that it has started.
    async fn command(&self, run: Run) -> Result<Answer, Unmade> {
        let (shared, folder) = (self.shared.clone(), self.folder.join(FOLDER));
        let groups = self.groups.clone();
        let prepared = self.cx.blocking(move || prepare(&shared, run, &folder, &groups)).await;
        let begin = match prepared.map_err(|error| panicked(&error)).flatten() {
            Ok(begin) => begin,
            Err(ProcessError::Disk(why)) => return Err(Unmade(why)),
            Err(error) => return Ok(Err(error.to_string())),
        };
        let unmade = |error: std::io::Error| Unmade(error.to_string());
        let mut supervised = Supervised::start(&self.shared.policy, begin, None).await.map_err(unmade)?;
        match timeout(START_MAX, supervised.next()).await {
            Ok(Ok(Told::Started { .. })) => {}
            Ok(Ok(Told::Failed(why))) => return Err(Unmade(why)),
            Ok(Ok(_)) | Err(_) => return Err(Unmade("its supervisor does not start it".to_owned())),
            Ok(Err(error)) => return Err(unmade(error)),
        }
        let answer = match timeout(self.check.timeout, last_word(&mut supervised)).await {
            Ok(ended) => ended.and_then(|ended| judged(&ended)),
            Err(_) => {
                // A supervisor that takes no order has gone, and its program with it.
                let _ = supervised.order(&Order::Kill).await;
                let late = Err(late(self.check.timeout));
                if timeout(KILLED_MAX, last_word(&mut supervised)).await.is_err() {
                    // What does not even end then is left to its supervisor.
                    return Ok(late);
                }
                late
            }
        };
        supervised.wait().await;
        Ok(answer)
    }
}

/// How the command has ended, or why it did not come to a start.
async fn last_word(supervised: &mut Supervised) -> Result<Ended, String> {
    loop {
        match supervised.next().await {
            Ok(Told::Ended(ended)) => return Ok(ended),
            Ok(Told::Failed(why)) => return Err(why),
            Ok(_) => {}
            Err(error) => return Err(format!("its supervisor has gone: {error}")),
        }
    }
}

fn judged(ended: &Ended) -> Result<(), String> {
    match ended.last_lines.last() {
        _ if ended.exit.is_success() => Ok(()),
        Some(line) => Err(format!("{}: {line}", ended.exit)),
        None => Err(ended.exit.to_string()),
    }
}

/// Checks the command, and makes its folder anew.
fn prepare(shared: &Shared, run: Run, folder: &Path, groups: &Groups) -> Result<Begin, ProcessError> {
    let permit = shared.policy.check(&run)?;
    let disk = |error: std::io::Error| ProcessError::Disk(error.to_string());
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(disk(error)),
        _ => private::create_folder(folder).map_err(disk)?,
    }
    let (resources, _) = shared.hold(&permit, groups);
    let begin = shared.begin(run, permit, folder.to_owned(), groups, resources);
    // The groups are the program's: its own supervisor removes them.
    Ok(Begin { log_bytes_max: 0, cgroups: Vec::new(), ..begin })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_travels_among_the_variables_and_is_none_of_them() {
        let check = HealthCheck::new(Probe::Command(vec!["sh".into(), "-c".into(), "exit 0".into()]));
        let mut run = Run::new("sh").environment("A", "1").health_check(&check);
        assert_eq!(run.health(), Some(check.clone()));
        assert_eq!(run.take_health(), Ok(Some(check)));
        assert_eq!(run, Run::new("sh").environment("A", "1"));
        assert_eq!(run.take_health(), Ok(None));
        let later = Run::new("sh").environment(NAME, "9\0x").take_health();
        assert!(matches!(later, Err(ProcessError::Invalid(why)) if why.contains("upgrade the worker")));
    }
}
