//! The steps that check the dependencies with cargo-deny: their licences, their sources and known vulnerabilities.

use std::env;
use std::process::Stdio;

use super::plan::step;
use super::step::Lane::Background;
use super::step::{Action, Command, Step};
use crate::Workspace;
use crate::cargo::{cargo, run};

/// The version that `deny.toml` is written for.
const VERSION: &str = "0.19.0";

/// Returns `PATH` with the directory into which [`prepare`] installs.
fn path(workspace: &Workspace) -> String {
    format!("{}:{}", env::var("PATH").unwrap_or_default(), workspace.target.join("tools/bin").display())
}

/// Installs cargo-deny into the target directory if it is missing, and updates its copy of the RustSec database. Returns
/// whether the update has succeeded. If the installation fails, so do the steps.
pub(super) fn prepare(workspace: &Workspace) -> bool {
    let deny = |arguments: &[&str]| {
        run(cargo(&workspace.root)
            .arg("deny")
            .args(arguments)
            .env("PATH", path(workspace))
            .stdout(Stdio::null()))
    };

    if deny(&["--version"]).is_err() {
        let mut install = cargo(&workspace.root);
        install.args(["install", "--locked", "--debug", "cargo-deny", "--version", VERSION, "--root"]);
        if let Err(error) = run(install.arg(workspace.target.join("tools"))) {
            println!("<== deny: {error}\n");
        }
    }
    deny(&["fetch", "db"]).is_ok()
}

pub(super) fn steps(workspace: &Workspace, has_advisories: bool) -> [Step; 2] {
    let check = |checks: &str| {
        let mut command = Command::cargo(&format!("deny check --hide-inclusion-graph {checks}"));
        command.env.push(("PATH", path(workspace)));
        Action::Run(command)
    };

    let advisories = if has_advisories {
        check("advisories")
    } else {
        Action::Skip(
            "cannot fetch the RustSec database, so vulnerable, unsound, unmaintained and yanked crates go unnoticed"
                .to_owned(),
        )
    };
    [
        step(Background, "deny licences", check("licenses bans sources")),
        step(Background, "deny advisories", advisories),
    ]
}
