//! Starts, feeds and stops the workload: the files, and the tasks that emit events.

use super::Demo;
use crate::AnyError;
use crate::options::{Options, Scenario};
use crate::protocol::Order;
use crate::work::{Uploads, Work};

/// How the files reach the workers.
pub(super) enum Workload {
    /// The cluster has not formed yet, or the demo is ending.
    Idle,
    Uploads(Uploads),
    /// The task that submits the batches.
    Batches(tokio::task::JoinSet<()>),
}

impl Demo {
    pub(super) async fn start_workload(&mut self, options: &Options, work: Work) -> std::io::Result<()> {
        if !self.drivers.has_operators {
            self.log("to add durable batches and the web dashboard, run with --with batches,dashboard");
        }

        #[cfg(feature = "services")]
        {
            let connector = super::connector::Connector::new(self.secret.clone(), self.peers.subscribe());
            let connector = std::sync::Arc::new(connector);
            if options.scenarios.contains(&Scenario::Dashboard) {
                self.open_dashboard(connector.clone()).await?;
            }

            if options.scenarios.contains(&Scenario::Batches) {
                let mut submitter = tokio::task::JoinSet::new();
                submitter.spawn(crate::work::BatchSubmitter::new(work).run(move || {
                    let connector = connector.clone();
                    async move { Ok(connector.client().await?) }
                }));
                self.workload = Workload::Batches(submitter);
                return Ok(());
            }
        }

        self.workload = Workload::Uploads(Uploads::new(work));
        Ok(())
    }

    /// Starts the dashboard. In live mode, also opens it in a browser.
    #[cfg(feature = "services")]
    async fn open_dashboard(
        &mut self,
        connector: std::sync::Arc<super::connector::Connector>,
    ) -> std::io::Result<()> {
        let dashboard = super::dashboard::Dashboard::open(connector).await?;
        if self.screen.is_some() {
            self.log(&format!("dashboard: {}", dashboard.link));
            // If no browser opens, the user can still follow the logged link.
            let _ = dashboard.show(self.directory.path());
        }
        self.dashboard = Some(dashboard);
        Ok(())
    }

    /// Stops the workload, so that no batch is removed meanwhile, and records the dashboard for the report.
    pub(super) async fn stop_workload(&mut self) -> Result<(), AnyError> {
        if let Workload::Batches(mut submitter) = std::mem::replace(&mut self.workload, Workload::Idle) {
            submitter.shutdown().await;
        }

        #[cfg(feature = "services")]
        if let Some(taking) = self.dashboard.as_ref().map(|dashboard| dashboard.record()) {
            while !taking.is_finished() {
                self.step().await?;
            }
            self.record = Some(taking.await?);
        }
        Ok(())
    }

    /// Keeps the control nodes busy, and logs when the files stall or resume.
    pub(super) async fn tend_workload(&mut self) -> std::io::Result<()> {
        let orders = match &mut self.workload {
            Workload::Idle => return Ok(()),
            Workload::Uploads(uploads) => uploads.orders(&self.cluster),
            Workload::Batches(_) => Vec::new(),
        };
        for (control, order) in orders {
            self.processes.send(&control, &order).await?;
        }

        let stall = self.work.borrow().stall().map(str::to_owned);
        if stall != self.stall {
            match &stall {
                Some(reason) => self.log_error(&format!("the files are not being processed: {reason}")),
                None => self.log_success("the files are being processed again"),
            }
            self.stall = stall;
        }
        self.order_events().await
    }

    /// Keeps one task that emits events running per control node.
    async fn order_events(&mut self) -> std::io::Result<()> {
        let cluster = &mut self.cluster;
        let idle = cluster.available_controls().find(|control| !cluster.emitting.contains(*control));
        let Some(control) = idle.cloned() else { return Ok(()) };
        self.tasks_ordered += 1;
        let workers = cluster.workers.iter().filter(|worker| cluster.host(worker).is_some());
        let Some(worker) = workers.cycle().nth(self.tasks_ordered % cluster.workers.len().max(1)).cloned()
        else {
            return Ok(());
        };
        cluster.emitting.insert(control.clone());
        self.processes.send(&control, &Order::Emit { worker }).await
    }
}
