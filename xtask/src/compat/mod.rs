//! `cargo xtask compat REVISION`: checks that an earlier version and the current one work together.
//!
//! The task checks four guarantees of a release. Programs written against it compile and run with the
//! current crates. Its workers and its CLI work with current control nodes. An upgrade keeps its jobs and other
//! records. From 0.1.13 on, its control nodes also form one cluster with current nodes of either role. While one of
//! them is a member, each feature is either refused or works. The latest release's own tests of its executable must also
//! pass with the current one.

mod build;
mod cluster;
mod feature_cases;
mod features;
mod migration;
mod node;
mod released_tests;
mod upgrade;

use std::path::PathBuf;
use std::process::ExitCode;

use crate::Workspace;
use cluster::{Programs, with_cluster};
use migration::Plan;
use upgrade::Order;

/// The git revisions of the releases that the current version must be compatible with, oldest first.
pub(crate) const RELEASED: [&str; 5] = ["1a76be2", "a87fc83", "65f1317", "401c7de0", "a06ba910"];

/// The command-line options of `cargo xtask compat`.
#[derive(Debug, Default, PartialEq, Eq)]
struct Options {
    /// The git revision of the earlier version.
    revision: String,
    /// The path of a prebuilt executable of the earlier version, if there is one.
    program: Option<PathBuf>,
    /// Whether to skip the earlier version's examples.
    without_examples: bool,
    /// Whether to skip the latest release's tests.
    without_tests: bool,
}

/// Runs the task. Stops at the first failed check.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let options = parse(arguments)?;
    let workspace = Workspace::load()?;
    let features = features::declared(&workspace.root)?;
    let source = build::source(&workspace, &options.revision)?;
    let current = crate::cargo::build_program(&workspace)?;

    let [.., latest] = RELEASED;
    let runs_tests = !options.without_tests && source.files == files(&workspace, latest)?;
    if runs_tests {
        println!("==> running the tests of {} with the current executable", options.revision);
        released_tests::run(&workspace, &source, &current)?;
    }

    let old = match &options.program {
        Some(program) => {
            program.canonicalize().map_err(|error| format!("cannot find {}: {error}", program.display()))?
        }
        // The build of the tests includes the executable.
        None if runs_tests => source.program(),
        None => source.build_program().map(|()| source.program())?,
    };
    let programs = Programs::new(&old, &current);

    // A version without this command gossips its records, and its control nodes cannot mix with current ones.
    let is_rolling = programs.old_has_command("state");
    let orders =
        if is_rolling { &[Order::ControlsFirst, Order::WorkersFirst][..] } else { &[Order::ControlsAtOnce] };
    for &order in orders {
        println!("==> upgrading a cluster from {}, {order}", options.revision);
        with_cluster(&programs, |cluster| upgrade::run(cluster, order))?;
    }
    if is_rolling {
        println!("==> trying {} features beside a control node of {}", features.len(), options.revision);
        let examples = build::feature_examples(&workspace)?;
        with_cluster(&programs, |cluster| features::run(cluster, &features, &examples))?;
    } else {
        for plan in [Plan::ControlsAtOnce, Plan::AllAtOnce] {
            println!("==> moving the records of {} to the cluster state, {plan}", options.revision);
            with_cluster(&programs, |cluster| migration::run(cluster, plan))?;
        }
    }
    if !options.without_examples {
        println!("==> running the examples of {} with the current crates", options.revision);
        build::examples(&workspace, &source)?;
    }
    println!("{} is compatible with this version", options.revision);
    Ok(ExitCode::SUCCESS)
}

/// Extracts the files of `revision`, and returns their directory.
pub(crate) fn files(workspace: &Workspace, revision: &str) -> Result<PathBuf, String> {
    build::source(workspace, revision).map(|source| source.files)
}

fn parse(arguments: &[String]) -> Result<Options, String> {
    let mut options = Options::default();
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--program" => {
                let path = arguments.next().ok_or("--program needs the path of a phalanx executable")?;
                options.program = Some(path.into());
            }
            "--without-examples" => options.without_examples = true,
            "--without-tests" => options.without_tests = true,
            revision if options.revision.is_empty() && !revision.starts_with('-') => {
                options.revision = revision.to_owned();
            }
            unknown => {
                return Err(format!("unknown argument {unknown:?} for compat; see `cargo xtask help`"));
            }
        }
    }
    if options.revision.is_empty() {
        return Err(
            "compat needs the revision of an earlier version, for example: cargo xtask compat 65f1317"
                .to_owned(),
        );
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Options, String> {
        parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn exactly_one_revision_is_required() {
        let options = parsed("1a76be2 --program old/phalanx").unwrap();
        assert_eq!((options.revision.as_str(), options.program), ("1a76be2", Some("old/phalanx".into())));
        assert!(parsed("--without-examples").unwrap_err().contains("needs the revision"));
        assert!(parsed("one two").unwrap_err().contains("\"two\""));
        assert!(parsed("one --program").unwrap_err().contains("path"));
    }
}
