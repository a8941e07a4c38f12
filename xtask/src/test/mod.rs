//! `cargo xtask test`: runs all checks that a change must pass. Continuous integration runs this task.
//!
//! `plan` defines the steps as data, so they can be listed without running them. `process` runs each step,
//! and `tally` counts its tests. The last line of output gives the numbers of passed, failed and skipped
//! checks. Each test is one check, and so is each step that runs no tests.

mod changed;
mod cpu;
mod features;
mod machine;
mod nextest;
mod plan;
mod process;
mod python;
mod quick;
mod servers;
mod skipped;
mod step;
mod tally;

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::Workspace;
use changed::Change;
use cpu::CpuLog;
use step::{Action, Lane, Step};
use tally::Tally;

/// The set of checks to run.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// The tests and lints of the changed packages.
    Quick,
    /// The checks that continuous integration runs.
    #[default]
    Standard,
    /// The standard checks, plus those that are too slow for every change.
    Full,
    /// The longest checks, which a release needs besides a full run.
    Extended,
}

/// The command-line options of `cargo xtask test`.
#[derive(Debug, Default, PartialEq, Eq)]
struct Options {
    scope: Scope,
    list: bool,
    keep_going: bool,
    /// The steps to run, by the first word of their names. Empty means all.
    only: Vec<String>,
    /// The packages of a quick run. Empty means the changed ones.
    packages: Vec<String>,
    filter: quick::Filter,
}

/// The result of a step.
#[derive(Debug)]
enum Outcome {
    Passed(Tally),
    Failed(Tally, String),
    Skipped(String),
    /// The step was not run, because an earlier one failed.
    NotRun,
}

/// A step with its outcome and duration.
#[derive(Debug)]
struct Finished<'a> {
    step: &'a Step,
    outcome: Outcome,
    time: Duration,
    /// The CPU seconds of the step's command, if it has run one.
    cpu: Option<f64>,
}

/// Runs the task: lists the steps, or runs them and prints a summary.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let options = parse(arguments)?;
    let workspace = Workspace::load()?;
    let runs_tests = options.only.is_empty()
        || options.only.iter().any(|only| ["test", "lab", "expensive", "ignored"].contains(&only.as_str()));
    if !options.list && runs_tests && options.scope != Scope::Quick {
        servers::install();
        python::install(&workspace.target, options.scope == Scope::Full);
    }
    let runs_python = options.only.is_empty() || options.only.iter().any(|only| only == "python");
    if !options.list && runs_python && options.scope != Scope::Quick {
        // A failure only skips the step.
        crate::python::Suite::Complete.prepare(&workspace);
        crate::python::Suite::Oldest.prepare(&workspace);
    }
    let tools = plan::Tools::find(&workspace, options.scope == Scope::Full);
    let steps = match options.scope {
        Scope::Quick => quick::steps(&workspace, &tools, &changes(&workspace, &options)?, &options.filter),
        Scope::Standard => plan::steps(&workspace, &tools),
        Scope::Full => plan::full(&workspace, &tools),
        Scope::Extended => plan::extended(&workspace, &tools),
    };
    let steps = chosen(steps, &options.only)?;
    if options.list {
        steps.iter().for_each(|step| println!("{step}"));
        return Ok(ExitCode::SUCCESS);
    }
    let cpu = |step: &Step| CpuLog::new(&workspace, &step.name.replace([' ', ':'], "-"));
    steps.iter().map(cpu).chain([CpuLog::of_tests(&workspace)]).try_for_each(|log| log.reset())?;
    let (mut finished, time) =
        timed(|| run_all(&steps, options.keep_going, |step| run_one(step, &cpu(step), &workspace)));
    finished.iter_mut().for_each(|finished| finished.cpu = cpu(finished.step).total());
    print!("{}", CpuLog::of_tests(&workspace).report());
    let failed = finished.iter().any(|step| matches!(step.outcome, Outcome::Failed(..)));
    // A full disk fails many steps at once, and the summary's exit codes do not reveal it.
    if failed && let Some(megabytes) = machine::free_megabytes(&workspace.target) {
        println!("{megabytes} MB are free in {}\n", workspace.target.display());
    }
    print!("{}", summary(&finished, time));
    Ok(if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn parse(arguments: &[String]) -> Result<Options, String> {
    let mut options = Options::default();
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        let mut value = |what| arguments.next().cloned().ok_or_else(|| format!("{argument} needs {what}"));
        match argument.as_str() {
            "--quick" => options.scope = Scope::Quick,
            "--full" => options.scope = Scope::Full,
            "--extended" => options.scope = Scope::Extended,
            "--list" => options.list = true,
            "--keep-going" => options.keep_going = true,
            "--only" => options.only.push(value("the name of a step; --list shows them")?),
            "--package" | "-p" => options.packages.push(value("the name of a package")?),
            "--lib" => options.filter.targets.push(argument.clone()),
            "--test" | "--bin" => {
                options.filter.targets.extend([argument.clone(), value("a target's name")?])
            }
            name if !name.starts_with('-') => options.filter.names.push(argument.clone()),
            unknown => {
                return Err(format!("unknown argument {unknown:?} for test; see `cargo xtask help`"));
            }
        }
    }
    let selects_tests = !options.packages.is_empty() || options.filter != quick::Filter::default();
    if selects_tests && options.scope != Scope::Quick {
        return Err("only a quick run selects packages, targets or tests by name; add --quick".to_owned());
    }
    Ok(options)
}

