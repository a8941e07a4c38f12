//! The command line that adds a machine as a worker, which `phalanx init` and `phalanx invite workers` print.

use std::num::NonZeroU32;

use clap::Args;
use phalanx_operator::forms::TimeSpan;

use crate::exit::Failure;
use crate::output::plural;
use crate::target::Target;

/// The options that say what a node lets the cluster run
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct Allowance {
    /// Programs that the cluster may run on the machine; a shell allows every program [default: none]
    #[arg(long, value_name = "PROGRAM", value_delimiter = ',')]
    pub(crate) allow_programs: Vec<String>,
    /// Also allow batches to execute files that they upload, and thus any program
    #[arg(long, requires = "allow_programs")]
    pub(crate) allow_uploads: bool,
    /// Allow Python functions and commands, in environments that uv builds, and thus any program
    #[arg(long)]
    pub(crate) allow_python: bool,
    /// Set the node up for a team: isolate programs from each other, and let only a job's owner change it
    #[arg(long)]
    pub(crate) shared: bool,
}

impl Allowance {
    /// Adds `--shared` if a node of the cluster isolates programs.
    pub(crate) async fn inherit_sharing(&mut self, target: &Target) -> Result<(), Failure> {
        let nodes = target.connect().await?.nodes().await?.nodes;
        self.shared |= nodes.iter().any(|node| node.labels.item("isolation").is_some());
        Ok(())
    }

    /// Returns what is allowed, as the object of a sentence.
    pub(crate) fn describe(&self) -> String {
        let programs = match (&self.allow_programs[..], self.allow_uploads) {
            ([], _) if self.allow_python => return "any Python code".to_owned(),
            ([], _) => "no programs".to_owned(),
            (programs, false) => programs.join(", "),
            (programs, true) => format!("{} and any uploaded program", programs.join(", ")),
        };
        if self.allow_python { format!("any Python code, and {programs}") } else { programs }
    }

    /// Returns the command that joins with `token`, and allows the same.
    pub(crate) fn join_line(&self, token: &str, uses_systemd: bool) -> String {
        let command = if uses_systemd { "sudo phalanx init --systemd" } else { "phalanx init" };
        self.appended_to(command) + " --join " + token
    }

    /// Returns `command` with the flags that allow the same.
    pub(crate) fn appended_to(&self, command: &str) -> String {
        let mut line = command.to_owned();
        if self.shared {
            line += " --shared";
        }
        if !self.allow_programs.is_empty() {
            line += &format!(" --allow-programs {}", shell_word(&self.allow_programs.join(",")));
        }
        if self.allow_uploads {
            line += " --allow-uploads";
        }
        if self.allow_python {
            line += " --allow-python";
        }
        line
    }

    /// Returns the text that goes with a join line.
    pub(crate) fn explain_line(&self, within: TimeSpan, count: Option<NonZeroU32>) -> String {
        let workers = count.map_or("any number of workers".to_owned(), |count| plural(count, "worker"));
        let allowed = match self.allow_programs.is_empty() && !self.allow_python {
            true => "They will run no programs unless you add --allow-programs NAME,NAME.".to_owned(),
            false => format!("They will run {}.", self.describe()),
        };
        format!("The token admits {workers} for {within}, so keep it secret.\n{allowed}")
    }
}

pub(crate) fn shell_word(text: &str) -> String {
    match text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._+-,".contains(&byte)) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_states_what_is_allowed_and_quotes_it() {
        assert_eq!(Allowance::default().join_line("T", false), "phalanx init --join T");
        let allow_programs = vec!["gzip".to_owned(), "/opt/it's $HOME".to_owned()];
        assert_eq!(
            Allowance { allow_programs, allow_uploads: true, allow_python: true, shared: true }
                .join_line("T", true),
            r"sudo phalanx init --systemd --shared --allow-programs 'gzip,/opt/it'\''s $HOME' --allow-uploads --allow-python --join T"
        );
    }
}
