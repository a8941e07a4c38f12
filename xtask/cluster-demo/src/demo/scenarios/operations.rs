//! Drives the WebAssembly and container operations: starts them, waits for them to finish, and cleans up.

use std::time::Duration;

use crate::AnyError;
use crate::demo::{Demo, now};
use crate::protocol::Order;

/// The maximum number of unexplained failures to log. The first ones are the most informative.
const LOGGED_FAILURES_MAX: usize = 10;

impl Demo {
    /// Starts the operations that are due, and logs unexplained failures.
    pub(crate) async fn run_operations(&mut self) -> std::io::Result<()> {
        if !self.runs_operations {
            return Ok(());
        }
        for assignment in self.operations.begin(&self.cluster, now()) {
            let order = Order::Operate {
                number: assignment.number,
                worker: assignment.worker,
                operation: assignment.operation,
            };
            self.processes.send(&assignment.control, &order).await?;
        }
        for failure in std::mem::take(&mut self.operations.errors) {
            self.unexplained_failures += 1;
            if self.unexplained_failures <= LOGGED_FAILURES_MAX {
                self.log_error(&failure);
            }
        }
        Ok(())
    }

    /// Waits until every worker has completed every step and the final check, and stops starting operations.
    pub(crate) async fn end_operations(&mut self, timeout: Duration) -> Result<(), AnyError> {
        self.run_until(timeout, |demo| demo.operations.is_done(&demo.cluster)).await?;
        self.operations.close();
        self.run_until(timeout, |demo| demo.operations.is_done(&demo.cluster) && demo.operations.is_idle())
            .await?;
        self.runs_operations = false;
        if let Some(containers) = &self.operations.containers {
            let ended = containers.report.ended();
            self.log_success(&format!("{ended} containers exited as expected"));
        }
        if let Some(modules) = &self.operations.modules {
            let report = &modules.report;
            let (calls, pushed, workers) = (report.calls, report.modules_pushed, report.workers_checked);
            self.log_success(&format!(
                "{calls} WebAssembly calls verified, {pushed} modules pushed, {workers} workers checked"
            ));
        }
        Ok(())
    }

    /// Counts and removes the containers that remain after all workers have exited.
    pub(crate) async fn clear_containers(&mut self) {
        let (Some(daemon), Some(containers)) = (&self.daemon, &mut self.operations.containers) else {
            return;
        };
        match daemon.clear().await {
            Ok(left) => {
                for (worker, count) in left {
                    let stopped_gracefully = self.cluster.workers.contains(&worker);
                    let report = &mut containers.report;
                    *(if stopped_gracefully { &mut report.left } else { &mut report.left_by_kill }) += count;
                }
            }
            Err(error) => self
                .log_error(&format!("cannot remove the demo's containers from the Docker daemon: {error}")),
        }
    }
}
