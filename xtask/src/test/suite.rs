//! Runs the Rust tests of a selection of packages, and names those that it skips.
//!
//! The runner is that of `cargo test`: the tests of one executable share a process. Beyond `cargo test`, a suite includes
//! the ignored tests whose needs this machine meets, and it runs several executables at once.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use super::executable::Executable;
use super::ignored::{Conditions, Tier};
use super::needs::Needs;
use super::summary::{Outcome, Record, timed};
use super::supervisor::Supervisor;
use super::tally::Tally;
use crate::Workspace;
use crate::cargo::cargo;

/// The number of executables that a standard run has in flight. While the last tests of one wait for a timeout, the
/// other keeps the processors busy.
const EXECUTABLES: usize = 2;

/// The time after which the standard tests of one executable or step are assumed to hang. They take a few minutes.
pub(super) const TIMEOUT: Duration = Duration::from_mins(30);

const SLOW_TIMEOUT: Duration = Duration::from_hours(3);

/// The packages that may have very slow tests. An extended run builds only these, because it optimizes them.
pub(super) const MODELS: [&str; 3] = ["phalanx-consensus", "phalanx-jobs", "phalanx-membership"];

/// The tests of one tier in a selection of packages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Suite {
    /// Cargo's arguments that select the packages, targets and features.
    pub(super) selection: String,
    pub(super) tier: Tier,
    /// Texts of which a test's name must contain one. Empty selects all tests.
    pub(super) names: Vec<String>,
    /// Whether another step runs the slow tests, so that they do not count as skipped.
    pub(super) has_slow_step: bool,
}

/// Whether a suite runs a test, reports it as skipped, or leaves it out.
#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Run,
    /// The test is named in the summary, with this reason.
    Skip(String),
    /// The test is no part of the suite.
    Omit,
}

/// The tests that are skipped for one reason.
#[derive(Debug, Default)]
struct Skipped {
    count: usize,
    executables: BTreeSet<String>,
}

impl Suite {
    pub(super) fn new(selection: &str, tier: Tier) -> Self {
        Self { selection: selection.to_owned(), tier, names: Vec::new(), has_slow_step: false }
    }

    /// Builds and runs the tests. Returns a record for each executable, and one for each reason to skip tests.
    pub(super) fn run(&self, workspace: &Workspace) -> Result<Vec<Record>, String> {
        let mut executables = Executable::build(cargo(&workspace.root), &self.selection)?;
        executables.sort_by_key(|executable| executable.name.clone());

        let mut needs = Needs::new(&workspace.target);
        let mut skipped = BTreeMap::new();
        let mut queue = Vec::new();
        for executable in executables {
            let tests = self.select(&executable, &mut needs, &mut skipped)?;
            if !tests.is_empty() {
                queue.push((executable, tests));
            }
        }
        if queue.is_empty() {
            return Err("no test ran".to_owned());
        }

        // The longest executables start first, so that none runs alone at the end.
        queue.sort_by_key(|(executable, tests)| (executable.is_integration_test, tests.len()));
        let mut records = self.run_queue(queue, workspace);
        records.extend(skipped.into_iter().map(|(reason, skipped)| skipped.record(reason)));
        Ok(records)
    }

    /// Returns the tests of `executable` that run, and adds those that are skipped to `skipped`.
    fn select(
        &self,
        executable: &Executable,
        needs: &mut Needs,
        skipped: &mut BTreeMap<String, Skipped>,
    ) -> Result<Vec<String>, String> {
        let mut selected = Vec::new();
        for (name, reason) in executable.tests()? {
            let decision =
                self.decide(&executable.package, &name, reason.as_deref(), |need| needs.obstacle(need));
            match decision.map_err(|error| format!("{} {name}: {error}", executable.name))? {
                Decision::Run => selected.push(name),
                Decision::Omit => {}
                Decision::Skip(reason) => {
                    println!("skipped {} {name}: {reason}", executable.name);
                    let group = skipped.entry(reason).or_default();
                    group.count += 1;
                    group.executables.insert(executable.name.clone());
                }
            }
        }
        Ok(selected)
    }

    /// Decides on a test by the reason of its `#[ignore]`. `obstacle` returns why the machine does not meet a need.
    fn decide(
        &self,
        package: &str,
        name: &str,
        reason: Option<&str>,
        obstacle: impl FnMut(&str) -> Result<Option<String>, String>,
    ) -> Result<Decision, String> {
        if !self.names.is_empty() && !self.names.iter().any(|part| name.contains(part)) {
            return Ok(Decision::Omit);
        }

        // Every need is looked up, whatever the tier, so that a standard run notices one that is misspelled.
        let Conditions { tier, needs } = reason.map(Conditions::parse).transpose()?.unwrap_or_default();
        let obstacles = needs.iter().map(String::as_str).map(obstacle).collect::<Result<Vec<_>, _>>()?;
        if tier == Tier::VerySlow && !MODELS.contains(&package) {
            return Err(format!(
                "no run would include this very slow test; add {package} to MODELS in {}",
                file!()
            ));
        }

        if tier == self.tier {
            return Ok(obstacles.into_iter().flatten().next().map_or(Decision::Run, Decision::Skip));
        }

        let reason = match (self.tier, tier) {
            (Tier::Standard, Tier::Slow) if !self.has_slow_step => {
                "slow (cargo xtask test --full --only slow)"
            }
            (Tier::Standard, Tier::VerySlow) => "very slow (cargo xtask test --extended)",
            (Tier::Standard, Tier::ByHand) => {
                "run only by hand (cargo test --profile bench NAME -- --ignored)"
            }
            _ => return Ok(Decision::Omit),
        };
        Ok(Decision::Skip(reason.to_owned()))
    }

