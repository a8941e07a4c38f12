//! The machines that the provisioner has started and not stopped.

use std::collections::BTreeSet;

use bytes::Bytes;
use phalanx_base::NodeId;
use phalanx_node_core::internal::{RecordError, RecordTable, Records, Write};

/// The table of machines, keyed by the name of each machine's worker. The values are empty.
pub(super) const TABLE: RecordTable = RecordTable::new("machines");

/// A record that every addition rewrites, so that two concurrent additions conflict. No worker can have this
/// name.
const LAST_ADDITION: &str = "#";

/// A record with which the provisioner reports to the other control nodes why it has no further workers. Each kind but
/// the first has its own, whose key continues with its prefix.
const DELAY: &str = "#delay";

/// A handle to the recorded machines.
pub struct MachineTable(Records);

phalanx_base::opaque_debug!(MachineTable);

impl MachineTable {
    pub(crate) fn new(records: Records) -> Self {
        Self(records)
    }

    /// Returns this node's copy of the table.
    pub fn list(&self) -> BTreeSet<NodeId> {
        self.0.list(TABLE).into_iter().filter_map(|(name, _)| NodeId::new(&name).ok()).collect()
    }

    /// Records a machine durably, and returns `true`, unless `max` machines already match `is_counted`.
    pub async fn add(
        &self,
        worker: &NodeId,
        max: usize,
        is_counted: impl Fn(&NodeId) -> bool,
    ) -> Result<bool, RecordError> {
        let prepare = || {
            let revision = self.0.get(TABLE, LAST_ADDITION).map(|record| record.revision);
            if self.list().into_iter().filter(&is_counted).count() >= max {
                return Ok::<_, RecordError>((Write::new(), false));
            }
            let write = Write::new().if_revision(TABLE, LAST_ADDITION, revision);
            Ok((
                write.put(TABLE, LAST_ADDITION, Bytes::new()).put(TABLE, worker.as_str(), Bytes::new()),
                true,
            ))
        };
        self.0.update(prepare).await
    }

    /// Returns this node's copy of the provisioner's report, which is empty if there is none.
    pub fn delay(&self, kind: &str) -> Bytes {
        self.0.get(TABLE, &format!("{DELAY}{kind}")).map(|record| record.value).unwrap_or_default()
    }

    /// Replaces the provisioner's report, if it has changed.
    pub async fn set_delay(&self, kind: &str, report: Bytes) -> Result<(), RecordError> {
        if report == self.delay(kind) {
            return Ok(());
        }
        self.0.commit(Write::new().put(TABLE, &format!("{DELAY}{kind}"), report)).await.map(drop)
    }

    /// Removes the record of a machine that no longer exists.
    pub async fn remove(&self, worker: &NodeId) -> Result<(), RecordError> {
        self.0.commit(Write::new().delete(TABLE, worker.as_str())).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;
    use crate::{Control, Secret};

    #[tokio::test]
    async fn concurrent_additions_do_not_exceed_the_maximum() {
        let control =
            Control::builder("media", Secret::random()).listen("127.0.0.1:0").start().await.unwrap();
        control.wait_ready().await.unwrap();
        let machines = control.machines();
        let workers: Vec<NodeId> = (0..8).map(|number| format!("auto-{number}").parse().unwrap()).collect();
        let added = join_all(workers.iter().map(|worker| machines.add(worker, 3, |_| true))).await;
        assert_eq!(added.iter().filter(|added| **added == Ok(true)).count(), 3, "{added:?}");
        assert_eq!(machines.list().len(), 3);

        let first = machines.list().pop_first().unwrap();
        machines.remove(&first).await.unwrap();
        assert_eq!(machines.add(&first, 3, |_| true).await, Ok(true));
    }
}
