//! Defines the steps, their lanes and their order.

use std::path::Path;
use std::process::{Command as Process, Stdio};

use super::features::{FeatureSet, brings_compiler, distinct_sets};
use super::ignored::Tier;
use super::step::Lane::{self, Background, First, Foreground, Side};
use super::step::{Action, Command, Step};
use super::suite::{MODELS, Suite};
use crate::Workspace;
use crate::cargo::{self, cargo, cargo_program};
use crate::compat::RELEASED;
use crate::interpreters::Version;
use crate::python;
use crate::workspace::Package;

/// The optional tools that are installed on this machine.
#[derive(Debug, Clone)]
pub(super) struct Tools {
    semver_checks: bool,
    /// The reason why `cargo xtask nemesis` cannot run on this machine, if there is one.
    nemesis_skip_reason: Option<&'static str>,
    /// The same for `cargo xtask lab`.
    lab_skip_reason: Option<&'static str>,
    /// The same for `cargo xtask check-macos`. This probe can use the network, so only a full run calls it.
    macos_skip_reason: fn(&Workspace) -> Option<String>,
    /// The version on which `cargo xtask python` runs, if it can.
    python: Option<Version>,
    has_oldest_python: bool,
}

impl Tools {
    /// Probes for each tool.
    pub(super) fn find(workspace: &Workspace) -> Self {
        Self {
            semver_checks: succeeds(cargo(&workspace.root).args(["semver-checks", "--version"])),
            nemesis_skip_reason: crate::nemesis::missing_prerequisite(),
            lab_skip_reason: crate::lab::missing_prerequisite(),
            macos_skip_reason: |workspace| crate::cross::missing_prerequisite(workspace, crate::cross::MACOS),
            python: python::Suite::Complete.version(workspace),
            has_oldest_python: python::Suite::Oldest.version(workspace).is_some(),
        }
    }
}

fn succeeds(command: &mut Process) -> bool {
    let quiet = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    quiet.status().is_ok_and(|status| status.success())
}

/// The clippy arguments for all code, including tests. The function `alone` checks other feature sets crate by crate.
const CLIPPY: &str = "clippy --workspace --all-targets --all-features -- -D warnings";

/// The packages and features of a standard run. They are those of plain `cargo test --workspace`, so the two share a build.
const STANDARD: &str = "--workspace";

/// The packages and features of a full run, which adds Wasmtime.
const ALL_FEATURES: &str = "--workspace --all-features";

/// Returns the steps that check the sources without compiling them.
pub(super) fn style() -> [Step; 2] {
    [step(First, "fmt", run("fmt --all --check")), step(First, "tidy", run("xtask tidy"))]
}

/// Returns the steps of `cargo xtask test`.
pub(super) fn standard(workspace: &Workspace, tools: &Tools) -> Vec<Step> {
    let mut steps = tests(workspace, tools, STANDARD);
    steps.push(without_wasm());
    steps
}

/// Returns the step that names the tests which the standard features leave out.
pub(super) fn without_wasm() -> Step {
    let reason = "they build a compiler (cargo xtask test --full --only test)";
    step(First, "test of WebAssembly modules", Action::Skip(reason.to_owned()))
}

/// Returns the steps that build `selection`, and run the standard tests with that build.
fn tests(workspace: &Workspace, tools: &Tools, selection: &str) -> Vec<Step> {
    let doctests = Command::cargo(&format!("test {selection} --doc --no-fail-fast --quiet"));
    let suite = Suite::new(&format!("{selection} --tests"), Tier::Standard);
    let suite = Suite { has_slow_step: selection == ALL_FEATURES, ..suite };

    let mut steps = vec![
        step(First, "build", run(&format!("test --no-run {selection} --tests"))),
        step(Foreground, "test", Action::Suite(suite)),
        // This seed kills a worker before it separates control nodes, so the jobs that die there must not repeat.
        step(Side, "nemesis", nemesis(workspace, tools, "--seed 8 --seconds 20")),
        step(Side, "nemesis batch", nemesis(workspace, tools, "--workload batch --items 200")),
        step(Side, "lab", with_program(workspace, tools.lab_skip_reason, "lab check")),
        step(Side, "machines", machines(workspace, "--ci")),
        step(Background, "doctest", Action::Tests(doctests)),
    ];
    steps.extend(python_steps(tools));
    steps
}

/// Returns the steps of `cargo xtask lint`.
pub(super) fn lints(tools: &Tools) -> Vec<Step> {
    let mut steps = Vec::from(style());
    steps.extend([
        step(Foreground, "python lints", python_lints(tools)),
        step(Background, "clippy", run(CLIPPY)),
        step(Background, "doc", Action::Run(documentation())),
        step(Background, "api", Action::Api),
    ]);
    steps
}

