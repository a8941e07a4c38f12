//! Reports that this node's disk has lost writes, as a conflict that stays until an operator clears it.

use std::time::Duration;

use tokio::time::sleep;

use super::Driver;
use crate::command::{Command, Outcome, Proposal};
use crate::message::{Request, Response};
use crate::storage::CONFLICTS;
use crate::transaction::Transaction;

/// The prefix, before a node's name, of the conflict that reports damage to the node's files.
pub const DISK_DAMAGE: &str = "damaged/";

const RETRY_DELAY: Duration = Duration::from_secs(5);

impl Driver {
    /// Starts to write the conflict, if one is due and there is a leader.
    pub(super) fn report_damage(&mut self) {
        let (Some(unix_ms), None) = (self.replica.damaged_at, &self.damage_report) else { return };
        let facts = self.route.borrow().facts.clone();
        let (Some(leader), Some(group)) = (facts.leader, facts.group) else { return };
        let (shared, storage) = (self.shared.clone(), self.replica.storage.clone());
        let key = format!("{CONFLICTS}{unix_ms}/{DISK_DAMAGE}{}", shared.client.me);
        let commands = vec![Command::Transaction(Transaction::new().put(key, ""))];
        let proposal = Proposal { client: shared.entropy.bits64(), sequence: 1, commands };
        self.damage_report = Some(Box::pin(async move {
            if let Ok(Response::Committed { outcomes, .. }) =
                shared.request(&leader, Request::Propose { group, proposal }).await
                && let [Outcome::Committed { .. }] = outcomes[..]
                && storage.run(|storage| storage.write(|writer| writer.set_loss(false))).await.is_ok()
            {
                return true;
            }
            sleep(RETRY_DELAY).await;
            false
        }));
    }
}