/// Returns the parts of the project that a quick run tests.
fn changes<'a>(workspace: &'a Workspace, options: &Options) -> Result<Vec<Change<'a>>, String> {
    if !options.packages.is_empty() {
        return options.packages.iter().map(|name| Change::named(workspace, name)).collect();
    }
    let mut changes = changed::find(workspace)?;
    changes.retain(|change| change.package().is_some() || options.filter == quick::Filter::default());
    if changes.is_empty() {
        return Err("no package has changed, so no test would run; name one with --package".to_owned());
    }
    Ok(changes)
}

fn chosen(mut steps: Vec<Step>, only: &[String]) -> Result<Vec<Step>, String> {
    let names: Vec<String> = steps.iter().map(|step| step.first_word().to_owned()).collect();
    if let Some(unknown) = only.iter().find(|name| !names.contains(name)) {
        return Err(format!("unknown step {unknown:?}; see --list"));
    }
    steps.retain(|step| only.is_empty() || only.iter().any(|name| name == step.first_word()));
    Ok(steps)
}

/// Runs `work`, and returns its result and duration.
#[expect(
    clippy::disallowed_methods,
    reason = "measures the real duration of a step, which no simulation replays"
)]
fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let start = Instant::now();
    (work(), start.elapsed())
}

/// Runs the steps, each in its lane. After a failure, further steps start only if `keep_going` is set.
fn run_all(steps: &[Step], keep_going: bool, run: impl Fn(&Step) -> Outcome + Sync) -> Vec<Finished<'_>> {
    let stopped = AtomicBool::new(false);
    let run_step = |step| {
        if stopped.load(Ordering::Relaxed) {
            return Finished { step, outcome: Outcome::NotRun, time: Duration::ZERO, cpu: None };
        }
        let (outcome, time) = timed(|| run(step));
        stopped.fetch_or(!keep_going && matches!(outcome, Outcome::Failed(..)), Ordering::Relaxed);
        let finished = Finished { step, outcome, time, cpu: None };
        println!("<== {}\n", finished.line());
        finished
    };
    let run_lane = |lane| steps.iter().filter(|step| step.lane == lane).map(run_step).collect::<Vec<_>>();
    let mut finished = run_lane(Lane::First);
    thread::scope(|scope| {
        let background = scope.spawn(|| run_lane(Lane::Background));
        finished.extend(run_lane(Lane::Foreground));
        finished.extend(background.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
    });
    finished
}

fn run_one(step: &Step, cpu: &CpuLog, workspace: &Workspace) -> Outcome {
    println!("==> {step}");
    let one = |result: Result<(), String>| result.map(|()| Tally::ONE_PASSED).map_err(Tally::one_failed);
    let result = match &step.action {
        Action::Skip(reason) => return Outcome::Skipped(reason.clone()),
        Action::Api => one(crate::api::check(workspace)),
        Action::Run(command) => one(process::run(command, step.lane, cpu, workspace).0),
        Action::Tests(command) => process::evaluate(process::run(command, step.lane, cpu, workspace)),
        Action::Script(command) => match process::run(command, step.lane, cpu, workspace) {
            (Ok(()), Tally { passed: 0, .. }) => {
                return Outcome::Skipped("needs root and real servers".to_owned());
            }
            ran => process::evaluate(ran),
        },
    };
    match result {
        Ok(tally) => Outcome::Passed(tally),
        Err((tally, reason)) => Outcome::Failed(tally, reason),
    }
}

impl Finished<'_> {
    fn tally(&self) -> Tally {
        match &self.outcome {
            Outcome::Passed(tally) | Outcome::Failed(tally, _) => *tally,
            Outcome::Skipped(_) | Outcome::NotRun => Tally { skipped: 1, ..Tally::default() },
        }
    }

    /// Returns the step's line in the summary.
    fn line(&self) -> String {
        let name = &self.step.name;
        let cpu = self.cpu.map_or(String::new(), |seconds| format!("{seconds:.1} s CPU"));
        let time = format!("{:>6.1} s {cpu:>13}", self.time.as_secs_f64());
        let count = match &self.step.action {
            Action::Tests(_) | Action::Script(_) => format!("  {}", self.tally()),
            _ => String::new(),
        };
        match &self.outcome {
            Outcome::Passed(_) => format!("passed   {time}  {name}{count}"),
            Outcome::Failed(_, reason) => format!("FAILED   {time}  {name}{count}: {reason}"),
            Outcome::Skipped(reason) => format!("{:33}{name}: {reason}", "SKIPPED"),
            Outcome::NotRun => format!("{:33}{name}", "not run"),
        }
    }
}

/// Returns the summary: one line per step, and the totals on the last line.
fn summary(finished: &[Finished<'_>], time: Duration) -> String {
    let lines: String = finished.iter().map(|step| step.line() + "\n").collect();
    let sum = finished.iter().map(Finished::tally).fold(Tally::default(), Tally::plus);
    let cpu = finished.iter().filter_map(|step| step.cpu).fold(0.0, |sum, seconds| sum + seconds);
    format!("Summary, after {:.1} s and {cpu:.1} s of CPU time\n{lines}{sum}\n", time.as_secs_f64())
}

#[cfg(test)]
mod tests;