/// Returns the steps of a full run. These are the standard tests with all features, the lints, and the checks that are too
/// slow for every change: ten minutes of faults on real processes, slow tests, simulations, mutants, fuzzing and
/// compatibility with the latest release.
pub(super) fn full(workspace: &Workspace, tools: &Tools) -> Vec<Step> {
    let mut steps = tests(workspace, tools, ALL_FEATURES);
    steps.extend(lints(tools));

    let slow = Suite::new(&format!("{ALL_FEATURES} --tests"), Tier::Slow);
    let registers = nemesis(workspace, tools, "--seed 2 --seconds 120 --workload registers");
    steps.extend([
        step(Foreground, "slow", Action::Suite(slow)),
        step(Foreground, "nemesis long", nemesis(workspace, tools, "--seed 1 --seconds 600")),
        step(Foreground, "nemesis registers", registers),
        step(Foreground, "nemesis batch long", nemesis(workspace, tools, "--workload batch")),
    ]);
    for name in ["lab queue", "lab in-place", "lab call-files"] {
        steps.push(step(Foreground, name, with_program(workspace, tools.lab_skip_reason, name)));
    }

    let [.., latest] = RELEASED;
    let macos = (tools.macos_skip_reason)(workspace).map_or(run("xtask check-macos"), Action::Skip);
    steps.extend([
        step(Foreground, "machines all", machines(workspace, "")),
        step(Foreground, &format!("compat {latest}"), run(&format!("xtask compat {latest} --without-tests"))),
        step(Foreground, "inputs", Action::Run(fuzz_briefly())),
        step(Background, "sim", run("xtask sim --seeds 200 --minutes 5")),
        step(Background, "mutants", run("xtask sim --mutants")),
        step(Background, "semver", semver(tools)),
        step(Background, "package", run("xtask package")),
        step(Background, "macos", macos),
        // Users build these two with their default features, and without the rest of the workspace.
        step(Background, "default phalanx", run("clippy --package phalanx -- -D warnings")),
        step(Background, "default phalanx-cli", run("clippy --package phalanx-cli -- -D warnings")),
    ]);
    steps.extend(alone(workspace));
    steps
}

/// Returns the steps of an extended run: compatibility with every release, and the long models.
pub(super) fn extended() -> Vec<Step> {
    let models = Suite::new(&format!("--release {} --tests", cargo::select(&MODELS)), Tier::VerySlow);
    let mut steps = Vec::from(RELEASED.map(compat));
    steps.push(step(Foreground, "models", Action::Suite(models)));
    steps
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

/// Returns the action that runs ruff and mypy.
fn python_lints(tools: &Tools) -> Action {
    if tools.python.is_some() { run("xtask python --lint") } else { without_python() }
}

fn without_python() -> Action {
    Action::Skip("Python with venv is missing (cargo xtask install-tools), or pip has failed".to_owned())
}

fn python_tests(arguments: &str) -> Action {
    Action::Tests(Command::cargo(&format!("xtask python {arguments}")))
}

/// Returns a step for each version of Python that is tested or should have been, so that the summary names it.
fn python_steps(tools: &Tools) -> Vec<Step> {
    let mut steps = Vec::new();

    if tools.python != Some(Version::NEWEST) {
        steps.push(step(Side, &format!("python {}", Version::NEWEST), without_python()));
    }
    if let Some(version) = tools.python {
        steps.push(step(Side, &format!("python {version}"), python_tests("--no-build")));
    }
    if tools.python != Some(Version::OLDEST) {
        let action =
            if tools.has_oldest_python { python_tests("--no-build --oldest") } else { without_python() };
        steps.push(step(Side, &format!("python {}", Version::OLDEST), action));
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::tests::{package, workspace};

    const ALL: Tools = Tools {
        semver_checks: true,
        lab_skip_reason: None,
        macos_skip_reason: |_| None,
        nemesis_skip_reason: None,
        python: Some(Version::NEWEST),
        has_oldest_python: true,
    };
    const NONE: Tools = Tools {
        semver_checks: false,
        lab_skip_reason: Some("no tap"),
        macos_skip_reason: |_| None,
        nemesis_skip_reason: Some("no iptables"),
        python: None,
        has_oldest_python: false,
    };

    fn listed(tools: &Tools) -> Vec<String> {
        let steps = [standard(&workspace(Vec::new()), tools), lints(tools)].concat();
        steps.iter().map(Step::to_string).collect()
    }

    #[test]
    fn standard_tests_share_the_build_of_plain_cargo_test() {
        let steps = standard(&workspace(Vec::new()), &ALL);
        assert_eq!(steps[0].to_string(), "build: cargo test --no-run --workspace --tests");
        assert!(steps.iter().all(|step| !step.to_string().contains("--all-features")));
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
    fn every_release_is_checked_by_an_extended_run() {
        assert!(RELEASED.into_iter().all(|revision| extended().contains(&compat(revision))));
    }

    #[test]
    fn full_run_includes_the_standard_steps_and_the_lints() {
        let workspace = workspace(vec![package("phalanx-base", &[])]);
        let full = full(&workspace, &ALL);
        let names: Vec<&str> = full.iter().map(Step::first_word).collect();

        for step in [standard(&workspace, &ALL), lints(&ALL)].concat() {
            assert!(names.contains(&step.first_word()), "{step}");
        }
        let added = "slow compat inputs sim mutants semver package macos default alone";
        assert!(added.split(' ').all(|name| names.contains(&name)), "{names:?}");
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
        let skipped =
            |tools| listed(tools).into_iter().filter(|line| line.contains("SKIP")).collect::<Vec<_>>();

        assert_eq!(skipped(&NONE).len(), 7);
        assert_eq!(skipped(&NONE)[1..3], ["nemesis batch: SKIP, no iptables", "lab: SKIP, no tap"]);
        assert!(matches!(&skipped(&ALL)[..], [only] if only.contains("WebAssembly")));
    }
}
