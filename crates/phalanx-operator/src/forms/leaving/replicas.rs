//! The replicas that a worker still holds.

use std::collections::BTreeMap;

use phalanx::provision::stores_replicas;
use phalanx::{NodeInfo, WorkerHandle};
use phalanx_data::wire::{CopyAnswer, CopyQuestion, NAMES_MAX};
use phalanx_data::{Copies, PARTS, Part, SetName};
use serde_json::{Value, json};

use crate::api::Context;
use crate::forms::ApiError;
use crate::{Calls, Liveness};

/// The maximum number of shards per set that a message lists.
const NAMED_MAX: usize = 10;

/// The maximum number of pages to read from a worker's replica report: enough for every shard of 1,000 sets.
const PAGES_MAX: usize = 1_000 * PARTS as usize / NAMES_MAX + 1;

/// The shards of each set that a worker holds.
#[derive(Debug, Default)]
pub(super) struct Replicas(BTreeMap<SetName, Vec<Part>>);

impl Replicas {
    /// Returns the replicas that a worker holds, according to the control node. If the control node lists
    /// none, the worker is asked too, because the control node may be out of date.
    ///
    /// An empty result is reliable: if a node that might know of replicas does not respond, this returns an
    /// error.
    pub(super) async fn query(
        cx: &Context,
        calls: &Calls,
        worker: &WorkerHandle,
        info: &NodeInfo,
    ) -> Result<Self, ApiError> {
        let placed = calls.data_parts_at(worker.id()).await?;
        if !placed.is_empty() || !stores_replicas(&info.classes) {
            return Ok(Self(placed));
        }
        let stored = Self::stored(worker).await?;
        if stored.is_empty() {
            check_control_nodes(cx).await?;
        }
        Ok(stored)
    }

    /// Returns shards that have entries on the worker's disk. The result can be incomplete, because the
    /// worker's report is read only up to the first page that lists such a shard.
    async fn stored(worker: &WorkerHandle) -> Result<Self, ApiError> {
        let (mut stored, mut after) = (Self::default(), None);
        for _ in 0..PAGES_MAX {
            let response = worker.request::<Copies>(CopyQuestion::Report { after }).await;
            let response = response.map_err(|error| ApiError::of_call(&error, ToString::to_string))?;
            let CopyAnswer::Report { copies: replicas, .. } = response else { break };
            for replica in replicas.iter().filter(|replica| replica.size.entries > 0) {
                stored.0.entry(replica.of.set.clone()).or_default().push(replica.of.part);
            }
            if replicas.len() < NAMES_MAX || !stored.is_empty() {
                return Ok(stored);
            }
            after = replicas.last().map(|replica| replica.of.clone());
        }
        Err(ApiError::failed("the worker sent an invalid replica report"))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn to_json(&self) -> Value {
        let shards = |shards: &Vec<Part>| shards.iter().map(|shard| shard.number()).collect::<Vec<u8>>();
        let sets: BTreeMap<&str, Vec<u8>> =
            self.0.iter().map(|(set, of)| (set.as_str(), shards(of))).collect();
        json!({"data": sets})
    }
}

/// Checks that the connected control node's view of replica placement is complete. Fails if another control
/// node may have placed replicas without its knowledge.
async fn check_control_nodes(cx: &Context) -> Result<(), ApiError> {
    let status = cx.status().await?;
    let name = &status.node.node;
    let control = match &status.part {
        crate::Part::Control(control) if status.ready && control.majority => control,
        _ => return Err(ApiError::failed(format!("{name} is {}", status.explanation))),
    };
    let unreachable = cx.nodes().await?.silent;
    let mut live = control
        .members
        .iter()
        .filter(|member| matches!(member.liveness, Liveness::Alive | Liveness::Suspect));
    match live.find(|member| unreachable.contains(&member.node.node)) {
        Some(member) => Err(ApiError::failed(format!("control node {} does not respond", member.node.node))),
        None => Ok(()),
    }
}

impl std::fmt::Display for Replicas {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.0.is_empty() {
            return f.write_str("no data is left");
        }
        for (number, (set, shards)) in self.0.iter().enumerate() {
            let named: Vec<String> = shards.iter().take(NAMED_MAX).map(Part::to_string).collect();
            let more = if shards.len() > NAMED_MAX { ", …" } else { "" };
            let separator = if number == 0 { "" } else { "; " };
            let (noun, verb) = if shards.len() == 1 { ("shard", "is") } else { ("shards", "are") };
            write!(
                f,
                "{separator}{} {noun} of {set} {verb} left ({}{more})",
                shards.len(),
                named.join(", ")
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_shards_are_listed() {
        let shards: Vec<Part> = Part::all().take(12).collect();
        let left = Replicas([("photos".parse().unwrap(), shards)].into());
        assert_eq!(left.to_string(), "12 shards of photos are left (0, 1, 2, 3, 4, 5, 6, 7, 8, 9, …)");
        assert_eq!(left.to_json()["data"]["photos"].as_array().unwrap().len(), 12);
    }
}
