//! The options with which a control node requests its workers from Slurm.

use std::num::NonZeroUsize;
use std::path::Path;

use clap::Args;

use crate::agent::check_slurm_options;
use crate::config::{ProviderSettings, Settings, SlurmOptions};
use crate::exit::Failure;
use crate::output::plural;

#[derive(Debug, Args)]
pub(super) struct SlurmArguments {
    /// Request workers from Slurm while items wait, with these sbatch options. They run any program as you
    #[arg(long, value_name = "OPTIONS", allow_hyphen_values = true, conflicts_with_all = ["join", "systemd"])]
    slurm: Option<SlurmOptions>,
    /// Maximum number of Slurm jobs, each of which runs one worker [default: 10]
    #[arg(long, value_name = "NUMBER", requires = "slurm")]
    max_workers: Option<NonZeroUsize>,
}

impl SlurmArguments {
    /// Fails if Slurm refuses the options. An existing node starts even while Slurm is down.
    pub(super) async fn check(&self, config: &Path) -> Result<(), Failure> {
        let Some(options) = self.slurm.as_ref().filter(|_| !config.exists()) else { return Ok(()) };
        check_slurm_options(options).await.map_err(Failure::usage)
    }

    /// Returns the tables for the configuration file.
    pub(super) fn render(&self) -> String {
        let Some(options) = &self.slurm else { return String::new() };
        let max = self.max_workers.map_or("# max = 10".to_owned(), |max| format!("max = {max}"));
        format!(
            "\n[provision]\n\
             # The maximum number of Slurm jobs, and how long one may be idle.\n\
             {max}\nidle = \"5m\"\n\
             # The names of the jobs and their workers start with this.\n\
             prefix = \"phalanx\"\n\n\
             [provision.slurm]\n\
             # The sbatch options of each job. Its worker runs any program, with this node's user and environment.\n\
             options = {}\n",
            serde_json::Value::from(&*options.text)
        )
    }

    /// Returns each flag, its key, and whether the two agree.
    pub(super) fn compare(&self, settings: &Settings) -> [(&'static str, &'static str, bool); 2] {
        let (words, max) = configured(settings).map(|(options, max)| (&options.words, max)).unzip();
        [
            (
                "--slurm",
                "provision.slurm.options",
                self.slurm.as_ref().is_none_or(|it| Some(&it.words) == words),
            ),
            ("--max-workers", "provision.max", self.max_workers.is_none_or(|it| Some(it.get()) == max)),
        ]
    }

    pub(super) fn is_given(&self) -> bool {
        self.slurm.is_some()
    }
}

fn configured(settings: &Settings) -> Option<(&SlurmOptions, usize)> {
    let provision = settings.provision.iter().find(|kind| kind.name.is_none())?;
    let ProviderSettings::Slurm(slurm) = &provision.provider else { return None };
    Some((&slurm.options, provision.limits.max))
}

/// Prints what the workers from Slurm allow.
pub(super) fn report(settings: &Settings) {
    if let Some((options, max)) = configured(settings) {
        errln!("While items wait, it requests up to {} with: sbatch {}", plural(max, "worker"), options.text);
        errln!(
            "They run any program as you, in this environment (--as-me), so trust everyone who may submit work."
        );
    }
}
