//! Divides waiting work among the kinds of workers, so that no two kinds start machines for the same item.

use phalanx_batch::internal::{FutureWorkers, Spec};

/// Computes, for one survey of the cluster, how much of the waiting work belongs to the kind with `prefix`.
pub(super) struct Assignment {
    kinds: Vec<FutureWorkers>,
    prefix: String,
    /// For each kind, the number of idle or starting workers that have not been assigned work yet. The number is
    /// fractional, because an item may need only a part of a worker.
    spare: Vec<f64>,
}

impl Assignment {
    pub(super) fn new(kinds: Vec<FutureWorkers>, prefix: &str) -> Self {
        let spare = kinds.iter().map(|kind| kind.spare as f64).collect();
        Self { kinds, prefix: prefix.to_owned(), spare }
    }

    /// Returns for how many of `items` this kind should start workers.
    ///
    /// Items go to the smallest kind that fits them. If that kind is *exhausted*, which means that it cannot provide more
    /// workers soon, the items that its spare workers cannot take also go to the next kind. If `was_unused` reports that
    /// the work did not use a worker of that kind, all items do. In both cases the items still count for the smaller kind
    /// too, so that it keeps trying to start workers.
    pub(super) fn share(
        &mut self,
        spec: &Spec,
        mut items: u64,
        was_unused: impl Fn(&FutureWorkers) -> bool,
    ) -> u64 {
        for position in FutureWorkers::candidates(&self.kinds, spec) {
            let kind = &self.kinds[position];
            if kind.is_size_pending {
                continue;
            }
            if kind.prefix == self.prefix {
                return items;
            }
            if was_unused(kind) {
                continue;
            }
            if !kind.is_exhausted {
                break;
            }

            let slots = kind.slots(spec).unwrap_or(1) as f64;
            let covered = items.min((self.spare[position] * slots) as u64);
            self.spare[position] -= covered as f64 / slots;
            items -= covered;
        }
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClassId, Resources};

    #[test]
    fn larger_kind_gets_only_what_an_exhausted_one_cannot_take() {
        let spec = Spec::new(String::new(), ClassId { name: "process".into(), version: 1 });
        let kind = |prefix: &str, cores| FutureWorkers {
            prefix: prefix.to_owned(),
            size: Resources::new().cores(cores),
            ..FutureWorkers::default()
        };
        let shares = |prefix, is_exhausted| {
            let small = FutureWorkers { is_exhausted, spare: 2, ..kind("small", 4.0) };
            let mut assignment = Assignment::new(vec![kind("large", 16.0), small], prefix);
            [6, 6].map(|items| assignment.share(&spec, items, |_| false))
        };

        assert_eq!([shares("small", false), shares("large", false)], [[6, 6], [0, 0]]);
        assert_eq!([shares("small", true), shares("large", true)], [[6, 6], [0, 4]]);

        let small = FutureWorkers { spare: 2, is_unused_by_jobs: true, ..kind("small", 4.0) };
        let mut assignment = Assignment::new(vec![kind("large", 16.0), small], "large");
        assert_eq!(assignment.share(&spec, 6, |kind| kind.is_unused_by_jobs), 6);
    }

    #[test]
    fn kind_of_unknown_size_gets_no_work_and_blocks_none() {
        let kind = |prefix: &str, size| FutureWorkers {
            prefix: prefix.to_owned(),
            size,
            is_declared: true,
            ..FutureWorkers::default()
        };
        let unknown = FutureWorkers { is_size_pending: true, ..kind("unknown", Resources::new()) };
        let kinds = [unknown, kind("gpu", Resources::new().cores(8.0).with("gpu", 1.0))];
        let shares = |needs| {
            let spec =
                Spec { needs, ..Spec::new(String::new(), ClassId { name: "process".into(), version: 1 }) };
            ["unknown", "gpu"]
                .map(|prefix| Assignment::new(kinds.to_vec(), prefix).share(&spec, 1, |_| false))
        };

        assert_eq!(shares(Resources::new().cores(1.0)), [0, 0]);
        assert_eq!(shares(Resources::new().with("gpu", 1.0)), [0, 1]);
    }
}
