//! The Cargo features of this build, and the errors for commands and settings of the features that it lacks.

use std::ffi::OsString;

use clap::error::{Error, ErrorKind};

/// Each feature, whether this build has it, and the commands that it adds.
const FEATURES: [(&str, bool, &[&str]); 7] = [
    ("process", cfg!(feature = "process"), &PROCESS_COMMANDS),
    ("files", cfg!(feature = "files"), &["cp"]),
    ("kv", cfg!(feature = "kv"), &["kv"]),
    ("s3", cfg!(feature = "s3"), &[]),
    ("docker", cfg!(feature = "docker"), &["docker"]),
    ("wasm", cfg!(feature = "wasm"), &["class"]),
    ("otlp", cfg!(feature = "otlp"), &[]),
];

const PROCESS_COMMANDS: [&str; 6] =
    ["exec", "task run", "task logs", "task signal", "task write", "job logs"];

/// Returns the names of the features that this build has.
pub(crate) fn built() -> impl Iterator<Item = &'static str> {
    FEATURES.into_iter().filter(|(_, is_built, _)| *is_built).map(|(name, ..)| name)
}

/// Returns the message for a feature that this build lacks, which says how to get the feature.
pub(crate) fn missing(feature: &str) -> String {
    format!(
        "this build does not include the {feature} feature: install a release package, which has all \
         features, or repeat `cargo install` with `--features {feature}`"
    )
}

/// Checks that this build can run programs on its own machine.
pub(crate) fn require_programs() -> Result<(), String> {
    if !cfg!(target_os = "linux") {
        return Err(
            "only a worker on Linux can run programs: use Linux hosts with `phalanx run --ssh HOSTS`, \
                    or connect to a cluster with `phalanx login`"
                .to_owned(),
        );
    }
    if !cfg!(feature = "process") {
        return Err(missing("process"));
    }
    Ok(())
}

/// Checks that the workers of this build can use S3.
pub(crate) fn require_s3() -> Result<(), String> {
    if cfg!(feature = "s3") { Ok(()) } else { Err(missing("s3")) }
}

/// Replaces the error for an unknown subcommand if the subcommand belongs to a feature. `given` is the
/// command line.
pub(crate) fn explain(error: Error, given: &[OsString]) -> Error {
    let words = || given.iter().skip(1).filter(|word| *word != "help");
    let is_given = |path: &str| words().take(path.split(' ').count()).eq(path.split(' '));
    let unbuilt = FEATURES.iter().filter(|(_, is_built, _)| !is_built);
    let mut commands = unbuilt.flat_map(|(feature, _, paths)| paths.iter().map(move |path| (feature, path)));
    match commands.find(|(_, path)| is_given(path)) {
        Some((feature, path)) if error.kind() == ErrorKind::InvalidSubcommand => {
            Error::raw(error.kind(), format!("cannot run `phalanx {path}`: {}\n", missing(feature)))
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::parse;

    fn error_of(line: &str) -> Error {
        parse(&line.split(' ').map(OsString::from).collect::<Vec<_>>()).unwrap_err()
    }

    #[test]
    fn command_of_a_feature_exists_or_names_the_feature() {
        for (feature, is_built, paths) in FEATURES {
            for path in paths {
                for line in [format!("phalanx {path} --help"), format!("phalanx help {path}")] {
                    let error = error_of(&line);
                    // The docker feature adds `job logs` too.
                    if is_built || (*path == "job logs" && cfg!(feature = "docker")) {
                        assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{line}");
                    } else {
                        assert!(error.to_string().contains(&format!("--features {feature}")), "{error}");
                        assert_eq!(error.exit_code(), 2);
                    }
                }
            }
        }
        assert!(!error_of("phalanx node docker").to_string().contains("--features"));
    }
}
