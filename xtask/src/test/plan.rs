//! Defines the steps, their lanes and their order.

use std::path::Path;
use std::process::{Command as Process, Stdio};

use super::cpu::CpuLog;
use super::features::{FeatureSet, brings_compiler, distinct_sets};
use super::nextest;
use super::skipped::{self, SkippedTests};
use super::step::Lane::{self, Background, First, Foreground};
use super::step::{Action, Command, Step};
use crate::Workspace;
use crate::cargo::{self, cargo, cargo_program};
use crate::interpreters::Version;
use crate::python::Suite;
use crate::workspace::Package;

/// The optional tools that are installed on this machine.
#[derive(Debug, Clone)]
pub(super) struct Tools {
    nextest: bool,
    deny: bool,
    semver_checks: bool,
    /// The reason why `cargo xtask nemesis` cannot run on this machine, if there is one.
    nemesis_skip_reason: Option<&'static str>,
    /// The same for `cargo xtask lab`.
    lab_skip_reason: Option<&'static str>,
    /// The same for `cargo xtask check-macos`.
    macos_skip_reason: Option<String>,
    /// The version on which `cargo xtask python` runs, if it can.
    python: Option<Version>,
    has_oldest_python: bool,
    /// The tests that cannot run on this machine.
    skipped: Vec<SkippedTests>,
}

impl Tools {
    /// Probes for each tool, and for the tests that must be skipped.
    pub(super) fn find(workspace: &Workspace, is_full: bool) -> Self {
        let Workspace { root, target, .. } = workspace;
        Self {
            nextest: succeeds(cargo(root).args(["nextest", "--version"])),
            deny: succeeds(cargo(root).args(["deny", "--version"])),
            semver_checks: succeeds(cargo(root).args(["semver-checks", "--version"])),
            nemesis_skip_reason: crate::nemesis::missing_prerequisite(),
            lab_skip_reason: crate::lab::missing_prerequisite(),
            macos_skip_reason: crate::cross::missing_prerequisite(crate::cross::MACOS),
            python: Suite::Complete.version(workspace),
            has_oldest_python: Suite::Oldest.version(workspace).is_some(),
            skipped: skipped::find(target, is_full),
        }
    }
}

fn succeeds(command: &mut Process) -> bool {
    let quiet = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    quiet.status().is_ok_and(|status| status.success())
}

/// The clippy arguments for all code, including tests. All features are enabled, as in the test build, so
/// that the two builds share procedural macros and other host artifacts. The function `alone` checks other
/// feature sets crate by crate.
const CLIPPY: &str = "clippy --workspace --all-targets --all-features -- -D warnings";

/// The arguments that select all tests and the programs they start. `clippy` checks the other targets.
const ALL_TESTS: &str = "--workspace --all-features --tests";

/// Returns the steps that check the sources without compiling them.
pub(super) fn style() -> [Step; 2] {
    [step(First, "fmt", run("fmt --all --check")), step(First, "tidy", run("xtask tidy"))]
}

/// Returns the steps of a standard test run, such as the format check, the lints and the tests.
pub(super) fn steps(workspace: &Workspace, tools: &Tools) -> Vec<Step> {
    let mut steps = Vec::from(style());
    steps.extend([
        step(First, "deny", deny(tools)),
        step(First, "build", run(&format!("test --no-run {ALL_TESTS}"))),
        step(Foreground, "test", Action::Tests(tests(workspace, tools, ALL_TESTS, EXPENSIVE))),
    ]);
    steps.extend(skipped(tools, Foreground));
    let doctests = Command::cargo("test --workspace --all-features --doc --no-fail-fast");
    steps.extend([
        // This seed kills a worker before it separates control nodes, so the jobs that die there must not repeat.
        step(Foreground, "nemesis", nemesis(workspace, tools, "--seed 8 --seconds 20")),
        step(Foreground, "nemesis batch", nemesis(workspace, tools, "--workload batch --items 200")),
        step(Foreground, "lab", with_program(workspace, tools.lab_skip_reason, "lab check")),
        step(Foreground, "machines", machines(workspace, "--ci")),
    ]);
    steps.extend(python_steps(tools));
    steps.extend([
        // The doctests come first because they release cargo's lock at once, which `test` needs to start.
        step(Background, "doctest", Action::Tests(doctests)),
        step(Background, "clippy", run(CLIPPY)),
        step(Background, "doc", Action::Run(documentation())),
        step(Background, "api", Action::Api),
    ]);
    steps
}

