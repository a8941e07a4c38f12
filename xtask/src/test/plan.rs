//! The steps in their order: what takes seconds first, then what most changes break.

use std::env;
use std::path::Path;
use std::process::{Command as Process, Stdio};

use super::features::{FeatureSet, brings_compiler, distinct_sets};
use super::left_out::{self, LeftOut};
use super::nextest;
use super::step::{Action, Command, Step};
use crate::Workspace;
use crate::cargo::cargo;
use crate::workspace::Package;

/// Which optional tools are here.
#[derive(Debug, Clone)]
pub(super) struct Tools {
    nextest: bool,
    deny: bool,
    cxx: bool,
    /// The tests that cannot run here.
    left_out: Vec<LeftOut>,
}

impl Tools {
    /// Looks for each.
    pub(super) fn find(root: &Path) -> Self {
        let cxx = env::var_os("CXX").unwrap_or_else(|| "c++".into());
        Self {
            nextest: answers(cargo(root).args(["nextest", "--version"])),
            deny: answers(cargo(root).args(["deny", "--version"])),
            cxx: answers(Process::new(cxx).arg("--version")),
            left_out: left_out::find(),
        }
    }
}

fn answers(command: &mut Process) -> bool {
    let silent = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    silent.status().is_ok_and(|status| status.success())
}

/// All code, tests too. With all features, as the tests are built: what is compiled for the compiler itself, such as procedural macros,
/// is then there already. Other sets of features are looked at crate by crate (`alone`).
const CLIPPY: &str = "clippy --workspace --all-targets --all-features -- -D warnings";

/// Everything that must hold.
pub(super) fn steps(workspace: &Workspace, tools: &Tools) -> Vec<Step> {
    let mut steps = vec![
        step("fmt", Action::Run(Command::cargo("fmt --all --check"))),
        step("tidy", Action::Tidy),
        step("deny", deny(tools)),
        step("clippy", Action::Run(Command::cargo(CLIPPY))),
        step("test", Action::Tests(tests(workspace, tools))),
    ];
    steps.extend(
        tools.left_out.iter().map(|left_out| {
            step(&format!("test of {}", left_out.tests), Action::Skip(left_out.reason.clone()))
        }),
    );
    steps.push(step("doctest", Action::Tests(Command::cargo("test --workspace --doc --no-fail-fast"))));
    steps.extend(alone(workspace));
    steps.push(step("doc", Action::Run(documentation())));
    steps.push(step("fuzz", fuzz(workspace, tools)));
    steps
}

/// The tests of which some take over five seconds, for nextest: test binaries, and modules of the packages' suites.
const LONG: &str = "binary(/^(clients|data|processes|program|scenarios|stories)$/) or binary(=suite) and \
                    test(/^(convergence|detection|endurance|evidence|failures|faults|forming|healing|jobs|losses|one_seed|probed|regressions|stories)::/)";

