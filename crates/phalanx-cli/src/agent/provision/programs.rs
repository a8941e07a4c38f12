//! Starts, stops and lists machines with the operator's programs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use phalanx::NodeId;
use phalanx::provision::{MachineStatus as Status, Provider, ProvisionError};
use phalanx_base::sorted::SortedMap;
use zeroize::Zeroizing;

use super::program::{self, Failure};
use super::token::Tokens;
use crate::config::ProvisionPrograms;

/// The number of characters that are kept of a line from the `status` program.
const LINE_MAX: usize = 300;

pub(super) struct Programs {
    pub(super) paths: ProvisionPrograms,
    pub(super) cluster: String,
    /// The name of the kind, unless it is the first.
    pub(super) kind: Option<String>,
    pub(super) tokens: Tokens,
}

impl Programs {
    fn command(&self, path: &Path, worker: Option<&NodeId>) -> Command {
        let mut command = program::command(path);
        command.env("PHALANX_CLUSTER", &self.cluster).env("PHALANX_ROLE", "worker");
        command.envs(worker.map(|worker| ("PHALANX_NODE", worker.as_str())));
        command.envs(self.kind.as_ref().map(|kind| ("WORKER_KIND", kind)));
        command
    }
}

impl Provider for Programs {
    async fn start(&mut self, worker: &NodeId) -> Result<(), ProvisionError> {
        let mut input = Zeroizing::new(String::new());
        if self.paths.is_temporary {
            *input = self.tokens.issue(false).await?.expose() + "\n";
        }
        program::run(self.command(&self.paths.start, Some(worker)), &input).await?;
        Ok(())
    }

    async fn stop(&mut self, worker: &NodeId) -> Result<(), ProvisionError> {
        program::run(self.command(&self.paths.stop, Some(worker)), "").await?;
        Ok(())
    }

    fn reports_status(&self) -> bool {
        self.paths.status.is_some()
    }

    async fn status(
        &mut self,
        workers: &BTreeSet<NodeId>,
    ) -> Result<BTreeMap<NodeId, Status>, ProvisionError> {
        let path =
            self.paths.status.as_ref().ok_or_else(|| ProvisionError::new("provision.status is not set"))?;
        let output = program::run(self.command(path, None), "").await?;

        let mut listed = parse(output.complete_stdout()?).map_err(Failure::not_run)?;
        Ok(workers.iter().filter_map(|it| Some((it.clone(), listed.remove(it.as_str())?))).collect())
    }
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
