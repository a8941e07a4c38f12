//! `phalanx job show`: prints a job's definition as a job file.

use clap::Args;
use phalanx::JobName;
use phalanx_operator::api::Text;
use phalanx_operator::api::jobs::ShowJob;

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
        let job = self.target.invoke(ShowJob { name: Text(self.job) }).await?;
        if job.hidden {
            errln!(
                "phalanx: the job's task definition is hidden, because you lack permission to run the job \
                 class {}: do not apply this output",
                job.class.split('/').next().unwrap_or_default()
            );
        } else if !job.complete {
            errln!(
                "phalanx: this job was created through the API and cannot be fully expressed as a job \
                 file, or its environment is hidden because it is a colleague's: do not apply this output"
            );
        }
        print(&job.file)
    }
}
