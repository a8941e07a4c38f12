//! Routes each message from a node to the part of the demo that tracks it. The end of a node's output means
//! that the node has exited.

use super::process::Said;
use super::{Demo, now};
use crate::AnyError;
use crate::cluster::Awaited;
use crate::protocol::Notice;

impl Demo {
    pub(super) async fn handle(&mut self, Said { node, notice }: Said) -> Result<(), AnyError> {
        match notice {
            Some(Notice::Shipped { number, result }) => self.work.handle_shipped(number, &result),
            Some(Notice::Done { number, result }) => self.errands.handle(number, result, &self.board),
            Some(Notice::JobApplied { result }) => {
                if let Some(job) = &mut self.job {
                    job.applied = Some(result);
                }
            }
            Some(Notice::Job(seen)) => {
                let is_at_rest = self.is_at_rest();
                if let Some(job) = &mut self.job {
                    job.handle(seen, &self.board, is_at_rest);
                }
            }
            Some(Notice::Topics(said)) => self.handle_topics(&node, said),
            Some(Notice::Data(said)) => {
                if let Some(data) = &mut self.data {
                    data.handle(&node, said);
                }
            }
            Some(Notice::Complained { line }) => self.complain(&format!("{node} stderr: {line}")),
            Some(notice) => self.board.handle(now(), &node, notice),
            None => self.handle_exit(&node).await?,
        }
        Ok(())
    }

    /// Handles the exit of a node's process. Killed nodes are ignored, because they were already removed from
    /// the cluster state.
    async fn handle_exit(&mut self, node: &str) -> Result<(), AnyError> {
        let (is_control, is_worker) = (self.board.controls.contains(node), self.board.workers.contains(node));
        if !is_control && !is_worker {
            return Ok(());
        }
        self.board.exited(now(), node);
        self.changed_at = now();
        let in_order = self.processes.reap(node).await;
        self.remember(node);
        if in_order && let Some(leave) = self.leaves.get_mut(node) {
            let moved =
                leave.hosted.iter().filter(|worker| self.board.is_hosted_beside(worker, node)).count();
            leave.moved_before_exit = Some(moved);
            let all = leave.hosted.len();
            self.say(&format!("{node} exited; {moved} of its {all} workers had already moved"));
        } else {
            self.findings.ended_by_themselves += 1;
            self.complain(&format!("{node} exited unexpectedly"));
            self.errands.killed(now());
            if is_control {
                self.board.control_crashed(node);
            }
        }
        self.node_lost(node);
        if is_control {
            self.control_gone(node);
            if self.takes_keys {
                self.watch(Awaited::Balanced);
            }
        } else {
            self.board.worker_gone(node);
            self.tell_workers().await?;
        }
        Ok(())
    }
}
