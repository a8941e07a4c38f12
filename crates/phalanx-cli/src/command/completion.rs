//! `phalanx completion`: generates shell completion scripts.

use clap::{Args, Command};
use clap_complete::{Shell, generate};

use crate::exit::Failure;
use crate::output::print_unescaped;

/// Generate a shell completion script
#[derive(Debug, Args)]
#[command(after_help = "Example: phalanx completion bash > /etc/bash_completion.d/phalanx")]
pub(crate) struct Arguments {
    /// Shell to generate the script for
    shell: Shell,
}

impl Arguments {
    pub(crate) fn run(&self, mut definition: Command) -> Result<(), Failure> {
        let mut text = Vec::new();
        generate(self.shell, &mut definition, "phalanx", &mut text);
        print_unescaped(&String::from_utf8_lossy(&text))
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn completions_are_generated_for_every_shell() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish, Shell::Elvish, Shell::PowerShell] {
            let mut text = Vec::new();
            generate(shell, &mut crate::arguments::Arguments::command(), "phalanx", &mut text);
            assert!(String::from_utf8(text).unwrap().contains("discover"), "{shell}");
        }
    }
}