/// Returns a step for each group of tests that cannot run here, so that the summary names it.
pub(super) fn skipped(tools: &Tools, lane: Lane) -> impl Iterator<Item = Step> {
    tools.skipped.iter().map(move |SkippedTests { tests, reason }| {
        step(lane, &format!("test of {tests}"), Action::Skip(reason.clone()))
    })
}

/// A nextest filter for the tests that only a full run includes, because they take the most CPU time.
pub(super) const EXPENSIVE: &str = "binary(=seeds) and not test(/^two_seeds/) or \
                         package(cluster-demo) and test(/::(cluster_survives|wasm_module|containers_exit)/) or \
                         test(/^forming::(nodes_that_start_together|partitions_of_every_shape)/)";

/// The git revisions of the releases that the current version must be compatible with.
const RELEASED: [&str; 4] = ["1a76be2", "a87fc83", "65f1317", "401c7de0"];

/// A nextest filter for the ignored tests that are run only by hand, optimized: measurements, the test
/// that takes screenshots, and those that would use a large part of a full run's CPU time.
const BY_HAND: &str = "test(/^(benchmarks|figures|browser::pictures|scale)::/) or test(/gigabyte|hundred_races|croniter|idle_schedules/) or \
                       test(=ownership_model::move_survives_a_control_node_crash)";

/// A nextest filter for the tests that run one at a time in network namespaces.
const NETWORK: &str = "test(/^namespaces::/)";

/// The packages whose ignored tests only compute, and are too slow without optimization.
const MODELS: [&str; 3] = ["phalanx-consensus", "phalanx-jobs", "phalanx-membership"];

/// Returns the steps of a full run. These are the standard steps, plus those too slow for every change:
/// ten minutes of faults on real processes, ignored tests, simulations, mutants, fuzzing and compatibility
/// with the latest release.
pub(super) fn full(workspace: &Workspace, tools: &Tools) -> Vec<Step> {
    let mut steps = steps(workspace, tools);
    steps.push(step(Foreground, "expensive", expensive(workspace, tools)));
    steps.push(step(Foreground, "nemesis long", nemesis(workspace, tools, "--seed 1 --seconds 600")));
    let registers = nemesis(workspace, tools, "--seed 2 --seconds 120 --workload registers");
    steps.push(step(Foreground, "nemesis registers", registers));
    steps.push(step(Foreground, "nemesis batch long", nemesis(workspace, tools, "--workload batch")));
    for name in ["lab queue", "lab in-place", "lab call-files"] {
        steps.push(step(Foreground, name, with_program(workspace, tools.lab_skip_reason, name)));
    }
    steps.push(step(Foreground, "machines all", machines(workspace, "")));
    let models = MODELS.map(|name| format!("package({name})")).join(" or ");
    let [.., latest] = RELEASED;
    steps.extend([
        step(Foreground, "ignored", ignored(workspace, tools, ALL_TESTS, &format!("{models} or {NETWORK}"))),
        step(Foreground, "ignored network", ignored(workspace, tools, ALL_TESTS, &format!("not {NETWORK}"))),
        compat(latest),
        step(Foreground, "inputs", Action::Run(fuzz_briefly())),
        step(Background, "sim", run("xtask sim --seeds 200 --minutes 5")),
        step(Background, "mutants", run("xtask sim --mutants")),
        step(Background, "semver", semver(tools)),
        step(Background, "package", run("xtask package")),
        step(
            Background,
            "macos",
            tools.macos_skip_reason.clone().map_or(run("xtask check-macos"), Action::Skip),
        ),
        // Users build these two with their default features, and without the rest of the workspace.
        step(Background, "default phalanx", run("clippy --package phalanx -- -D warnings")),
        step(Background, "default phalanx-cli", run("clippy --package phalanx-cli -- -D warnings")),
    ]);
    steps.extend(alone(workspace));
    steps
}

/// Returns the steps of an extended run: the long models, and compatibility with the older releases.
pub(super) fn extended(workspace: &Workspace, tools: &Tools) -> Vec<Step> {
    let models = MODELS.map(|name| {
        let selection = format!("--release {} --tests", cargo::select(&[name]));
        step(Foreground, &format!("models {name}"), ignored(workspace, tools, &selection, "none()"))
    });
    let [older @ .., _] = RELEASED;
    older.map(compat).into_iter().chain(models).collect()
}

