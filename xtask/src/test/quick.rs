//! The steps of a quick run: the tests of a few packages, and then their lints.

use super::changed::Change;
use super::features::brings_compiler;
use super::ignored::Tier;
use super::plan::{self, run, step};
use super::step::Lane::First;
use super::step::{Action, Command, Step};
use super::suite::Suite;
use crate::cargo::{self, BUILD_PROGRAM};
use crate::workspace::Package;

/// The package whose tests run the `phalanx` executable without depending on it.
const NEEDS_PROGRAM: &str = "tests";

/// The part of the packages' tests to run. The default is all of them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Filter {
    /// Cargo's arguments that select test executables, such as `--lib`.
    pub(super) targets: Vec<String>,
    /// Texts of which a test's name must contain one.
    pub(super) names: Vec<String>,
}

/// Returns the steps for `changes`. A step that runs no test fails. Without a filter, each package has its own
/// step, so that the tests of one cannot hide that another ran none.
pub(super) fn steps(changes: &[Change<'_>], filter: &Filter) -> Vec<Step> {
    let packages: Vec<&Package> = changes.iter().filter_map(Change::package).collect();
    let names: Vec<&str> = packages.iter().map(|package| package.name.as_str()).collect();
    let mut steps = Vec::new();
    if names.contains(&NEEDS_PROGRAM) {
        steps.push(step(First, "build", run(BUILD_PROGRAM)));
    }
    if *filter != Filter::default() {
        steps.push(step(First, "test", test(&names, filter)));
    } else {
        for change in changes {
            let action = match change {
                Change::Package(package) if package.has_tests() => test(&[&package.name], filter),
                Change::Package(package) if package.targets.iter().any(|target| target.doctest) => {
                    Action::Tests(Command::cargo(&format!("test --doc {}", cargo::select(&[&package.name]))))
                }
                Change::Package(_) => Action::Skip("the package has no test target, only lints".to_owned()),
                Change::Manual => {
                    let names = vec!["manual::".to_owned(), "page::".to_owned()];
                    test(&["phalanx-cli"], &Filter { names, targets: Vec::new() })
                }
                Change::Python => Action::Tests(Command::cargo("xtask python")),
            };
            steps.push(step(First, &format!("test {change}"), action));
        }
    }
    if packages.iter().any(|package| brings_compiler(package)) {
        steps.push(plan::without_wasm());
    }

    steps.extend(plan::style());
    if changes.iter().any(|change| matches!(change, Change::Python)) {
        steps.push(step(First, "python lints", run("xtask python --lint")));
    }
    steps.extend((!packages.is_empty()).then(|| step(First, "clippy", clippy(&packages, &names))));
    steps
}

fn test(packages: &[&str], filter: &Filter) -> Action {
    let targets = if filter.targets.is_empty() { "--tests".to_owned() } else { filter.targets.join(" ") };
    let selection = format!("{} {targets}", cargo::select(packages));
    Action::Suite(Suite { names: filter.names.clone(), ..Suite::new(&selection, Tier::Standard) })
}

/// Names the targets, because `--all-targets` would include `workspace-hack` and so check every library.
fn clippy(packages: &[&Package], names: &[&str]) -> Action {
    let mut arguments = format!("clippy {} --all-features --tests", cargo::select(names));
    if packages.iter().any(|package| package.is_library()) {
        arguments += " --lib";
    }
    for target in packages.iter().flat_map(|package| &package.targets) {
        if let Some(kind) =
            target.kind.iter().find(|kind| ["bin", "bench", "example"].contains(&kind.as_str()))
        {
            arguments += &format!(" --{kind} {}", target.name);
        }
    }
    run(&(arguments + " -- -D warnings"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::tests::{package, workspace};

    fn planned(filter: &Filter) -> Vec<Step> {
        let workspace = workspace(vec![package("a", &[]), package("b", &[])]);
        let changes: Vec<_> = workspace.packages.iter().map(Change::Package).collect();
        steps(&changes, filter)
    }

    #[test]
    fn each_package_must_run_tests_before_the_lints() {
        let steps = planned(&Filter::default());
        let names: Vec<&str> = steps.iter().map(|step| step.name.as_str()).collect();
        assert_eq!(names, ["test a", "test b", "fmt", "tidy", "clippy"]);
        assert!(matches!(steps[0].action, Action::Suite(_)));
        assert!(steps[0].to_string().contains("--package a --package workspace-hack --tests"));
    }

    #[test]
    fn tests_of_webassembly_are_named_as_skipped() {
        let mut package = package("a", &[]);
        package.features.insert("wasm".to_owned(), Vec::new());
        assert!(steps(&[Change::Package(&package)], &Filter::default()).contains(&plan::without_wasm()));
    }

    #[test]
    fn filter_may_match_in_any_package() {
        let filter = Filter { targets: vec!["--lib".to_owned()], names: vec!["retry".to_owned()] };
        let line = planned(&filter)[0].to_string();
        assert!(line.contains("--package a --package b") && line.contains("-- retry"), "{line}");
        assert!(line.contains("--lib") && !line.contains("--tests"), "{line}");
    }
}
