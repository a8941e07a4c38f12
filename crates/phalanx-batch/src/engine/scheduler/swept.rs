//! Remembers the results whose files a sweep has deleted before they were recorded.
//!
//! A runner repeats a result until its receipt is recorded, also to the next scheduler. Such a result is therefore
//! discarded every time, and is told from that of the item's next run by its serial number.

use std::collections::BTreeMap;

use phalanx_base::NodeId;

use crate::engine::ranges::Ranges;

/// The serial numbers of the swept results of each item and worker. A number is `None` until the result is repeated.
#[derive(Default)]
pub(in crate::engine) struct SweptResults(BTreeMap<u64, Vec<(NodeId, Option<u64>)>>);

impl SweptResults {
    pub(in crate::engine) fn insert(&mut self, worker: NodeId, index: u64) {
        self.0.entry(index).or_default().push((worker, None));
    }

    /// Forgets the items that have a recorded result.
    pub(super) fn forget(&mut self, recorded: &Ranges) {
        self.0.retain(|index, _| !recorded.contains(*index));
    }

    /// Returns whether a reported result is one of the swept ones.
    pub(super) fn recognize(&mut self, worker: &NodeId, index: u64, serial: u64) -> bool {
        let Some(results) = self.0.get_mut(&index) else { return false };
        if results.iter().any(|(node, known)| node == worker && *known == Some(serial)) {
            return true;
        }

        let Some((_, known)) = results.iter_mut().find(|(node, known)| node == worker && known.is_none())
        else {
            return false;
        };
        *known = Some(serial);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swept_result_is_recognized_every_time_and_the_next_run_is_not() {
        let worker = NodeId::new("w").unwrap();
        let mut swept = SweptResults::default();
        let recognized =
            |swept: &mut SweptResults| [5, 9, 12].map(|serial| swept.recognize(&worker, 0, serial));

        swept.insert(worker.clone(), 0);
        assert_eq!(recognized(&mut swept), [true, false, false]);
        assert_eq!(recognized(&mut swept), [true, false, false]);

        swept.insert(worker.clone(), 0);
        assert_eq!(recognized(&mut swept), [true, true, false]);
    }
}