/// What an edit of these packages can break: that all compiles and keeps the rules, and their own tests but the long ones.
pub(super) fn quick(packages: &[String], tools: &Tools) -> Vec<Step> {
    let mut steps = vec![
        step("fmt", Action::Run(Command::cargo("fmt --all --check"))),
        step("tidy", Action::Tidy),
        step("clippy", Action::Run(Command::cargo(CLIPPY))),
    ];
    let chosen: Vec<String> = packages.iter().map(|name| format!("--package {name}")).collect();
    steps.push(step(
        "test",
        match (packages.is_empty(), tools.nextest) {
            (true, _) => Action::Skip("no package has changed".to_owned()),
            (false, false) => {
                Action::Skip("cargo-nextest is not installed: it leaves out long tests".to_owned())
            }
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

/// The releases that the present version must work with, as `cargo xtask compat` takes them.
const RELEASED: &[&str] = &[
    "1a76be2", "abcbe2c", "db1f318", "6dc67fa", "46584e1", "271dd52", "46ca9e8", "4308666", "93cde7f",
    "881f2c1", "216aa15", "4a3dcf3", "a87fc83",
];

/// Everything that must hold, and what takes too long for each change: tests that are ignored otherwise, simulated clusters by the
/// hundred, planted mistakes, and an earlier version beside this one.
pub(super) fn full(workspace: &Workspace, tools: &Tools) -> Vec<Step> {
    let mut steps = steps(workspace, tools);
    steps.extend(alone_with_more(workspace));
    let ignored = if tools.nextest {
        Action::Tests(Command::cargo(
            "nextest run --workspace --all-features --release --no-fail-fast --run-ignored ignored-only",
        ))
    } else {
        Action::Tests(Command::cargo("test --workspace --release --no-fail-fast -- --ignored"))
    };
    steps.push(step("ignored", ignored));
    let task = |name, arguments: &str| step(name, Action::Run(Command::cargo(&format!("xtask {arguments}"))));
    steps.push(task("sim", "sim --seeds 100"));
    steps.push(task("mutants", "sim --mutants"));
    steps.push(task("inputs", "fuzz --seconds 2"));
    steps.extend(RELEASED.iter().map(|revision| task("compat", &format!("compat {revision}"))));
    steps
}

fn step(name: &str, action: Action) -> Step {
    Step { name: name.to_owned(), action }
}

/// What has tests, and the programs that these start; `clippy` has looked at the other examples. All features: what is off
/// by default is tested too. Where there is no nextest nothing is left out, and a test that lacks its server fails and says
/// what to install.
fn tests(workspace: &Workspace, tools: &Tools) -> Command {
    if tools.nextest {
        let mut command = Command::cargo(
            "nextest run --workspace --all-features --tests --no-fail-fast --tool-config-file",
        );
        command.arguments.push(nextest::tool_configuration(&workspace.root));
        command.arguments.push(format!("--test-threads={}", nextest::threads()));
        if !tools.left_out.is_empty() {
            let filters: Vec<String> =
                tools.left_out.iter().map(|left_out| left_out.tests.filter()).collect();
            command.arguments.push("--filterset".to_owned());
            command.arguments.push(format!("not ({})", filters.join(" or ")));
        }
        command
    } else {
        Command::cargo("test --workspace --all-targets --no-fail-fast")
    }
}

/// Each library on its own, so that none lives from the features that another one turns on. By clippy rather than by
/// `cargo check`: what it has checked before with the same features it need not check again, and code that a feature
/// leaves without a use is a warning here only. With the fewest features, which is where most is missing; each set takes half a minute.
fn alone(workspace: &Workspace) -> Vec<Step> {
    let packages = workspace.libraries().into_iter();
    packages.filter_map(|package| Some(alone_with(package, *distinct_sets(package).first()?))).collect()
}

/// The sets of features that `alone` leaves out.
fn alone_with_more(workspace: &Workspace) -> Vec<Step> {
    let mut steps = Vec::new();
    for package in workspace.libraries() {
        steps
            .extend(distinct_sets(package).into_iter().skip(1).map(|features| alone_with(package, features)));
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
    step(name.trim_end(), Action::Run(Command::cargo(&arguments)))
}

/// With examples, which have no documentation: cargo then gives the dependencies the features that they have with tests, and takes from
/// `clippy` what it has read of them. The program `phalanx` has the name of the library.
fn documentation() -> Command {
    let mut command = Command::cargo(
        "doc --workspace --exclude phalanx-cli --no-deps --all-features --lib --bins --examples",
    );
    command.variables.push(("RUSTDOCFLAGS", "-D warnings"));
    command
}

/// From the root, not from their folder: without the compiler flags of fuzzing, which change nothing of what is checked, and with the
/// profile of this workspace, most of it has been checked before.
fn fuzz(workspace: &Workspace, tools: &Tools) -> Action {
    if !tools.cxx {
        return Action::Skip(
            "there is no C++ compiler for libFuzzer (Debian: apt-get install g++)".to_owned(),
        );
    }
    let mut command = Command::cargo(
        "check --manifest-path fuzz/Cargo.toml --locked --bins --config Cargo.toml --target-dir",
    );
    command.arguments.push(workspace.target.to_string_lossy().into_owned());
    // What the environment says of the profile would otherwise hold for all but this.
    if let Ok(debug) = env::var("CARGO_PROFILE_DEV_DEBUG") {
        command.arguments.extend(["--config".to_owned(), format!("profile.dev.debug={debug}")]);
    }
    Action::Run(command)
}

fn deny(tools: &Tools) -> Action {
    if tools.deny {
        Action::Run(Command::cargo("deny check licenses bans sources"))
    } else {
        Action::Skip("cargo-deny is not installed (cargo install --locked cargo-deny)".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::tests::{package, workspace};

    const ALL: Tools = Tools { nextest: true, deny: true, cxx: true, left_out: Vec::new() };
    const NONE: Tools = Tools { nextest: false, deny: false, cxx: false, left_out: Vec::new() };

    fn listed(tools: &Tools) -> Vec<String> {
        let mut jobs = package("phalanx-jobs", &["phalanx-base"]);
        jobs.features.insert("default".to_owned(), vec!["tokio".to_owned()]);
        jobs.features.insert("tokio".to_owned(), vec!["dep:tokio".to_owned()]);
        let workspace = workspace(vec![jobs, package("phalanx-base", &[])]);
        steps(&workspace, tools).iter().map(Step::to_string).collect()
    }

    #[test]
    fn what_is_cheap_comes_first() {
        let names: Vec<String> =
            listed(&ALL).iter().map(|line| line[..line.find(':').unwrap_or(0)].to_owned()).collect();
        let expected = [
            "fmt",
            "tidy",
            "deny",
            "clippy",
            "test",
            "doctest",
            "alone phalanx-base",
            "alone phalanx-jobs --no-default-features",
            "doc",
            "fuzz",
        ];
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
    fn without_nextest_the_tests_run_all_the_same() {
        let line = "test: cargo test --workspace --all-targets --no-fail-fast".to_owned();
        assert!(listed(&NONE).contains(&line));
        assert!(!listed(&ALL).contains(&line));
    }

    #[test]
    fn tests_without_their_server_are_left_out_by_name() {
        let etcd = left_out::Tests::Binary("etcd");
        let left_out = vec![LeftOut { tests: etcd, reason: "etcd is missing".to_owned() }];
        let lines = listed(&Tools { left_out, ..ALL });
        assert!(lines.contains(&"test of etcd: SKIP, etcd is missing".to_owned()), "{lines:?}");
        assert!(lines.iter().any(|line| line.contains("--filterset not (binary(=etcd))")), "{lines:?}");
    }

    #[test]
    fn an_edit_is_checked_by_the_tests_of_its_package() {
        let steps = quick(&["phalanx-base".to_owned()], &ALL);
        let lines: Vec<String> = steps.iter().map(Step::to_string).collect();
        assert!(lines[3].starts_with("test: cargo nextest run --package phalanx-base "), "{lines:?}");
        assert!(quick(&[], &ALL)[3].to_string().contains("SKIP, no package has changed"));
        assert!(quick(&["a".to_owned()], &NONE)[3].to_string().contains("cargo-nextest"));
    }

    #[test]
    fn a_full_run_has_all_of_the_usual_one() {
        let workspace = workspace(vec![package("phalanx-base", &[])]);
        let (usual, full) = (steps(&workspace, &ALL), full(&workspace, &ALL));
        assert_eq!(full[..usual.len()], usual);
        let names: Vec<&str> = full[usual.len()..].iter().map(Step::first_word).collect();
        assert_eq!(names[..4], ["ignored", "sim", "mutants", "inputs"]);
        assert_eq!(names[4..], vec!["compat"; RELEASED.len()]);
    }

    #[test]
    fn a_missing_tool_is_named() {
        let skipped: Vec<String> = listed(&NONE).into_iter().filter(|line| line.contains("SKIP")).collect();
        assert_eq!(skipped.len(), 2);
        assert!(skipped[0].contains("cargo-deny") && skipped[1].contains("C++"), "{skipped:?}");
        assert!(!listed(&ALL).iter().any(|line| line.contains("SKIP")));
    }
}
