//! Starts, stops and lists machines, with the operator's programs or with Slurm.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use phalanx::NodeId;
use phalanx_base::sorted::SortedMap;
use zeroize::Zeroizing;

use super::plan::Status;
use super::program::{self, Failure};
use super::slurm::Slurm;
use super::token::Tokens;
use crate::config::ProvisionPrograms as Programs;

/// The number of characters that are kept of a line from the `status` program.
const LINE_MAX: usize = 300;

pub(super) enum Provider {
    Programs { programs: Programs, cluster: String },
    Slurm(Box<Slurm>),
}

impl Provider {
    pub(super) async fn start(&mut self, worker: &NodeId, tokens: &Tokens) -> Result<(), Failure> {
        match self {
            Self::Programs { programs, cluster } => {
                let mut input = Zeroizing::new(String::new());
                if programs.is_temporary {
                    *input = tokens.issue(false).await?.expose() + "\n";
                }
                program::run(command(&programs.start, Some(worker), cluster), &input).await.map(drop)
            }
            Self::Slurm(slurm) => slurm.submit(worker, tokens).await,
        }
    }

    pub(super) async fn stop(&self, worker: &NodeId) -> Result<(), Failure> {
        let command = match self {
            Self::Programs { programs, cluster } => command(&programs.stop, Some(worker), cluster),
            Self::Slurm(_) => Slurm::cancellation(worker),
        };
        program::run(command, "").await.map(drop)
    }

    /// Returns the status of each of the `workers`' machines, or nothing if the provider reports none.
    pub(super) async fn status(
        &mut self,
        workers: &BTreeSet<NodeId>,
        tokens: &Tokens,
    ) -> Result<SortedMap<NodeId, Status>, Failure> {
        let mut listed = match self {
            Self::Programs { programs: Programs { status: Some(status), .. }, cluster } => {
                let output = program::run(command(status, None, cluster), "").await?;
                parse(output.complete_stdout()?).map_err(Failure::not_run)?
            }
            Self::Programs { .. } => return Ok(SortedMap::new()),
            Self::Slurm(slurm) => slurm.status(workers, tokens).await?,
        };
        Ok(workers
            .iter()
            .map(|it| (it.clone(), listed.remove(it.as_str()).unwrap_or(Status::Unlisted)))
            .collect())
    }
}

fn command(path: &Path, worker: Option<&NodeId>, cluster: &str) -> Command {
    let mut command = program::command(path);
    command.env("PHALANX_CLUSTER", cluster).env("PHALANX_ROLE", "worker");
    command.envs(worker.map(|worker| ("PHALANX_NODE", worker.as_str())));
    command
}

/// Parses the output of a `status` program. One invalid line fails it all, because an unlisted machine is stopped.
fn parse(output: &str) -> Result<SortedMap<String, Status>, String> {
    let entry = |line: String| {
        let line: String = line.chars().take(LINE_MAX).collect();
        let mut words = line.splitn(3, ' ');
        let [name, state, reason] = [(); 3].map(|()| words.next().unwrap_or_default().to_owned());
        match state.as_str() {
            "pending" => Ok((name, Status::Pending(reason))),
            "running" => Ok((name, Status::Running)),
            "ended" => Ok((name, Status::Ended(reason))),
            "preempted" => Ok((name, Status::Preempted)),
            _ => Err(format!(
                "provision.status printed {line:?}, not NAME pending|running|ended|preempted [REASON]"
            )),
        }
    };
    output.lines().map(program::one_line).filter(|line| !line.is_empty()).map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_lines_are_parsed_or_all_refused() {
        let listed = parse("a\tpending  no quota\r\n\nb running\nc ended").unwrap();
        let expected =
            [Status::Pending("no quota".to_owned()), Status::Running, Status::Ended(String::new())];
        assert_eq!(Vec::from_iter(listed.into_values()), expected);
        assert!(parse("a running\nplease log in").unwrap_err().contains("please log in"));
    }
}
