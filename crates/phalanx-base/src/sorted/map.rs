//! An ordered map that is stored as a list of short, sorted vectors.

use std::borrow::Borrow;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::{Bound, Index, RangeBounds};

use super::iterators::{
    IntoIter, IntoKeys, IntoValues, Iter, IterMut, Keys, Position, Range, Values, ValuesMut,
};

/// The length up to which a chunk is never split.
const SHORT_CHUNK: usize = 32;

/// A replacement for `BTreeMap`, with the same order and the same methods.
///
/// A lookup is two binary searches. An insertion or a removal also shifts the entries of one chunk, whose length
/// grows with the cube root of the map's: a million entries give chunks of about a hundred.
#[derive(Clone)]
pub struct SortedMap<K, V> {
    /// No chunk is empty, and the keys ascend through all chunks.
    chunks: Vec<Vec<(K, V)>>,
    len: usize,
}

/// The operations on positions, on which all others build.
impl<K, V> SortedMap<K, V> {
    /// Returns the position of a key, or else the position at which to insert it.
    pub(super) fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        K: Borrow<Q>,
    {
        let Some(later_chunks) = self.chunks.get(1..) else { return Err(Position::default()) };
        let chunk = later_chunks.partition_point(|chunk| chunk[0].0.borrow() <= key);

        match self.chunks[chunk].binary_search_by(|(other, _)| other.borrow().cmp(key)) {
            Ok(offset) => Ok(Position { chunk, offset }),
            Err(offset) => Err(Position { chunk, offset }),
        }
    }

    /// Returns the position of the first entry whose key is at least `key`.
    fn at_least<Q: Ord + ?Sized>(&self, key: &Q) -> Position
    where
        K: Borrow<Q>,
    {
        self.search(key).unwrap_or_else(|vacant| vacant.normalized(&self.chunks))
    }

    /// Returns the position of the first entry whose key is greater than `key`.
    fn above<Q: Ord + ?Sized>(&self, key: &Q) -> Position
    where
        K: Borrow<Q>,
    {
        match self.search(key) {
            Ok(found) => found.next(&self.chunks),
            Err(vacant) => vacant.normalized(&self.chunks),
        }
    }

    fn end(&self) -> Position {
        Position { chunk: self.chunks.len(), offset: 0 }
    }

    pub(super) fn entry_at(&self, at: Position) -> (&K, &V) {
        let (key, value) = &self.chunks[at.chunk][at.offset];
        (key, value)
    }

    pub(super) fn value_at(&mut self, at: Position) -> &mut V {
        &mut self.chunks[at.chunk][at.offset].1
    }

    pub(super) fn insert_at(&mut self, mut at: Position, key: K, value: V) -> &mut V {
        if self.chunks.is_empty() {
            self.chunks.insert(0, Vec::new());
        }

        // A split shifts the list of chunks, so a long list needs long chunks, which are split less often.
        let len = self.chunks[at.chunk].len();
        if len >= SHORT_CHUNK && len * len >= self.chunks.len() {
            let middle = len / 2;
            let upper_half = self.chunks[at.chunk].split_off(middle);
            self.chunks[at.chunk].shrink_to_fit();
            self.chunks.insert(at.chunk + 1, upper_half);
            if at.offset > middle {
                at = Position { chunk: at.chunk + 1, offset: at.offset - middle };
            }
        }

        self.len += 1;
        self.chunks[at.chunk].insert(at.offset, (key, value));
        self.value_at(at)
    }

    /// Removes an entry. Afterwards, the normalized `at` is the position of the next entry.
    pub(super) fn remove_at(&mut self, at: Position) -> (K, V) {
        let chunk = &mut self.chunks[at.chunk];
        let entry = chunk.remove(at.offset);
        self.len -= 1;

        if chunk.is_empty() {
            self.chunks.remove(at.chunk);
            release_spare_capacity(&mut self.chunks);
        } else {
            release_spare_capacity(chunk);
        }
        entry
    }
}

/// Keeps the memory of a map that has shrunk proportional to its entries.
fn release_spare_capacity<T>(vector: &mut Vec<T>) {
    if vector.capacity() > 4 * (vector.len() + 1) {
        vector.shrink_to_fit();
    }
}

