//! `cargo xtask test` and `cargo xtask lint`, which together run all checks that a change must pass.
//!
//! `plan` defines the steps as data, so they can be listed without running them. `suite` runs the Rust tests, and
//! `process` the other commands. The last line of output gives the numbers of passed, failed and skipped
//! checks. Each test is one check, and so is each step that runs no tests.

mod changed;
mod deny;
pub(crate) mod executable;
mod features;
pub(crate) mod ignored;
pub(crate) mod install;
mod needs;
mod plan;
mod process;
mod quick;
mod step;
mod suite;
mod summary;
pub(crate) mod supervisor;
mod tally;

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::{Workspace, python};
use changed::Change;
use step::{Action, Lane, Step};
use summary::{Outcome, Record, summary, timed};
use supervisor::Supervisor;
use tally::Tally;

/// The set of checks to run.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// The tests and lints of the changed packages.
    Quick,
    /// The tests that every change must pass.
    #[default]
    Standard,
    /// The format, the conventions, the lints, the documentation and the public API.
    Lint,
    /// The standard tests and the lints, plus the checks that are too slow for every change.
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

impl Options {
    /// Returns whether the run can include a step with one of these names.
    fn includes(&self, steps: &[&str]) -> bool {
        self.only.is_empty() || self.only.iter().any(|only| steps.contains(&only.as_str()))
    }
}

/// Runs `cargo xtask test`.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    check(&parse(arguments)?)
}

/// Runs `cargo xtask lint`.
pub(crate) fn lint(arguments: &[String]) -> Result<ExitCode, String> {
    let options = parse(arguments)?;
    if options.scope != Scope::Standard {
        return Err("lint takes only --list, --keep-going and --only; see `cargo xtask help`".to_owned());
    }
    check(&Options { scope: Scope::Lint, ..options })
}

/// Lists the steps, or runs them and prints a summary.
fn check(options: &Options) -> Result<ExitCode, String> {
    let workspace = Workspace::load()?;
    if !options.list {
        prepare_python(&workspace, options);
    }

    let tools = plan::Tools::find(&workspace);
    let steps = match options.scope {
        Scope::Quick => quick::steps(&changes(&workspace, options)?, &options.filter),
        Scope::Standard => plan::standard(&workspace, &tools),
        Scope::Lint => plan::lints(&tools),
        Scope::Full => {
            let runs_deny = !options.list && options.includes(&["deny"]);
            let has_advisories = !runs_deny || deny::prepare(&workspace);
            [plan::full(&workspace, &tools), deny::steps(&workspace, has_advisories).into()].concat()
        }
        Scope::Extended => plan::extended(),
    };
    let steps = chosen(steps, &options.only)?;
    if options.list {
        steps.iter().for_each(|step| println!("{step}"));
        return Ok(ExitCode::SUCCESS);
    }

    let (records, time) = timed(|| run_all(&steps, options.keep_going, |step| run_one(step, &workspace)));
    let failed = records.iter().any(Record::has_failed);

    // A full disk fails many steps at once, and the summary's exit codes do not reveal it.
    if failed && let Some(megabytes) = needs::machine::free_megabytes(&workspace.target) {
        println!("{megabytes} MB are free in {}\n", workspace.target.display());
    }
    print!("{}", summary(&records, time));
    Ok(if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Creates the virtual environments that the run needs, in the target directory. A failure only skips their tests.
fn prepare_python(workspace: &Workspace, options: &Options) {
    let runs_tests = matches!(options.scope, Scope::Standard | Scope::Full);
    if runs_tests && options.includes(&["test", "slow"]) {
        needs::python::install(&workspace.target, options.scope == Scope::Full);
    }
    if (runs_tests || options.scope == Scope::Lint) && options.includes(&["python"]) {
        python::Suite::Complete.prepare(workspace);
    }
    if runs_tests && options.includes(&["python"]) {
        python::Suite::Oldest.prepare(workspace);
    }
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

    // Without `build`, these steps would test the executable of an earlier run.
    let needs_build =
        only.iter().any(|name| ["test", "nemesis", "lab", "machines", "python"].contains(&name.as_str()));
    let is_chosen = |word: &str| only.iter().any(|name| name == word) || needs_build && word == "build";
    steps.retain(|step| only.is_empty() || is_chosen(step.first_word()));
    Ok(steps)
}

/// Runs the steps, each in its lane. After a failure, further steps start only if `keep_going` is set.
fn run_all(steps: &[Step], keep_going: bool, run: impl Fn(&Step) -> Vec<Record> + Sync) -> Vec<Record> {
    let stopped = AtomicBool::new(false);
    let run_step = |step: &Step| {
        if stopped.load(Ordering::Relaxed) {
            return vec![Record::new(step.name.clone(), Outcome::NotRun)];
        }
        let records = run(step);
        stopped.fetch_or(!keep_going && records.iter().any(Record::has_failed), Ordering::Relaxed);
        records
    };
    let run_lane =
        |lane| steps.iter().filter(|step| step.lane == lane).flat_map(run_step).collect::<Vec<_>>();

    let mut records = run_lane(Lane::First);
    thread::scope(|scope| {
        let lanes = [Lane::Foreground, Lane::Side, Lane::Background];
        for lane in lanes.map(|lane| scope.spawn(move || run_lane(lane))) {
            records.extend(lane.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        }
    });
    records
}

fn run_one(step: &Step, workspace: &Workspace) -> Vec<Record> {
    println!("==> {step}");
    let failed = |reason| vec![Record::new(step.name.clone(), Outcome::failed(reason))];
    // The other commands either compile, which takes any time, or limit each of their own waits.
    let timeout = matches!(step.action, Action::Tests(_)).then_some(suite::TIMEOUT);
    let supervisor = match Supervisor::new(workspace, &step.name, timeout) {
        Ok(supervisor) => supervisor,
        Err(reason) => return failed(reason),
    };
    let execute = |command| process::run(command, step.lane, &supervisor, workspace);

    let (outcome, time) = match &step.action {
        Action::Suite(suite) => return suite.run(workspace).unwrap_or_else(failed),
        Action::Skip(reason) => timed(|| Outcome::Skipped { count: 1, reason: reason.clone() }),
        Action::Api => timed(|| Outcome::of(crate::api::check(workspace))),
        Action::Run(command) => timed(|| Outcome::of(execute(command).0)),
        Action::Tests(command) => timed(|| process::evaluate(execute(command))),
        Action::Script(command) => timed(|| match execute(command) {
            (Ok(()), Tally { passed: 0, skipped: count, .. }) => {
                let reason = "needs real servers (run as root, after cargo xtask install-tools)".to_owned();
                Outcome::Skipped { count, reason }
            }
            ran => process::evaluate(ran),
        }),
    };

    let record = Record { name: step.name.clone(), outcome, time, cpu: supervisor.cpu_seconds() };
    println!("<== {record}\n");
    vec![record]
}

#[cfg(test)]
mod tests;
