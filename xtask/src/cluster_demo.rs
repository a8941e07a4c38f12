//! `cargo xtask cluster-demo`: builds the demo, and replaces this process with it.
//!
//! On Unix, this process is replaced by cargo and then by the demo, so the demo directly owns Ctrl-C, the
//! standard streams and the exit code.

use std::io::{IsTerminal, stderr};
use std::process::ExitCode;

use crate::Workspace;
use crate::cargo::{cargo, exec};

/// Builds and runs the demo with `arguments`. On Unix this replaces the process, and returns only on error.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let root = Workspace::load()?.root;
    eprintln!("cluster-demo: building; the first build takes a few minutes");
    let here =
        std::env::current_dir().map_err(|error| format!("cannot get the current directory: {error}"))?;
    let mut command = cargo(&here);
    command.args(cargo_arguments(
        &root.join("Cargo.toml").to_string_lossy(),
        stderr().is_terminal(),
        arguments,
    ));
    exec(&mut command)
}

/// Returns the arguments for cargo. Its progress output is shown only in a terminal, because it would clutter
/// a log.
fn cargo_arguments(manifest: &str, at_a_terminal: bool, arguments: &[String]) -> Vec<String> {
    let quiet = if at_a_terminal { &[][..] } else { &["--quiet"][..] };
    let fixed = ["run", "--profile", "demo", "--package", "cluster-demo", "--manifest-path", manifest];
    let features = features(arguments).into_iter().map(|name| format!("--features={name}"));
    let features = std::iter::once("--no-default-features".to_owned()).chain(features);
    let fixed = fixed.iter().chain(quiet).map(|argument| (*argument).to_owned()).chain(features);
    fixed.chain(["--".to_owned()]).chain(arguments.iter().cloned()).collect()
}

/// Returns the features to build the demo with. The services, the WebAssembly compiler and the Docker client are
/// included only if `--with` asks for them. The demo itself reports invalid arguments.
fn features(arguments: &[String]) -> Vec<&'static str> {
    let values = arguments.iter().zip(arguments.iter().skip(1)).filter(|(option, _)| *option == "--with");
    let scenarios: Vec<&str> = values.flat_map(|(_, value)| value.split(',')).collect();
    let is_needed = |feature: &&str| match *feature {
        "services" => {
            ["batches", "dashboard", "jobs", "topics", "data"].iter().any(|name| scenarios.contains(name))
        }
        feature => scenarios.contains(&feature),
    };
    ["services", "wasm", "docker"].into_iter().filter(is_needed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_passed_unchanged_after_the_separator() {
        let given = ["--seconds".to_owned(), "9".to_owned(), "--quiet".to_owned()];
        let arguments = cargo_arguments("M", true, &given);
        let dashes =
            arguments.iter().position(|argument| argument == "--").expect("cargo needs the separator");
        assert_eq!(arguments[dashes + 1..], given);
        assert!(
            !arguments[..dashes].contains(&"--quiet".to_owned()),
            "cargo's progress is shown in a terminal"
        );
    }

    #[test]
    fn features_follow_the_requested_scenarios() {
        let flags = |line: &str| {
            let given: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            let mut flags = cargo_arguments("M", true, &given);
            flags.truncate(
                flags.iter().position(|argument| argument == "--").expect("cargo needs the separator"),
            );
            flags.retain(|argument| argument.starts_with("--features"));
            flags.join(" ")
        };
        assert_eq!(flags("--with all --seconds 9"), "");
        assert_eq!(flags("--with kill --with docker,jobs"), "--features=services --features=docker");
        assert_eq!(flags("--with docker,wasm --with"), "--features=wasm --features=docker");
    }

    #[test]
    fn cargo_is_quiet_outside_a_terminal() {
        assert!(cargo_arguments("M", false, &[]).contains(&"--quiet".to_owned()));
    }
}