impl<K, V> SortedMap<K, V> {
    pub const fn new() -> Self {
        Self { chunks: Vec::new(), len: 0 }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn clear(&mut self) {
        *self = Self::new();
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.search(key).is_ok()
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        Some(self.get_key_value(key)?.1)
    }

    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        Some(self.entry_at(self.search(key).ok()?))
    }

    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        Some(self.value_at(self.search(key).ok()?))
    }

    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        let (key, value) = self.chunks.first()?.first()?;
        Some((key, value))
    }

    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        let (key, value) = self.chunks.last()?.last()?;
        Some((key, value))
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V>
    where
        K: Ord,
    {
        match self.search(&key) {
            Ok(found) => Some(std::mem::replace(self.value_at(found), value)),
            Err(vacant) => {
                self.insert_at(vacant, key, value);
                None
            }
        }
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        Some(self.remove_entry(key)?.1)
    }

    pub fn remove_entry<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        Some(self.remove_at(self.search(key).ok()?))
    }

    pub fn pop_first(&mut self) -> Option<(K, V)> {
        if self.is_empty() { None } else { Some(self.remove_at(Position::default())) }
    }

    pub fn pop_last(&mut self) -> Option<(K, V)> {
        Some(self.remove_at(self.end().previous(&self.chunks)?))
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.extract_if(|key, value| !keep(key, value)).for_each(drop);
    }

    /// Like `BTreeMap::extract_if` over the whole map.
    pub fn extract_if(
        &mut self,
        mut extract: impl FnMut(&K, &mut V) -> bool,
    ) -> impl Iterator<Item = (K, V)> {
        let mut at = Position::default();
        std::iter::from_fn(move || {
            loop {
                at = at.normalized(&self.chunks);
                let (key, value) = &mut self.chunks.get_mut(at.chunk)?[at.offset];
                if extract(key, value) {
                    return Some(self.remove_at(at));
                }
                at.offset += 1;
            }
        })
    }

    /// Like `BTreeMap::range`, but a range whose start is after its end is empty.
    pub fn range<Q: Ord + ?Sized, R: RangeBounds<Q>>(&self, range: R) -> Range<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let start = match range.start_bound() {
            Bound::Included(key) => self.at_least(key),
            Bound::Excluded(key) => self.above(key),
            Bound::Unbounded => Position::default(),
        };
        let end = match range.end_bound() {
            Bound::Included(key) => self.above(key),
            Bound::Excluded(key) => self.at_least(key),
            Bound::Unbounded => self.end(),
        };
        Range { chunks: &self.chunks, start, end }
    }

    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter::new(self.chunks.iter(), self.len)
    }

    pub fn keys(&self) -> Keys<'_, K, V> {
        Keys::new(self.chunks.iter(), self.len)
    }

    pub fn values(&self) -> Values<'_, K, V> {
        Values::new(self.chunks.iter(), self.len)
    }

    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        IterMut::new(self.chunks.iter_mut(), self.len)
    }

    pub fn values_mut(&mut self) -> ValuesMut<'_, K, V> {
        ValuesMut::new(self.chunks.iter_mut(), self.len)
    }

    pub fn into_keys(self) -> IntoKeys<K, V> {
        IntoKeys::new(self.chunks.into_iter(), self.len)
    }

    pub fn into_values(self) -> IntoValues<K, V> {
        IntoValues::new(self.chunks.into_iter(), self.len)
    }
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SortedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

// Not derived, because equal maps may be split into different chunks.
impl<K: PartialEq, V: PartialEq> PartialEq for SortedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other)
    }
}

impl<K: Eq, V: Eq> Eq for SortedMap<K, V> {}

impl<K: Hash, V: Hash> Hash for SortedMap<K, V> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_usize(self.len);
        self.iter().for_each(|entry| entry.hash(state));
    }
}

impl<K: Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for SortedMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the map should contain the key")
    }
}

impl<K: Ord, V> Extend<(K, V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K: Ord, V, const N: usize> From<[(K, V); N]> for SortedMap<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        Self::from_iter(entries)
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> Self::IntoIter {
        IntoIter::new(self.chunks.into_iter(), self.len)
    }
}

impl<'a, K, V> IntoIterator for &'a SortedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a, K, V> IntoIterator for &'a mut SortedMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = IterMut<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}