    /// Runs the executables, starting with the last in `queue`.
    fn run_queue(&self, queue: Vec<(Executable, Vec<String>)>, workspace: &Workspace) -> Vec<Record> {
        // Most standard tests wait for a timer or a process, whereas slow tests mostly compute.
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let (workers, threads, timeout) = match self.tier {
            Tier::Standard => (EXECUTABLES, 2 * cores, TIMEOUT),
            _ => (1, cores.max(2), SLOW_TIMEOUT),
        };

        let queue = Mutex::new(queue);
        let next = || queue.lock().ok()?.pop();
        let work = || {
            let jobs = std::iter::from_fn(next);
            jobs.map(|(executable, tests)| run(&executable, &tests, threads, timeout, workspace))
                .collect::<Vec<_>>()
        };
        let mut records: Vec<Record> = thread::scope(|scope| {
            let workers: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
            let joined = workers.into_iter().map(thread::ScopedJoinHandle::join);
            joined
                .flat_map(|records| records.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .collect()
        });
        records.sort_by_key(|record| record.name.clone());
        records
    }
}

/// Runs `tests`, and prints the result. The output of the executable is printed only after a failure.
fn run(
    executable: &Executable,
    tests: &[String],
    threads: usize,
    timeout: Duration,
    workspace: &Workspace,
) -> Record {
    let name = format!("test {}", executable.name);
    let supervisor = match Supervisor::new(workspace, &name, Some(timeout)) {
        Ok(supervisor) => supervisor,
        Err(reason) => return Record::new(name, Outcome::failed(reason)),
    };
    println!("==> {name}: {} tests", tests.len());
    let (run, time) = timed(|| executable.run(tests, threads, &supervisor));

    let not_passed = run.not_passed(tests);
    let passed = run.tally().map_or(tests.len() - not_passed.len(), |tally| tally.passed);
    let tally = Tally { passed, failed: tests.len().saturating_sub(passed), skipped: 0 };
    let outcome = match &run.result {
        Ok(()) if tally.failed == 0 => Outcome::Passed(tally),
        result => {
            let names: String = not_passed.iter().map(|test| format!("not passed: {test}\n")).collect();
            print!("{}{names}", run.failures());
            let reason = result.clone().err().unwrap_or_else(|| "some tests have no result".to_owned());
            Outcome::Failed(Tally { failed: tally.failed.max(1), ..tally }, reason)
        }
    };

    let record = Record { name, outcome, time, cpu: supervisor.cpu_seconds() };
    println!("<== {record}");
    record
}

impl Skipped {
    fn record(self, reason: String) -> Record {
        let tests = if self.count == 1 { "1 test".to_owned() } else { format!("{} tests", self.count) };
        let executables = Vec::from_iter(self.executables);
        let place = match &executables[..] {
            [_, _, _, _, ..] => format!("{} executables", executables.len()),
            few => few.join(", "),
        };
        Record::new(format!("{tests} of {place}"), Outcome::Skipped { count: self.count, reason })
    }
}

/// Formats the suite as the closest command of cargo.
impl fmt::Display for Suite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cargo test {}", self.selection)?;
        if !self.names.is_empty() {
            write!(f, " -- {}", self.names.join(" "))?;
        }
        f.write_str(match self.tier {
            Tier::Standard => ", and the ignored tests whose needs this machine meets",
            Tier::Slow => ", only the slow tests",
            _ => ", only the very slow tests",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decide(tier: Tier, reason: Option<&str>) -> Result<Decision, String> {
        Suite::new("", tier).decide(MODELS[0], "a", reason, |need| match need {
            "present" => Ok(None),
            "missing" => Ok(Some("install it".to_owned())),
            _ => Err("unknown".to_owned()),
        })
    }

    #[test]
    fn test_runs_only_if_all_its_needs_are_met() {
        assert_eq!(decide(Tier::Standard, None), Ok(Decision::Run));
        assert_eq!(decide(Tier::Standard, Some("needs: present")), Ok(Decision::Run));

        let skip = Ok(Decision::Skip("install it".to_owned()));
        assert_eq!(decide(Tier::Standard, Some("needs: present, missing")), skip);
        assert_eq!(decide(Tier::Slow, Some("slow: long; needs: missing")), skip);
    }

    #[test]
    fn each_test_runs_in_one_tier_and_a_standard_run_names_the_others() {
        for (tier, reason) in [(Tier::Slow, "slow: long"), (Tier::VerySlow, "very slow: long")] {
            assert_eq!(decide(tier, Some(reason)), Ok(Decision::Run));
            assert_eq!(decide(tier, None), Ok(Decision::Omit));
            assert!(matches!(decide(Tier::Standard, Some(reason)), Ok(Decision::Skip(_))));
        }
        assert_eq!(decide(Tier::Standard, Some("subprocess: a peer")), Ok(Decision::Omit));
    }

    #[test]
    fn full_run_does_not_count_its_slow_tests_as_skipped() {
        let suite = Suite { has_slow_step: true, ..Suite::new("", Tier::Standard) };
        assert_eq!(suite.decide("p", "a", Some("slow: long"), |_| Ok(None)), Ok(Decision::Omit));
    }

    #[test]
    fn very_slow_test_that_no_run_builds_is_refused() {
        assert!(
            Suite::new("", Tier::Standard).decide("p", "a", Some("very slow: long"), |_| Ok(None)).is_err()
        );
    }

    #[test]
    fn misspelled_need_fails_a_standard_run() {
        assert!(decide(Tier::Standard, Some("needs: missing, typo")).is_err());
        assert!(decide(Tier::Standard, Some("slow: long; needs: typo")).is_err());
    }
}
