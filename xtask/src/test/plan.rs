//! Defines the steps, their lanes and their order. The checks that fail soonest come first.

use std::env;
use std::process::{Command as Process, Stdio};

use super::features::{FeatureSet, brings_compiler, distinct_sets};
use super::nextest;
use super::skipped::{self, SkippedTests};
use super::step::Lane::{self, Background, First, Foreground};
use super::step::{Action, Command, Step};
use crate::Workspace;
use crate::cargo::cargo;
use crate::workspace::Package;

/// The optional tools that are installed on this machine.
#[derive(Debug, Clone)]
pub(super) struct Tools {
    nextest: bool,
    deny: bool,
    semver_checks: bool,
    cxx: bool,
    /// The reason why `cargo xtask nemesis` cannot run on this machine, if there is one.
    nemesis_skip_reason: Option<&'static str>,
    /// The same for `cargo xtask python`.
    python_skip_reason: Option<&'static str>,
    /// The tests that cannot run on this machine.
    skipped: Vec<SkippedTests>,
}

impl Tools {
    /// Probes for each tool, and for the tests that must be skipped.
    pub(super) fn find(workspace: &Workspace, is_full: bool) -> Self {
        let Workspace { root, target, .. } = workspace;
        let cxx = env::var_os("CXX").unwrap_or_else(|| "c++".into());
        Self {
            nextest: succeeds(cargo(root).args(["nextest", "--version"])),
            deny: succeeds(cargo(root).args(["deny", "--version"])),
            semver_checks: succeeds(cargo(root).args(["semver-checks", "--version"])),
            cxx: succeeds(Process::new(cxx).arg("--version")),
            nemesis_skip_reason: crate::nemesis::missing_prerequisite(),
            python_skip_reason: crate::python::missing_prerequisite(workspace),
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

/// Returns the steps that every run begins with.
fn lints() -> Vec<Step> {
    vec![
        step(First, "fmt", run("fmt --all --check")),
        step(First, "tidy", Action::Tidy),
        step(First, "clippy", run(CLIPPY)),
    ]
}

/// Returns the steps of a standard test run, such as the format check, the lints and the tests.
pub(super) fn steps(workspace: &Workspace, tools: &Tools) -> Vec<Step> {
    let mut steps = lints();
    steps.push(step(First, "deny", deny(tools)));
    steps.push(step(Foreground, "test", Action::Tests(tests(workspace, tools))));
    for SkippedTests { tests, reason } in &tools.skipped {
        steps.push(step(Foreground, &format!("test of {tests}"), Action::Skip(reason.clone())));
    }
    let doctests = Command::cargo("test --workspace --all-features --doc --no-fail-fast");
    steps.extend([
        // This seed kills a worker before it separates control nodes, so the jobs that die there must not repeat.
        step(Foreground, "nemesis", nemesis(workspace, tools, "--seed 8 --seconds 20")),
        step(Foreground, "python", python(tools)),
        step(Background, "doc", Action::Run(documentation())),
        step(Background, "api", Action::Api),
        step(Background, "doctest", Action::Tests(doctests)),
        step(Background, "fuzz", fuzz(workspace, tools)),
    ]);
    steps
}

/// A nextest filter for the test binaries and suite modules that contain tests slower than five seconds.
const LONG: &str = "binary(/^(clients|data|processes|program|scenarios|seeds|stories)$/) or binary(=suite) and \
                    test(/^(convergence|detection|endurance|evidence|failures|faults|forming|healing|jobs|losses|one_seed|probed|regressions|stories)::/)";

/// Returns the steps of a quick run: formatting and lints for the whole workspace, and the tests of
/// `packages` except the long ones.
pub(super) fn quick(packages: &[String], tools: &Tools) -> Vec<Step> {
    let mut steps = lints();
    let chosen: Vec<String> = packages.iter().map(|name| format!("--package {name}")).collect();
    steps.push(step(
        Foreground,
        "test",
        match (packages.is_empty(), tools.nextest) {
            (true, _) => Action::Skip("no package has changed".to_owned()),
            (false, false) => Action::Skip(
                "cargo-nextest is not installed, and is needed to skip the long tests".to_owned(),
            ),
            (false, true) => {
                let mut command =
                    Command::cargo(&format!("nextest run {} --no-tests pass --filterset", chosen.join(" ")));
                command.arguments.push(format!("not ({LONG})"));
                Action::Run(command)
            }
        },
    ));
    steps
}

/// A nextest filter for the tests that only a full run includes, because they take the most CPU time.
const EXPENSIVE: &str = "binary(=seeds) or package(cluster-demo) and test(/^(wasm_module|containers_exit)/) or \
                         test(/^forming::(nodes_that_start_together|partitions_of_every_shape)/)";

/// The git revisions of the releases that the current version must be compatible with.
const RELEASED: [&str; 2] = ["1a76be2", "a87fc83"];

/// A nextest filter for the ignored tests that are run only by hand, optimized: measurements, the test
/// that takes screenshots, and those that would use a large part of a full run's CPU time.
const BY_HAND: &str = "test(/^(benchmarks|figures|pictures|scale)::/) or test(/gigabyte|hundred_races|croniter|idle_schedules/) or \
                       test(=move_survives_a_control_node_crash)";

/// The packages whose ignored tests only compute, and are too slow without optimization.
const MODELS: [&str; 3] = ["phalanx-consensus", "phalanx-jobs", "phalanx-membership"];

/// Returns the steps of a full run. These are the standard steps, plus those too slow for every change:
/// ten minutes of faults on real processes, ignored tests, simulations, mutants, fuzzing and compatibility
/// with each release.
pub(super) fn full(workspace: &Workspace, tools: &Tools) -> Vec<Step> {
    let mut steps = steps(workspace, tools);
    steps.push(step(Foreground, "expensive", expensive(workspace, tools)));
    steps.push(step(Foreground, "nemesis long", nemesis(workspace, tools, "--seed 1 --seconds 600")));
    let registers = nemesis(workspace, tools, "--seed 2 --seconds 120 --workload registers");
    steps.push(step(Foreground, "nemesis registers", registers));
    steps.push(step(Foreground, "nemesis batch", nemesis(workspace, tools, "--workload batch")));
    let others = MODELS.map(|name| format!("package({name})")).join(" or ");
    steps.push(step(Foreground, "ignored", ignored(workspace, tools, "--workspace --all-features", &others)));
    // `compat` replaces the executable that the steps before it run.
    for revision in RELEASED {
        steps.push(step(Foreground, &format!("compat {revision}"), run(&format!("xtask compat {revision}"))));
    }
    let models = format!("--release --package {}", MODELS.join(" --package "));
    steps.extend([
        step(Foreground, "inputs", Action::Run(fuzz_briefly())),
        step(Background, "sim", run("xtask sim --seeds 200 --minutes 5")),
        step(Background, "mutants", run("xtask sim --mutants")),
        // These tests are CPU-bound and have a timeout, so they must not run at low priority.
        step(Foreground, "ignored models", ignored(workspace, tools, &models, "none()")),
        step(Background, "semver", semver(tools)),
        // Users build these two with their default features, and without the rest of the workspace.
        step(Background, "default phalanx", run("clippy --package phalanx -- -D warnings")),
        step(Background, "default phalanx-cli", run("clippy --package phalanx-cli -- -D warnings")),
    ]);
    steps.extend(alone(workspace));
    steps
}

fn step(lane: Lane, name: &str, action: Action) -> Step {
    Step { name: name.to_owned(), action, lane }
}

fn run(arguments: &str) -> Action {
    Action::Run(Command::cargo(arguments))
}

/// Returns the command that runs the tests, with all features so that optional code is tested too. It builds
/// only the tests and the programs they start, since `clippy` has checked the other examples.
///
/// Skipping tests requires nextest. Without it, a test whose server is missing fails with advice on what to
/// install.
fn tests(workspace: &Workspace, tools: &Tools) -> Command {
    match tools.nextest {
        true => nextest_run(workspace, tools, "--workspace --all-features", EXPENSIVE),
        false => Command::cargo("test --workspace --all-targets --no-fail-fast"),
    }
}

/// Returns the action that runs the tests that the `test` step leaves out.
fn expensive(workspace: &Workspace, tools: &Tools) -> Action {
    if !tools.nextest {
        return Action::Skip("without cargo-nextest, the `test` step has run these tests".to_owned());
    }
    Action::Tests(nextest_run(workspace, tools, "--workspace --all-features", &format!("not ({EXPENSIVE})")))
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
    let mut command = Command::cargo(&format!("nextest run {arguments} --tests --no-fail-fast"));
    command.arguments.extend([
        format!("--tool-config-file={}", nextest::tool_configuration(&workspace.root)),
        format!("--test-threads={}", nextest::threads()),
        format!("--filterset=not ({except}{skipped})"),
    ]);
    command
}

/// Returns the action that injects faults into a real cluster. It uses the executable that the `test` step
/// built, because building `phalanx-cli` alone would compile another feature set.
fn nemesis(workspace: &Workspace, tools: &Tools, arguments: &str) -> Action {
    if let Some(reason) = tools.nemesis_skip_reason {
        return Action::Skip(reason.to_owned());
    }
    let mut command = Command::cargo(&format!("xtask nemesis {arguments} --program"));
    command.arguments.push(workspace.target.join("debug/phalanx").to_string_lossy().into_owned());
    Action::Run(command)
}

/// Returns the action that checks the Python package, with the executables that the `test` step built.
fn python(tools: &Tools) -> Action {
    match tools.python_skip_reason {
        Some(reason) => Action::Skip(reason.to_owned()),
        None => Action::Tests(Command::cargo("xtask python")),
    }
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
    command.env.extend([("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0"), ("CARGO_PROFILE_RELEASE_DEBUG", "0")]);
    command
}

/// Returns the command that builds the documentation.
fn documentation() -> Command {
    let mut command = Command::cargo(crate::api::DOC);
    command.env.push(("RUSTDOCFLAGS", "-D warnings"));
    command
}

/// Returns the action that lints the fuzz targets. It runs from the workspace root with the workspace's
/// profile, so that cargo can reuse most checked dependencies. For the same reason it omits the fuzzing
/// flags, which do not affect the lints.
fn fuzz(workspace: &Workspace, tools: &Tools) -> Action {
    if !tools.cxx {
        return Action::Skip("no C++ compiler found for libFuzzer (Debian: apt-get install g++)".to_owned());
    }
    let mut command = Command::cargo(
        "clippy --manifest-path fuzz/Cargo.toml --locked --bins --config Cargo.toml --target-dir",
    );
    command.arguments.push(workspace.target.to_string_lossy().into_owned());
    // `--config` overrides the environment, so repeat this setting to keep the same profile as the other
    // steps.
    if let Ok(debug) = env::var("CARGO_PROFILE_DEV_DEBUG") {
        command.arguments.extend(["--config".to_owned(), format!("profile.dev.debug={debug}")]);
    }
    command.arguments.extend(["--", "-D", "warnings"].map(str::to_owned));
    Action::Run(command)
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
mod tests {
    use super::*;
    use crate::workspace::tests::{package, workspace};

    const ALL: Tools = Tools {
        nextest: true,
        deny: true,
        semver_checks: true,
        cxx: true,
        nemesis_skip_reason: None,
        python_skip_reason: None,
        skipped: Vec::new(),
    };
    const NONE: Tools = Tools {
        nextest: false,
        deny: false,
        semver_checks: false,
        cxx: false,
        nemesis_skip_reason: Some("no iptables"),
        python_skip_reason: Some("no Python"),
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
        let expected =
            ["fmt", "tidy", "clippy", "deny", "test", "nemesis", "python", "doc", "api", "doctest", "fuzz"];
        assert_eq!(names, expected);
    }

    #[test]
    fn warnings_are_errors() {
        let steps = listed(&ALL);
        assert!(steps.contains(&format!("clippy: cargo {CLIPPY}")));
        assert!(
            steps
                .iter()
                .any(|step| step.starts_with("doc: RUSTDOCFLAGS=\"-D warnings\" cargo doc --workspace"))
        );
    }

    #[test]
    fn nemesis_uses_the_executable_of_the_test_step() {
        let line = "nemesis: cargo xtask nemesis --seed 8 --seconds 20 --program /w/target/debug/phalanx";
        assert!(listed(&ALL).contains(&line.to_owned()));
    }

    #[test]
    fn tests_run_without_nextest() {
        let line = "test: cargo test --workspace --all-targets --no-fail-fast".to_owned();
        assert!(listed(&NONE).contains(&line));
        assert!(!listed(&ALL).contains(&line));
    }

    #[test]
    fn tests_without_their_server_are_skipped_by_name() {
        let etcd = skipped::Tests::Binary("etcd");
        let skipped = vec![SkippedTests { tests: etcd, reason: "etcd is missing".to_owned() }];
        let lines = listed(&Tools { skipped, ..ALL });
        assert!(lines.contains(&"test of etcd: SKIP, etcd is missing".to_owned()), "{lines:?}");
        assert!(
            lines
                .iter()
                .any(|line| line.contains(&format!("--filterset=not ({EXPENSIVE} or binary(=etcd))"))),
            "{lines:?}"
        );
    }

    #[test]
    fn quick_run_tests_the_changed_packages() {
        let steps = quick(&["phalanx-base".to_owned()], &ALL);
        let lines: Vec<String> = steps.iter().map(Step::to_string).collect();
        assert!(lines[3].starts_with("test: cargo nextest run --package phalanx-base "), "{lines:?}");
        assert!(quick(&[], &ALL)[3].to_string().contains("SKIP, no package has changed"));
        assert!(quick(&["a".to_owned()], &NONE)[3].to_string().contains("cargo-nextest"));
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
                "ignored",
                "compat",
                "compat",
                "inputs",
                "sim",
                "mutants",
                "ignored",
                "semver",
                "default",
                "default",
                "alone"
            ]
        );
    }

    #[test]
    fn missing_tool_is_named() {
        let skipped: Vec<String> = listed(&NONE).into_iter().filter(|line| line.contains("SKIP")).collect();
        assert_eq!(skipped.len(), 4);
        assert_eq!(skipped[1..3], ["nemesis: SKIP, no iptables", "python: SKIP, no Python"]);
        assert!(skipped[0].contains("cargo-deny") && skipped[3].contains("C++"), "{skipped:?}");
        assert!(!listed(&ALL).iter().any(|line| line.contains("SKIP")));
    }
}
