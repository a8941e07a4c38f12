//! Finds the holders that refer to a chunk which no node has.

use std::time::Duration;

use futures_util::future::join;
use phalanx_base::planted;
use phalanx_jobs::items::BatchId;
use tokio::time::sleep;

use super::Auditor;
use super::triggers::Topology;
use crate::model::backup::{Audit, AuditCursor};
use crate::store::NodeState;
use crate::store::disk::Concern;
use crate::store::maintenance::RETRY_INTERVAL;
use crate::store::policy::Site;

/// The work that may exceed the rate limit, so that a loss is reported promptly.
const BURST: Duration = Duration::from_secs(10);

impl Auditor {
    pub(super) async fn check_references(&self, cx: &NodeState, topology: &Topology) {
        let checks = async {
            loop {
                self.wait_for(|agenda| !agenda.checks.is_empty()).await;
                self.budget.wait(BURST).await;
                let first = self.agenda.borrow().checks.front().copied();
                if let Some((holder, cursor)) = first {
                    self.check_part(cx, topology, holder, cursor).await;
                }
            }
        };

        // A restore or a retry brings lost files back without changing the topology.
        let repetitions = async {
            loop {
                sleep(RETRY_INTERVAL).await;
                // Most of the burst stays for new losses.
                self.budget.wait(BURST / 10).await;
                self.repeat_failed_checks();
            }
        };
        join(checks, repetitions).await;
    }

    pub(super) fn repeat_failed_checks(&self) {
        self.agenda.send_modify(|agenda| {
            agenda.check_last(self.ledger.lost());
            agenda.check_last(Vec::from_iter(agenda.undecided.keys().copied()));
        });
    }

    async fn check_part(&self, cx: &NodeState, topology: &Topology, holder: BatchId, cursor: AuditCursor) {
        if cursor == AuditCursor::default() {
            self.agenda.send_modify(|agenda| {
                _ = agenda.suspects.entry(holder).and_modify(|has_begun| *has_begun = true)
            });
        }

        let outcome = self.budget.charge(cx.catalog.check_references(holder, cursor)).await;
        let is_recorded = match outcome {
            Ok(Audit::Continue(next)) => {
                return self.agenda.send_modify(|agenda| {
                    if let Some(check) = agenda.checks.iter_mut().find(|check| check.0 == holder) {
                        check.1 = next;
                    }
                });
            }
            Ok(Audit::Complete) => self.ledger.set_lost(holder, false).await,
            Ok(Audit::Missing) => planted!("loss-not-recorded") || self.ledger.set_lost(holder, true).await,
            Ok(Audit::Unknown) | Err(_) => false,
        };

        let needs_search = match outcome {
            Ok(Audit::Complete) => true,
            Ok(Audit::Missing) => self.agenda.send_if_modified(|agenda| agenda.searched.insert(holder)),
            _ => false,
        };
        if needs_search && cx.catalog.has_expired_files(holder) {
            self.signals().report(holder, Concern::Garbage);
        }
        let is_unavailable = outcome == Ok(Audit::Unknown) && !topology.sites.iter().all(Site::is_reachable);
        self.agenda.send_modify(|agenda| {
            agenda.checks.retain(|check| check.0 != holder);
            if agenda.suspects.remove(&holder) == Some(false) && outcome == Ok(Audit::Complete) {
                agenda.suspects.insert(holder, false);
                agenda.check_last([holder]);
            }
            if is_recorded {
                agenda.undecided.remove(&holder);
            } else {
                agenda.undecided.insert(holder, is_unavailable);
            }
        });
    }
}
