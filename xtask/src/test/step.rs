//! The description of a test step: its name and its action.

use std::fmt;

use super::suite::Suite;

/// One step of `cargo xtask test` or `cargo xtask lint`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Step {
    /// The step's name. `--only` matches its first word.
    pub(super) name: String,
    pub(super) action: Action,
    pub(super) lane: Lane,
}

/// When a step runs. The steps of one lane run in order. All lanes but the first run at the same time, so that
/// the processors stay busy while tests wait for timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lane {
    /// Before all other steps.
    First,
    /// Steps that run real clusters and often wait, and tests that would time out at a lower priority.
    Foreground,
    /// Steps that run one real cluster at a time, beside the Rust tests. They print their output when they end.
    Side,
    /// Steps that only compute. They run at a lower priority, and print their output when they end.
    Background,
}

/// The work that a step performs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    /// Compares the documented API with that of the latest release.
    Api,
    /// Runs a command that must succeed.
    Run(Command),
    /// Builds and runs Rust tests. Running no test is a failure.
    Suite(Suite),
    /// Runs a command that must succeed, and counts its tests. Running no test is a failure.
    Tests(Command),
    /// Runs a test script, which skips the tests whose servers are missing.
    Script(Command),
    /// Skips the step for the given reason, such as a missing tool.
    Skip(String),
}

/// A cargo invocation in the workspace root, or a shell script if the first argument is `sh`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Command {
    pub(super) arguments: Vec<String>,
    /// Additional environment variables for the command.
    pub(super) env: Vec<(&'static str, String)>,
}

impl Step {
    /// Returns the first word of the step's name, which `--only` matches.
    pub(super) fn first_word(&self) -> &str {
        self.name.split_whitespace().next().unwrap_or_default()
    }
}

impl Command {
    /// Creates a cargo command from whitespace-separated `arguments`.
    pub(super) fn cargo(arguments: &str) -> Self {
        let arguments = arguments.split_whitespace().map(str::to_owned).collect();
        Self { arguments, env: Vec::new() }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.name)?;
        match &self.action {
            Action::Api => f.write_str("compare the output of `doc` with the released API"),
            Action::Run(command) | Action::Tests(command) | Action::Script(command) => command.fmt(f),
            Action::Suite(suite) => suite.fmt(f),
            Action::Skip(reason) => write!(f, "SKIP, {reason}"),
        }
    }
}

/// Formats the command as it would be typed in a shell.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, value) in &self.env {
            write!(f, "{name}={value:?} ")?;
        }
        let cargo = if self.arguments.first().is_some_and(|first| first == "sh") { "" } else { "cargo " };
        write!(f, "{cargo}{}", self.arguments.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_displays_as_a_shell_line() {
        let mut command = Command::cargo("doc --no-deps");
        command.env.push(("RUSTDOCFLAGS", "-D warnings".to_owned()));
        let step = Step { name: "doc of fuzz".to_owned(), action: Action::Run(command), lane: Lane::First };
        assert_eq!(step.to_string(), "doc of fuzz: RUSTDOCFLAGS=\"-D warnings\" cargo doc --no-deps");
        assert_eq!(step.first_word(), "doc");
    }
}
