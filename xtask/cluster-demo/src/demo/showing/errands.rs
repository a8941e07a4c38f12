//! Drives the WebAssembly and container operations: starts them, waits for them to finish, and cleans up.

use std::time::Duration;

use crate::AnyError;
use crate::demo::{Demo, now};
use crate::protocol::Order;

/// The maximum number of unexplained failures to log. The first ones are the most informative.
const COMPLAINTS_MAX: usize = 10;

impl Demo {
    /// Starts the operations that are due, and logs unexplained failures.
    pub(crate) async fn run_errands(&mut self) -> std::io::Result<()> {
        if !self.does_errands {
            return Ok(());
        }
        for sent in self.errands.begin(&self.board, now()) {
            let order = Order::Errand { number: sent.number, worker: sent.worker, errand: sent.errand };
            self.processes.order(&sent.control, &order).await?;
        }
        for complaint in std::mem::take(&mut self.errands.complaints) {
            self.complaints += 1;
            if self.complaints <= COMPLAINTS_MAX {
                self.complain(&complaint);
            }
        }
        Ok(())
    }

    /// Waits until every worker has completed every step and the final check, and stops starting operations.
    pub(crate) async fn end_errands(&mut self, patience: Duration) -> Result<(), AnyError> {
        self.pump_until(patience, |demo| demo.errands.is_done(&demo.board)).await?;
        self.errands.close();
        self.pump_until(patience, |demo| demo.errands.is_done(&demo.board) && demo.errands.is_idle()).await?;
        self.does_errands = false;
        if let Some(containers) = &self.errands.containers {
            let ended = containers.found.ended();
            self.check(&format!("{ended} containers exited as expected"));
        }
        if let Some(modules) = &self.errands.modules {
            let found = &modules.found;
            let (calls, pushed, workers) = (found.calls, found.modules_pushed, found.workers_checked);
            self.check(&format!(
                "{calls} WebAssembly calls verified, {pushed} modules pushed, {workers} workers checked"
            ));
        }
        Ok(())
    }

    /// Counts and removes the containers that remain after all workers have exited.
    pub(crate) async fn clear_containers(&mut self) {
        let (Some(daemon), Some(containers)) = (&self.daemon, &mut self.errands.containers) else { return };
        match daemon.clear().await {
            Ok(left) => {
                for (worker, count) in left {
                    let ended_in_order = self.board.workers.contains(&worker);
                    let found = &mut containers.found;
                    *(if ended_in_order { &mut found.left } else { &mut found.left_by_kill }) += count;
                }
            }
            Err(error) => {
                self.complain(&format!("cannot remove the demo's containers from the Docker daemon: {error}"))
            }
        }
    }
}
