//! Warnings about input and results that may not be what the user meant.

use clap::Args;
use phalanx_commands::staging::warnings::WarningSink;
use phalanx_operator::api::batches::BatchView;

use crate::exit::Failure;
pub(super) use crate::output::warn as print;

/// The option that decides whether a warning is a failure
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct Warnings {
    /// Turn warnings about the input and the results into failures
    #[arg(long)]
    pub(crate) strict: bool,
}

impl Warnings {
    /// Prints a warning about the input, or returns it as an error.
    pub(super) fn input(self, text: &str) -> Result<(), String> {
        sink().strict(self.strict).input(text)
    }

    /// Prints the warnings about a batch's results, and those about saving them. In strict mode, then fails.
    pub(super) fn results(self, batch: &BatchView, saving: &[String]) -> Result<(), Failure> {
        let texts =
            batch.warnings.iter().map(|warning| &*warning.message).chain(saving.iter().map(String::as_str));
        match texts.inspect(|text| print(text)).count() {
            1.. if self.strict || batch.strict => {
                Err(Failure::failed("--strict turns these warnings into a failure"))
            }
            _ => Ok(()),
        }
    }
}

pub(super) fn sink() -> WarningSink {
    WarningSink::new(print).with_notes(|text| errln!("phalanx: note: {text}"))
}
