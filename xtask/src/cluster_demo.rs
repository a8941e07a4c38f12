//! `cargo xtask cluster-demo`: builds the demo, and replaces this process with it.
//!
//! On Unix, this process is replaced by cargo and then by the demo, so the demo directly owns Ctrl-C, the
//! standard streams and the exit code.

use std::io::{IsTerminal, stderr};
use std::process::ExitCode;

use crate::Workspace;
use crate::cargo::{become_it, cargo};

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
    become_it(&mut command)
}

/// Returns the arguments for cargo. Its progress output is shown only in a terminal, because it would clutter
/// a log.
fn cargo_arguments(manifest: &str, at_a_terminal: bool, arguments: &[String]) -> Vec<String> {
    let quiet = if at_a_terminal { &[][..] } else { &["--quiet"][..] };
    let fixed = ["run", "--profile", "demo", "--package", "cluster-demo", "--manifest-path", manifest];
    let features: Vec<String> = features(arguments).iter().map(|name| format!("--features={name}")).collect();
    let fixed = fixed.iter().chain(quiet).map(|argument| (*argument).to_owned()).chain(features);
    fixed.chain(["--".to_owned()]).chain(arguments.iter().cloned()).collect()
}

/// Returns the features to build the demo with. The WebAssembly compiler and the Docker client are included
/// only if `--with` asks for them. The demo itself reports invalid arguments.
fn features(arguments: &[String]) -> Vec<&'static str> {
    let values = arguments.iter().zip(arguments.iter().skip(1)).filter(|(option, _)| *option == "--with");
    let parts: Vec<&str> = values.flat_map(|(_, value)| value.split(',')).collect();
    ["wasm", "docker"].into_iter().filter(|name| parts.contains(name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_pass_unchanged_after_the_dashes() {
        let given = ["--seconds".to_owned(), "9".to_owned(), "--quiet".to_owned()];
        let told = cargo_arguments("M", true, &given);
        let dashes = told.iter().position(|argument| argument == "--").expect("cargo needs the separator");
        assert_eq!(told[dashes + 1..], given);
        assert!(!told[..dashes].contains(&"--quiet".to_owned()), "cargo's progress is shown in a terminal");
    }

    #[test]
    fn drivers_are_built_in_where_they_are_asked_for() {
        let told = |words: &str| {
            let given: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
            let mut told = cargo_arguments("M", true, &given);
            told.truncate(
                told.iter().position(|argument| argument == "--").expect("cargo needs the separator"),
            );
            told.retain(|argument| argument.starts_with("--features"));
            told.join(" ")
        };
        assert_eq!(told("--with all --seconds 9"), "");
        assert_eq!(told("--with kill --with docker,jobs"), "--features=docker");
        assert_eq!(told("--with docker,wasm --with"), "--features=wasm --features=docker");
    }

    #[test]
    fn a_log_is_spared_the_progress() {
        assert!(cargo_arguments("M", false, &[]).contains(&"--quiet".to_owned()));
    }
}