fn compat(revision: &str) -> Step {
    step(Foreground, &format!("compat {revision}"), run(&format!("xtask compat {revision}")))
}

pub(super) fn step(lane: Lane, name: &str, action: Action) -> Step {
    Step { name: name.to_owned(), action, lane }
}

pub(super) fn run(arguments: &str) -> Action {
    Action::Run(Command::cargo(arguments))
}

/// Returns the command that runs the tests that `selection` builds, except those in the filter `except`.
///
/// Skipping tests requires nextest. Without it, a test whose server is missing fails with advice on what to
/// install.
pub(super) fn tests(workspace: &Workspace, tools: &Tools, selection: &str, except: &str) -> Command {
    match tools.nextest {
        true => nextest_run(workspace, tools, selection, except),
        false => Command::cargo(&format!("test {selection} --no-fail-fast")),
    }
}

/// Returns the action that runs the tests that the `test` step leaves out.
fn expensive(workspace: &Workspace, tools: &Tools) -> Action {
    if !tools.nextest {
        return Action::Skip("without cargo-nextest, the `test` step has run these tests".to_owned());
    }
    Action::Tests(nextest_run(workspace, tools, ALL_TESTS, &format!("not ({EXPENSIVE})")))
}

/// Returns the action that runs the ignored tests that `selection` builds, except those in the filter `except`.
fn ignored(workspace: &Workspace, tools: &Tools, selection: &str, except: &str) -> Action {
    if !tools.nextest {
        return Action::Skip("cargo-nextest is not installed".to_owned());
    }
    let arguments = format!("{selection} --profile ignored --run-ignored ignored-only");
    Action::Tests(nextest_run(workspace, tools, &arguments, &format!("{except} or {BY_HAND}")))
}

/// Returns a nextest command that leaves out the tests in the filter `except`, and those that cannot run here.
fn nextest_run(workspace: &Workspace, tools: &Tools, arguments: &str, except: &str) -> Command {
    let skipped: String =
        tools.skipped.iter().map(|skipped| format!(" or {}", skipped.tests.filter())).collect();
    let mut command = Command::cargo(&format!("nextest run {arguments} --no-fail-fast"));
    command.arguments.extend([
        format!("--tool-config-file={}", nextest::tool_configuration(&workspace.root)),
        format!("--config=target.'cfg(unix)'.runner={:?}", CpuLog::of_tests(workspace).wrapper()),
        format!("--test-threads={}", nextest::threads()),
        format!("--filterset=not ({except}{skipped})"),
    ]);
    command
}

fn nemesis(workspace: &Workspace, tools: &Tools, arguments: &str) -> Action {
    with_program(workspace, tools.nemesis_skip_reason, &format!("nemesis {arguments}"))
}

/// Returns the action that runs a task with the executable of the `build` step. If the task built the executable
/// itself, it would wait for the other lane to release cargo's lock.
fn with_program(workspace: &Workspace, skip_reason: Option<&str>, task: &str) -> Action {
    if let Some(reason) = skip_reason {
        return Action::Skip(reason.to_owned());
    }
    let mut command = Command::cargo(&format!("xtask {task} --program"));
    command.arguments.push(workspace.target.join("debug/phalanx").to_string_lossy().into_owned());
    Action::Run(command)
}

/// Returns the action that tests the executable of the `build` step with real servers, such as Slurm.
fn machines(workspace: &Workspace, selection: &str) -> Action {
    let arguments = ["sh", "tests/machines/run.sh"].into_iter().chain(selection.split_whitespace());
    let path = |name| workspace.target.join(name).display().to_string();
    Action::Script(Command {
        arguments: arguments.map(str::to_owned).collect(),
        env: vec![("PROGRAM", path("debug/phalanx")), ("TOOLS", path("machines"))],
    })
}

/// Returns the action that checks the Python package.
pub(super) fn python(tools: &Tools, arguments: &str) -> Action {
    match tools.python {
        Some(_) => python_tests(arguments),
        None => Action::Skip(format!(
            "ruff, mypy and pytest are not installed (they need Python {} to {} with venv and pip)",
            Version::OLDEST,
            Version::NEWEST
        )),
    }
}

fn python_tests(arguments: &str) -> Action {
    Action::Tests(Command::cargo(&format!("xtask python {arguments}")))
}

