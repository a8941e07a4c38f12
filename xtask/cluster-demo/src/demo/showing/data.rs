//! The data scenario. All control nodes write objects and records while faults are injected. At the end, one
//! of them verifies every acknowledged write.

use std::time::Duration;

use crate::AnyError;
use crate::cluster::PATIENCE;
use crate::demo::Demo;
use crate::protocol::{DataOrder, Order};
use crate::shown::Data;

/// The timeout for the replicas to converge and for all writes to be verified.
const CHECK_PATIENCE: Duration = Duration::from_secs(180);

impl Demo {
    /// Creates the set, and starts the writers on all control nodes.
    pub(crate) async fn begin_data(&mut self) -> Result<(), AnyError> {
        let Some(control) = self.board.fit_controls().next().cloned().filter(|_| self.data.is_some()) else {
            return Ok(());
        };
        self.processes.order(&control, &Order::Data(DataOrder::Create)).await?;
        self.pump_until(PATIENCE, |demo| demo.of_data(|data| data.created.is_some())).await?;
        if let Some(Err(error)) = self.data.as_ref().and_then(|data| data.created.as_ref()) {
            return Err(format!("cannot create the data set: {error}").into());
        }
        self.order_data(&DataOrder::Write).await?;
        let writes = |demo: &Demo| demo.of_data(|data| data.found().objects > 0 && data.found().records > 0);
        if !self.pump_until(PATIENCE, writes).await? {
            return Err("no write of an object or record was acknowledged in time".into());
        }
        self.check("all control nodes are writing objects and records");
        Ok(())
    }

    /// Stops the writers, and has one control node verify every acknowledged write.
    pub(crate) async fn end_data(&mut self, patience: Duration) -> Result<(), AnyError> {
        let Some(control) = self.board.fit_controls().next().cloned().filter(|_| self.data.is_some()) else {
            return Ok(());
        };
        self.order_data(&DataOrder::Rest).await?;
        let rest = |demo: &Demo| demo.of_data(|data| data.rest(demo.board.fit_controls()));
        self.pump_until(patience, rest).await?;
        let all = self.data.as_ref().map(|data| data.acknowledged.clone()).unwrap_or_default();
        self.processes.order(&control, &Order::Data(DataOrder::Check(all))).await?;
        self.pump_until(CHECK_PATIENCE, |demo| demo.of_data(|data| data.checked.is_some())).await?;
        let Some(data) = &self.data else { return Ok(()) };
        let found = data.found();
        match data.checked.clone() {
            Some(Ok(_)) => self.check(&format!(
                "acknowledged: {} objects and {} records; lost: {} objects and {} records; duplicated: \
                 {} records",
                found.objects, found.records, found.objects_lost, found.records_lost, found.records_doubled
            )),
            Some(Err(error)) => self.complain(&format!("cannot verify the data: {error}")),
            None => self.complain("the verification of the data timed out"),
        }
        Ok(())
    }

    fn of_data(&self, is_so: impl Fn(&Data) -> bool) -> bool {
        self.data.as_ref().is_none_or(is_so)
    }

    async fn order_data(&mut self, order: &DataOrder) -> std::io::Result<()> {
        for control in self.board.fit_controls().cloned().collect::<Vec<_>>() {
            self.processes.order(&control, &Order::Data(order.clone())).await?;
        }
        Ok(())
    }
}
