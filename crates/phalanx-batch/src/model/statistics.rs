//! The totals that show a batch's peak memory, and the workers on which its failures concentrate.

use phalanx_base::NodeId;
use phalanx_base::extensions::Extension;
use phalanx_base::sorted::SharedSort;
use serde::{Deserialize, Serialize};

use crate::model::{ItemResult, Totals};

/// The number of workers whose failures are counted.
const WORKERS_MAX: usize = 12;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Statistics {
    /// The highest peak memory of any attempt, and the index of its item.
    peak_memory: Option<(u64, u64)>,
    workers: Vec<Comparison>,
}

impl Extension for Statistics {
    const TAG: u16 = 2;
    const IS_CRITICAL: bool = false;
}

/// The successes and failures since the first failure on a worker.
#[derive(Serialize, Deserialize)]
struct Comparison {
    worker: NodeId,
    here: [u64; 2],
    elsewhere: [u64; 2],
}

impl Totals {
    fn statistics(&self) -> Statistics {
        self.fields.get().ok().flatten().unwrap_or_default()
    }

    pub(crate) fn add_statistics(&mut self, results: &[ItemResult]) {
        self.add_cached(results.iter().filter(|result| result.is_cached()).count() as u64);
        let Statistics { mut peak_memory, mut workers } = self.statistics();
        for ItemResult { index, worker, end, .. } in
            results.iter().filter(|it| !it.is_cancelled() && !it.is_cached())
        {
            peak_memory = peak_memory.max(end.usage().peak_memory.map(|bytes| (bytes, *index)));
            if end.failure.is_some() && workers.iter().all(|it| it.worker != *worker) {
                workers.shared_sort_by_key(|it| i128::from(it.here[0]) - i128::from(it.here[1]));
                workers.truncate(WORKERS_MAX - 1);
                workers.push(Comparison { worker: worker.clone(), here: [0; 2], elsewhere: [0; 2] });
            }
            for it in &mut workers {
                let counts = if it.worker == *worker { &mut it.here } else { &mut it.elsewhere };
                counts[usize::from(end.failure.is_some())] += 1;
            }
        }
        if peak_memory.is_some() || !workers.is_empty() {
            // The bounded list stays below the size limit of the fields.
            let _ = self.fields.set(&Statistics { peak_memory, workers });
        }
    }

    /// Returns the highest measured memory of a recorded attempt in bytes, and the index of its item.
    #[must_use]
    pub fn peak_memory(&self) -> Option<(u64, u64)> {
        self.statistics().peak_memory
    }

    /// Returns the workers on which most attempts fail, and far more than elsewhere. Each comes with its failures and
    /// attempts since its first failure.
    pub fn suspect_workers(&self) -> impl Iterator<Item = (NodeId, u64, u64)> {
        let rate = |[succeeded, failed]: [u64; 2]| failed as f64 / (succeeded + failed) as f64;
        let is_suspect = move |it: &Comparison| {
            it.here[1] >= 3 && it.elsewhere[0] > 0 && rate(it.here) >= 0.5 + rate(it.elsewhere)
        };
        let suspects = self.statistics().workers.into_iter().filter(is_suspect);
        suspects.map(|it| (it.worker, it.here[1], it.here[0] + it.here[1]))
    }
}
