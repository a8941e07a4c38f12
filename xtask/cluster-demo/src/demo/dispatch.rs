//! Routes each message from a node to the part of the demo that tracks it. The end of a node's output means
//! that the node has exited.

use super::process::NodeMessage;
use super::{Demo, now};
use crate::AnyError;
use crate::cluster::Condition;
use crate::protocol::Notice;

impl Demo {
    pub(super) async fn handle_message(
        &mut self,
        NodeMessage { node, notice }: NodeMessage,
    ) -> Result<(), AnyError> {
        match notice {
            Some(Notice::Shipped { number, result }) => self.work.handle_shipped(number, &result),
            Some(Notice::Done { number, result }) => self.operations.handle(number, result, &self.cluster),
            Some(Notice::JobApplied { result }) => {
                if let Some(job) = &mut self.job {
                    job.applied = Some(result);
                }
            }
            Some(Notice::Job(seen)) => {
                let is_at_rest = self.is_stable();
                if let Some(job) = &mut self.job {
                    job.handle(seen, &self.cluster, is_at_rest);
                }
            }
            Some(Notice::Topics(notice)) => self.handle_topics(&node, notice),
            Some(Notice::Data(notice)) => {
                if let Some(data) = &mut self.data {
                    data.handle(&node, notice);
                }
            }
            Some(Notice::Complained { line }) => self.log_error(&format!("{node} stderr: {line}")),
            Some(notice) => self.cluster.handle(now(), &node, notice),
            None => self.handle_exit(&node).await?,
        }
        Ok(())
    }

    /// Handles the exit of a node's process. Killed nodes are ignored, because they were already removed from
    /// the cluster state.
    async fn handle_exit(&mut self, node: &str) -> Result<(), AnyError> {
        let (is_control, is_worker) =
            (self.cluster.controls.contains(node), self.cluster.workers.contains(node));
        if !is_control && !is_worker {
            return Ok(());
        }
        self.cluster.exited(now(), node);
        self.changed_at = now();
        let is_graceful = self.processes.reap(node).await;
        self.record_departure(node);
        if is_graceful && let Some(leave) = self.leaves.get_mut(node) {
            let moved =
                leave.hosted.iter().filter(|worker| self.cluster.is_hosted_elsewhere(worker, node)).count();
            leave.moved_before_exit = Some(moved);
            let all = leave.hosted.len();
            self.log(&format!("{node} exited; {moved} of its {all} workers had already moved"));
        } else {
            self.findings.ended_by_themselves += 1;
            self.log_error(&format!("{node} exited unexpectedly"));
            self.operations.killed(now());
            if is_control {
                self.cluster.control_crashed(node);
            }
        }
        self.node_lost(node);
        if is_control {
            self.control_gone(node);
            if self.accepts_keys {
                self.watch(Condition::Balanced);
            }
        } else {
            self.cluster.worker_gone(node);
            self.broadcast_workers().await?;
        }
        Ok(())
    }
}
