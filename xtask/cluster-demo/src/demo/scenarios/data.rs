//! The data scenario. All control nodes write objects and records while faults are injected. At the end, one
//! of them verifies every acknowledged write.

use std::time::Duration;

use crate::AnyError;
use crate::checks::Data;
use crate::cluster::WAIT_TIMEOUT;
use crate::demo::Demo;
use crate::protocol::{DataOrder, Order};

/// The timeout for the replicas to converge and for all writes to be verified.
const CHECK_TIMEOUT: Duration = Duration::from_secs(180);

impl Demo {
    /// Creates the set, and starts the writers on all control nodes.
    pub(crate) async fn begin_data(&mut self) -> Result<(), AnyError> {
        let Some(control) = self.cluster.available_controls().next().cloned().filter(|_| self.data.is_some())
        else {
            return Ok(());
        };
        self.processes.send(&control, &Order::Data(DataOrder::Create)).await?;
        self.run_until(WAIT_TIMEOUT, |demo| demo.data_satisfies(|data| data.created.is_some())).await?;
        if let Some(Err(error)) = self.data.as_ref().and_then(|data| data.created.as_ref()) {
            return Err(format!("cannot create the data set: {error}").into());
        }
        self.broadcast_data_order(&DataOrder::Write).await?;
        let writes =
            |demo: &Demo| demo.data_satisfies(|data| data.report().objects > 0 && data.report().records > 0);
        if !self.run_until(WAIT_TIMEOUT, writes).await? {
            return Err("no write of an object or record was acknowledged in time".into());
        }
        self.log_success("all control nodes are writing objects and records");
        Ok(())
    }

    /// Stops the writers, and has one control node verify every acknowledged write.
    pub(crate) async fn end_data(&mut self, timeout: Duration) -> Result<(), AnyError> {
        let Some(control) = self.cluster.available_controls().next().cloned().filter(|_| self.data.is_some())
        else {
            return Ok(());
        };
        self.broadcast_data_order(&DataOrder::Rest).await?;
        let stopped =
            |demo: &Demo| demo.data_satisfies(|data| data.have_stopped(demo.cluster.available_controls()));
        self.run_until(timeout, stopped).await?;
        let all = self.data.as_ref().map(|data| data.acknowledged.clone()).unwrap_or_default();
        self.processes.send(&control, &Order::Data(DataOrder::Check(all))).await?;
        self.run_until(CHECK_TIMEOUT, |demo| demo.data_satisfies(|data| data.checked.is_some())).await?;
        let Some(data) = &self.data else { return Ok(()) };
        let report = data.report();
        match data.checked.clone() {
            Some(Ok(_)) => self.log_success(&format!(
                "acknowledged: {} objects and {} records; lost: {} objects and {} records; duplicated: \
                 {} records",
                report.objects,
                report.records,
                report.objects_lost,
                report.records_lost,
                report.records_doubled
            )),
            Some(Err(error)) => self.log_error(&format!("cannot verify the data: {error}")),
            None => self.log_error("the verification of the data timed out"),
        }
        Ok(())
    }

    fn data_satisfies(&self, predicate: impl Fn(&Data) -> bool) -> bool {
        self.data.as_ref().is_none_or(predicate)
    }

    async fn broadcast_data_order(&mut self, order: &DataOrder) -> std::io::Result<()> {
        for control in self.cluster.available_controls().cloned().collect::<Vec<_>>() {
            self.processes.send(&control, &Order::Data(order.clone())).await?;
        }
        Ok(())
    }
}
