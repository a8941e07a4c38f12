//! The simulator's command-line options.

use std::path::PathBuf;

pub(crate) const USAGE: &str = "cargo xtask sim [OPTIONS]

  --seeds N        number of seeds to run (default 20)
  --seed S         first seed (default 1); use with --seeds 1 to replay a run
  --minutes M      simulated minutes per seed (default 10); the last two have no faults
  --scenario NAME  which faults to inject (default soak); see --list
  --only N,N,…     inject only these episodes of the fault schedule, to replay a shrunk failure
  --twice          run each seed again in another process, and compare the trace hashes
  --mutants        inject bugs into the framework one at a time, and count the seeds needed to find each
  --mutant NAME    inject only this bug; may be repeated
  --jobs N         number of processes (default: one per core)
  --json FILE      write the results to this file
  --list           list the scenarios and mutants
  --help           print this help";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) seeds: u64,
    pub(crate) first: u64,
    pub(crate) minutes: u64,
    pub(crate) scenario: String,
    pub(crate) only: Option<String>,
    pub(crate) twice: bool,
    pub(crate) mutants: bool,
    pub(crate) mutant: Vec<String>,
    pub(crate) jobs: usize,
    pub(crate) json: Option<PathBuf>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            seeds: 20,
            first: 1,
            minutes: 10,
            scenario: "soak".to_owned(),
            only: None,
            twice: false,
            mutants: false,
            mutant: Vec::new(),
            jobs: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
            json: None,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Command {
    Run(Options),
    /// Runs as a child process, which reads seeds from stdin and writes results to stdout.
    Child(Options),
    List,
    Help,
}

/// The minimum length of a run: one minute of faults, plus the quiet period.
const MINUTES_MIN: u64 = 3;

pub(crate) fn parse(arguments: impl IntoIterator<Item = String>) -> Result<Command, String> {
    let mut options = Options::default();
    let mut child = false;
    let mut arguments = arguments.into_iter();
    while let Some(argument) = arguments.next() {
        let mut value = || arguments.next().ok_or_else(|| format!("{argument} needs a value"));
        match argument.as_str() {
            "--seeds" => options.seeds = number(&argument, &value()?)?.max(1),
            "--seed" => options.first = number(&argument, &value()?)?,
            "--minutes" => options.minutes = number(&argument, &value()?)?.max(MINUTES_MIN),
            "--scenario" => options.scenario = value()?,
            "--only" => options.only = Some(value()?),
            "--twice" => options.twice = true,
            "--mutants" => options.mutants = true,
            "--mutant" => options.mutant.push(value()?),
            "--jobs" => options.jobs = usize::try_from(number(&argument, &value()?)?.max(1)).unwrap_or(1),
            "--json" => options.json = Some(value()?.into()),
            "--child" => child = true,
            "--list" => return Ok(Command::List),
            "--help" | "-h" => return Ok(Command::Help),
            unknown => return Err(format!("unknown argument {unknown:?}; see --help")),
        }
    }
    options.mutants |= !options.mutant.is_empty();
    Ok(if child { Command::Child(options) } else { Command::Run(options) })
}

fn number(name: &str, text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("{name} needs a number, not {text:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Command, String> {
        parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn replay_options_select_one_seed() {
        let Ok(Command::Run(options)) = parsed("--seeds 1 --seed 41 --minutes 10") else {
            panic!("expected a run command")
        };
        assert_eq!((options.seeds, options.first, options.minutes), (1, 41, 10));
    }

    #[test]
    fn naming_a_mutant_enables_mutants() {
        let Ok(Command::Run(options)) = parsed("--mutant equal-fence") else {
            panic!("expected a run command")
        };
        assert!(options.mutants);
    }

    #[test]
    fn invalid_arguments_are_reported() {
        assert!(parsed("--seeds").unwrap_err().contains("needs a value"));
        assert!(parsed("--seeds many").unwrap_err().contains("needs a number"));
        assert!(parsed("--sneeze").unwrap_err().contains("--sneeze"));
    }
}
