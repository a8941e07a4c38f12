//! A run-length encoded bitmap of item indexes. An isolated index takes two to three bytes, and so does a run.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// The number of indexes in a block. A change decodes and encodes one block.
const BLOCK: u64 = 4_096;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Bitmap {
    /// The encoded distances between the edges of each block's runs, by the block's first index.
    blocks: BTreeMap<u64, Box<[u8]>>,
    len: u64,
}

/// Returns the indexes at which the runs of a block start and end.
fn edges(mut edge: u64, block: &[u8]) -> Vec<u64> {
    let mut edges: Vec<u64> = postcard::from_bytes(block).unwrap_or_default();
    for distance in &mut edges {
        edge += *distance;
        *distance = edge;
    }
    edges
}

impl Bitmap {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Adds or removes an index, and returns whether that has changed the set.
    pub(super) fn set(&mut self, index: u64, is_member: bool) -> bool {
        let start = index - index % BLOCK;
        let mut edges = self.blocks.get(&start).map(|block| edges(start, block)).unwrap_or_default();
        if (edges.partition_point(|edge| *edge <= index) % 2 == 1) == is_member {
            return false;
        }
        for edge in [index, index + 1] {
            match edges.binary_search(&edge) {
                Ok(at) => _ = edges.remove(at),
                Err(at) => edges.insert(at, edge),
            }
        }
        let mut last = start;
        edges.iter_mut().for_each(|edge| *edge -= std::mem::replace(&mut last, *edge));
        match edges.is_empty() {
            true => self.blocks.remove(&start),
            false => self.blocks.insert(start, postcard::to_vec(&edges).expect("numbers encode").into()),
        };
        self.len = if is_member { self.len + 1 } else { self.len - 1 };
        true
    }

    /// Removes the indexes below `end`, and returns their number.
    pub(super) fn remove_below(&mut self, end: u64) -> u64 {
        let before = self.len;
        while self.blocks.first_key_value().is_some_and(|(start, _)| start + BLOCK <= end) {
            let block = Self { blocks: self.blocks.pop_first().into_iter().collect(), len: 0 };
            self.len -= block.runs().map(|run| run.end - run.start).sum::<u64>();
        }
        for index in Vec::from_iter(self.runs().flatten().take_while(|index| *index < end)) {
            self.set(index, false);
        }
        before - self.len
    }

    pub(super) fn runs(&self) -> impl Iterator<Item = Range<u64>> {
        let mut edges = self.blocks.iter().flat_map(|(start, block)| edges(*start, block));
        std::iter::from_fn(move || Some(edges.next()?..edges.next()?))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn bitmap_behaves_like_a_set() {
        let (mut random, mut bitmap, mut model) =
            (fastrand::Rng::with_seed(1), Bitmap::default(), BTreeSet::new());
        for step in 0..2_000 {
            let (index, is_member) = (random.u64(1..4) * BLOCK - 10 + random.u64(..20), random.bool());
            let is_changed = if is_member { model.insert(index) } else { model.remove(&index) };
            assert_eq!(bitmap.set(index, is_member), is_changed);
            if step % 100 == 0 {
                assert_eq!(bitmap.remove_below(index), model.range(..index).count() as u64);
                model = model.split_off(&index);
            }
            assert!(bitmap.runs().flatten().eq(model.iter().copied()) && bitmap.len() == model.len() as u64);
        }
    }

    #[test]
    fn one_percent_of_random_failures_take_under_three_bytes_each() {
        let (mut random, mut bitmap) = (fastrand::Rng::with_seed(1), Bitmap::default());
        (0..1_000).for_each(|_| _ = bitmap.set(1_000_000_000 + random.u64(..100_000), true));
        assert!(postcard::to_vec(&bitmap).unwrap().len() < 3_000);
    }
}
