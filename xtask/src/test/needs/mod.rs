//! The needs that a test can declare with `#[ignore = "needs: …"]`, and whether this machine meets them.

pub(super) mod machine;
pub(super) mod python;
pub(super) mod servers;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Probes each need once.
#[derive(Debug)]
pub(super) struct Needs {
    target: PathBuf,
    obstacles: BTreeMap<String, Option<String>>,
}

impl Needs {
    pub(super) fn new(target: &Path) -> Self {
        Self { target: target.to_owned(), obstacles: BTreeMap::new() }
    }

    /// Returns what this machine lacks for `need` and how to get it, or `None` if it lacks nothing.
    pub(super) fn obstacle(&mut self, need: &str) -> Result<Option<String>, String> {
        if let Some(known) = self.obstacles.get(need) {
            return Ok(known.clone());
        }

        let obstacle = self.probe(need)?;
        self.obstacles.insert(need.to_owned(), obstacle.clone());
        Ok(obstacle)
    }

    fn probe(&self, need: &str) -> Result<Option<String>, String> {
        if let Some(server) = servers::find(need) {
            return Ok(server.obstacle());
        }
        if let Some(capability) = machine::find(need) {
            return Ok(capability.obstacle());
        }
        if let Some(tool) = python::find(need) {
            return Ok(tool.obstacle(&self.target));
        }
        Err(format!("the need {need:?} is unknown; correct it, or add it in xtask/src/test/needs"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_tool_is_named_and_unknown_need_is_refused() {
        let mut needs = Needs::new(Path::new("/nonexistent"));
        assert!(needs.obstacle("schemathesis").unwrap().unwrap().contains("schemathesis"));
        assert!(needs.obstacle("shemathesis").is_err());
    }
}
