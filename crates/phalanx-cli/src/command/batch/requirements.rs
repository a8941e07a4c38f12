//! The hidden command through which the Python package pins its requirements.

use clap::Args;
use phalanx_commands::staging::requirements::pin_for;

use crate::exit::Failure;
use crate::output::print;

#[derive(Debug, Args)]
pub(crate) struct PinArguments {
    /// Requirements, or files that list them
    sources: Vec<String>,
    /// Interpreter to resolve for. If its packages suffice, the first line is `# installed`, and nothing is pinned
    #[arg(long, value_name = "PATH")]
    python: String,
    /// Do not resolve, because a directory of wheels decides the versions
    #[arg(long)]
    wheels: bool,
}

impl PinArguments {
    pub(super) fn run(&self) -> Result<(), Failure> {
        print(&pin_for(&self.python, &self.sources, self.wheels)?.join("\n"))
    }
}