/// Returns a step for each version of Python that is tested or should have been, so that the summary names it.
fn python_steps(tools: &Tools) -> Vec<Step> {
    let skip = Action::Skip("not available from PATH, pyenv or micromamba, or pip has failed".to_owned());
    let mut steps = Vec::new();

    if tools.python != Some(Version::NEWEST) {
        steps.push(step(Foreground, &format!("python {}", Version::NEWEST), skip.clone()));
    }
    if let Some(version) = tools.python {
        steps.push(step(Foreground, &format!("python {version}"), python_tests("--no-build")));
    }
    if tools.python != Some(Version::OLDEST) {
        let action = if tools.has_oldest_python { python_tests("--no-build --oldest") } else { skip };
        steps.push(step(Foreground, &format!("python {}", Version::OLDEST), action));
    }
    steps
}

/// Returns the steps that check each library on its own, with each distinct feature set, so that none relies on
/// features that another crate enables. They use clippy instead of `cargo check`, which reuses earlier results
/// and reports code that a feature set leaves unused.
fn alone(workspace: &Workspace) -> Vec<Step> {
    let mut steps = Vec::new();
    for package in workspace.libraries() {
        steps.extend(distinct_sets(package).into_iter().map(|features| alone_with(package, features)));
        if brings_compiler(package) {
            steps.push(alone_with(package, FeatureSet::All));
        }
    }
    steps
}

fn alone_with(package: &Package, features: FeatureSet) -> Step {
    let features = features.argument(package);
    let arguments = format!("clippy --package {} {features} -- -D warnings", package.name);
    let name = format!("alone {} {features}", package.name);
    step(Background, name.trim_end(), run(&arguments))
}

/// Returns the command that runs each fuzz target briefly. Optimizing them would take longer than running them.
fn fuzz_briefly() -> Command {
    let mut command = Command::cargo("xtask fuzz --seconds 2");
    command.env.push(("CARGO_PROFILE_FUZZ_OPT_LEVEL", "0".to_owned()));
    command
}

/// Returns the command that builds the documentation.
fn documentation() -> Command {
    let mut command = Command::cargo(crate::api::DOC);
    command.env.push(("RUSTDOCFLAGS", "-D warnings".to_owned()));
    // With the variables that `cargo clippy` sets, cargo reuses the libraries that the `clippy` step has checked.
    let driver = Path::new(&cargo_program()).with_file_name("clippy-driver");
    if driver.exists() {
        command.env.push(("RUSTC_WORKSPACE_WRAPPER", driver.display().to_string()));
        command.env.push(("CLIPPY_ARGS", "-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__".to_owned()));
    }
    command
}

/// Returns the action that compares every published crate with the latest release. It finds more kinds of
/// breaking changes than the `api` step, but compiles both versions.
fn semver(tools: &Tools) -> Action {
    let [.., latest] = RELEASED;
    if tools.semver_checks {
        run(&format!("xtask semver {latest}"))
    } else {
        Action::Skip(
            "cargo-semver-checks is not installed (cargo install --locked cargo-semver-checks)".to_owned(),
        )
    }
}

