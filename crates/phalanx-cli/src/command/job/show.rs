//! `phalanx job show`: prints a job's definition as a job file.

use clap::Args;
use phalanx::JobName;
use phalanx_operator::forms::file_of;

use crate::exit::Failure;
use crate::output::print;
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "\
Prints the job's current definition, including later changes and its environment variables, in the format \
that `phalanx job apply` reads.
Example: phalanx job show shop/web > web.toml")]
pub(crate) struct Show {
    /// Name of the job
    job: JobName,
    #[command(flatten)]
    target: Target,
}

impl Show {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let spec = self.target.connect().await?.job(self.job).await?.spec;
        let file = file_of(&spec);
        // The node removes the body for a caller who may not run the class. These classes always have one.
        if spec.body.is_empty() && matches!(spec.class.name.as_str(), "process" | "docker") {
            errln!(
                "phalanx: the job's task definition is hidden, because you lack permission to run the job \
                 class {}: do not apply this output",
                spec.class.name
            );
        } else if !file.is_whole {
            errln!(
                "phalanx: this job was created through the API and cannot be fully expressed as a job \
                 file: do not apply this output"
            );
        }
        print(&file.text)
    }
}
