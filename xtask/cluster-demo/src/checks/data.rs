//! The checks of the data scenario: which writes were acknowledged, and whether they survived.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::protocol::{Acknowledged, DataLoss, DataNotice, extend};

/// The results of the data scenario.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct DataReport {
    /// The numbers of acknowledged objects and records, including those of control nodes that were later
    /// killed.
    pub(crate) objects: u64,
    pub(crate) records: u64,
    /// The numbers of acknowledged objects and records that were missing at the end, and of records that were
    /// applied twice.
    pub(crate) objects_lost: u64,
    pub(crate) records_lost: u64,
    pub(crate) records_doubled: u64,
    /// Whether the verification completed.
    pub(crate) checked: bool,
}

impl DataReport {
    /// Returns whether some objects and records were acknowledged, and all of them were verified.
    pub(crate) fn is_durable(&self) -> bool {
        let is_intact = self.objects_lost == 0 && self.records_lost == 0 && self.records_doubled == 0;
        self.checked && is_intact && self.objects > 0 && self.records > 0
    }
}

/// The demo's record of which object writes were acknowledged, and of whether they survived. It is kept in
/// the parent process.
#[derive(Debug, Default)]
pub(crate) struct Data {
    /// The result of creating the set, once it has been reported.
    pub(crate) created: Option<Result<(), String>>,
    pub(crate) checked: Option<Result<DataLoss, String>>,
    pub(crate) acknowledged: BTreeMap<String, Acknowledged>,
    /// The control nodes whose writers have stopped.
    stopped: BTreeSet<String>,
}

impl Data {
    pub(crate) fn handle(&mut self, control: &str, notice: DataNotice) {
        match notice {
            DataNotice::Created(result) => self.created = Some(result),
            DataNotice::Wrote(more) => {
                let all = self.acknowledged.entry(control.to_owned()).or_default();
                let runs = [(&mut all.objects, more.objects), (&mut all.records, more.records)];
                for (all, more) in runs {
                    more.into_iter()
                        .flat_map(|(first, last)| first..=last)
                        .for_each(|number| extend(all, number));
                }
            }
            DataNotice::Rests => drop(self.stopped.insert(control.to_owned())),
            DataNotice::Checked(result) => self.checked = Some(result),
        }
    }

    /// Returns whether each of `controls` has stopped writing, or never wrote.
    pub(crate) fn have_stopped<'c>(&self, mut controls: impl Iterator<Item = &'c String>) -> bool {
        controls.all(|control| self.stopped.contains(control) || !self.acknowledged.contains_key(control))
    }

    pub(crate) fn report(&self) -> DataReport {
        let loss = self.checked.as_ref().and_then(|checked| checked.as_ref().ok());
        let sum = |runs: fn(&Acknowledged) -> &Vec<_>| {
            self.acknowledged.values().map(|all| Acknowledged::count(runs(all))).sum()
        };
        let DataLoss { objects, records, records_doubled } = loss.cloned().unwrap_or_default();
        DataReport {
            objects: sum(|all| &all.objects),
            records: sum(|all| &all.records),
            objects_lost: objects,
            records_lost: records,
            records_doubled,
            checked: loss.is_some(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_of_a_lost_control_node_are_verified_too() {
        let mut data = Data::default();
        let wrote = |objects: &[_], records: &[_]| {
            DataNotice::Wrote(Acknowledged { objects: objects.to_vec(), records: records.to_vec() })
        };
        data.handle("c1", wrote(&[(1, 3)], &[(1, 2)]));
        data.handle("c1", wrote(&[(4, 4), (6, 6)], &[]));
        data.handle("c2", wrote(&[(1, 1)], &[(1, 1)]));
        assert_eq!(data.acknowledged["c1"].objects, [(1, 4), (6, 6)]);
        let (one, two) = ("c1".to_owned(), "c2".to_owned());
        assert!(!data.have_stopped([&one, &two].into_iter()));
        data.handle("c2", DataNotice::Rests);
        assert!(data.have_stopped([&two].into_iter()), "c1 was killed, so it is not waited for");
        assert!(!data.report().is_durable(), "the data has not been verified yet");
        data.handle("c2", DataNotice::Checked(Ok(DataLoss::default())));
        assert_eq!((data.report().objects, data.report().records, data.report().is_durable()), (6, 3, true));
        data.handle("c2", DataNotice::Checked(Ok(DataLoss { records: 1, ..DataLoss::default() })));
        assert!(!data.report().is_durable());
    }
}