fn deny(tools: &Tools) -> Action {
    if tools.deny {
        run("deny check licenses bans sources")
    } else {
        Action::Skip("cargo-deny is not installed (cargo install --locked cargo-deny)".to_owned())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::workspace::tests::{package, workspace};

    pub(crate) const ALL: Tools = Tools {
        nextest: true,
        deny: true,
        semver_checks: true,
        lab_skip_reason: None,
        macos_skip_reason: None,
        nemesis_skip_reason: None,
        python: Some(Version::NEWEST),
        has_oldest_python: true,
        skipped: Vec::new(),
    };
    pub(crate) const NONE: Tools = Tools {
        nextest: false,
        deny: false,
        semver_checks: false,
        lab_skip_reason: Some("no tap"),
        macos_skip_reason: None,
        nemesis_skip_reason: Some("no iptables"),
        python: None,
        has_oldest_python: false,
        skipped: Vec::new(),
    };

    fn listed(tools: &Tools) -> Vec<String> {
        let mut jobs = package("phalanx-jobs", &["phalanx-base"]);
        jobs.features.insert("default".to_owned(), vec!["tokio".to_owned()]);
        jobs.features.insert("tokio".to_owned(), vec!["dep:tokio".to_owned()]);
        let workspace = workspace(vec![jobs, package("phalanx-base", &[])]);
        steps(&workspace, tools).iter().map(Step::to_string).collect()
    }

    #[test]
    fn cheap_steps_come_first() {
        let names: Vec<String> =
            listed(&ALL).iter().map(|line| line[..line.find(':').unwrap_or(0)].to_owned()).collect();
        let expected = "fmt,tidy,deny,build,test,nemesis,nemesis batch,lab,machines,python 3.15,python 3.10,\
             doctest,clippy,doc,api";
        assert_eq!(names.join(","), expected);
    }

    #[test]
    fn warnings_are_errors() {
        let steps = listed(&ALL);
        assert!(steps.contains(&format!("clippy: cargo {CLIPPY}")));
        assert!(steps.iter().any(|step| step.starts_with("doc: RUSTDOCFLAGS=\"-D warnings\"")));
    }

    #[test]
    fn nemesis_uses_the_executable_of_the_build_step() {
        let line = "nemesis: cargo xtask nemesis --seed 8 --seconds 20 --program /w/target/debug/phalanx";
        assert!(listed(&ALL).contains(&line.to_owned()));
    }

    #[test]
    fn tests_run_without_nextest() {
        let line = "test: cargo test --workspace --all-features --tests --no-fail-fast".to_owned();
        assert!(listed(&NONE).contains(&line));
        assert!(!listed(&ALL).contains(&line));
    }

    #[test]
    fn tests_without_their_server_are_skipped_by_name() {
        let etcd = skipped::Tests::Module("etcd");
        let skipped = vec![SkippedTests { tests: etcd, reason: "etcd is missing".to_owned() }];
        let lines = listed(&Tools { skipped, ..ALL });
        assert!(lines.contains(&"test of etcd: SKIP, etcd is missing".to_owned()), "{lines:?}");
        assert!(
            lines.iter().any(|line| line
                .contains(&format!("--filterset=not ({EXPENSIVE} or kind(test) and test(/^etcd::/))"))),
            "{lines:?}"
        );
    }

    #[test]
    fn every_release_is_checked_by_a_full_or_an_extended_run() {
        let workspace = workspace(Vec::new());
        let steps = [full(&workspace, &ALL), extended(&workspace, &ALL)].concat();
        assert!(RELEASED.into_iter().all(|revision| steps.contains(&compat(revision))));
    }

    #[test]
    fn full_run_includes_the_standard_steps() {
        let workspace = workspace(vec![package("phalanx-base", &[])]);
        let (standard, full) = (steps(&workspace, &ALL), full(&workspace, &ALL));
        assert_eq!(full[..standard.len()], standard);
        let names: Vec<&str> = full[standard.len()..].iter().map(Step::first_word).collect();
        assert_eq!(
            names,
            [
                "expensive",
                "nemesis",
                "nemesis",
                "nemesis",
                "lab",
                "lab",
                "lab",
                "machines",
                "ignored",
                "ignored",
                "compat",
                "inputs",
                "sim",
                "mutants",
                "semver",
                "package",
                "macos",
                "default",
                "default",
                "alone"
            ]
        );
    }

    #[test]
    fn skipped_python_versions_are_named() {
        let versions = |tools| {
            let steps = python_steps(&tools).into_iter().map(|step| match step.action {
                Action::Skip(_) => format!("no {}", step.name),
                _ => step.name,
            });
            steps.collect::<Vec<_>>()
        };

        assert_eq!(versions(NONE), ["no python 3.15", "no python 3.10"]);
        assert_eq!(
            versions(Tools { python: Some(Version(12)), ..ALL }),
            ["no python 3.15", "python 3.12", "python 3.10"]
        );
        assert_eq!(
            versions(Tools { python: Some(Version::OLDEST), ..NONE }),
            ["no python 3.15", "python 3.10"]
        );
    }

    #[test]
    fn missing_tool_is_named() {
        let skipped: Vec<String> = listed(&NONE).into_iter().filter(|line| line.contains("SKIP")).collect();
        assert_eq!(skipped.len(), 6);
        assert!(skipped[0].contains("cargo-deny"), "{skipped:?}");
        assert_eq!(skipped[2..4], ["nemesis batch: SKIP, no iptables", "lab: SKIP, no tap"]);
        assert!(!listed(&ALL).iter().any(|line| line.contains("SKIP")));
    }
}
