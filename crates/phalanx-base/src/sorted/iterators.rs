//! Iterates over the chunks of a sorted map.

use std::iter::Flatten;
use std::{slice, vec};

/// The place of an entry. The end of a map is the offset 0 in the chunk after the last.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) chunk: usize,
    pub(super) offset: usize,
}

impl Position {
    /// Moves a position that is past the end of its chunk to the start of the next one.
    pub(super) fn normalized<T>(self, chunks: &[Vec<T>]) -> Self {
        match chunks.get(self.chunk) {
            Some(chunk) if self.offset == chunk.len() => Self { chunk: self.chunk + 1, offset: 0 },
            _ => self,
        }
    }

    pub(super) fn next<T>(self, chunks: &[Vec<T>]) -> Self {
        Self { offset: self.offset + 1, ..self }.normalized(chunks)
    }

    pub(super) fn previous<T>(self, chunks: &[Vec<T>]) -> Option<Self> {
        if self.offset > 0 {
            return Some(Self { offset: self.offset - 1, ..self });
        }
        let chunk = self.chunk.checked_sub(1)?;
        Some(Self { chunk, offset: chunks[chunk].len() - 1 })
    }
}

/// Declares an iterator that converts each entry of a map. `Iterator::map` cannot replace these types, because the
/// compiler fails to prove `Send` for some futures that hold its closure.
macro_rules! iterator {
    ($name:ident<$($parameter:tt),+>($chunks:ty), |$entry:pat_param| -> $item:ty { $converted:expr }) => {
        pub struct $name<$($parameter),+> {
            entries: Flatten<$chunks>,
            remaining: usize,
        }

        impl<$($parameter),+> $name<$($parameter),+> {
            pub(super) fn new(chunks: $chunks, len: usize) -> Self {
                Self { entries: chunks.flatten(), remaining: len }
            }
        }

        impl<$($parameter),+> Iterator for $name<$($parameter),+> {
            type Item = $item;

            fn next(&mut self) -> Option<$item> {
                self.remaining = self.remaining.checked_sub(1)?;
                let $entry = self.entries.next()?;
                Some($converted)
            }

            fn size_hint(&self) -> (usize, Option<usize>) {
                (self.remaining, Some(self.remaining))
            }
        }

        impl<$($parameter),+> DoubleEndedIterator for $name<$($parameter),+> {
            fn next_back(&mut self) -> Option<$item> {
                self.remaining = self.remaining.checked_sub(1)?;
                let $entry = self.entries.next_back()?;
                Some($converted)
            }
        }

        impl<$($parameter),+> ExactSizeIterator for $name<$($parameter),+> {}

        impl<$($parameter),+> Clone for $name<$($parameter),+>
        where
            Flatten<$chunks>: Clone,
        {
            fn clone(&self) -> Self {
                Self { entries: self.entries.clone(), remaining: self.remaining }
            }
        }
    };
}

type Chunks<'a, K, V> = slice::Iter<'a, Vec<(K, V)>>;
type ChunksMut<'a, K, V> = slice::IterMut<'a, Vec<(K, V)>>;
type OwnedChunks<K, V> = vec::IntoIter<Vec<(K, V)>>;

iterator!(Iter<'a, K, V>(Chunks<'a, K, V>), |(key, value)| -> (&'a K, &'a V) { (key, value) });
iterator!(Keys<'a, K, V>(Chunks<'a, K, V>), |(key, _)| -> &'a K { key });
iterator!(Values<'a, K, V>(Chunks<'a, K, V>), |(_, value)| -> &'a V { value });
iterator!(IterMut<'a, K, V>(ChunksMut<'a, K, V>), |(key, value)| -> (&'a K, &'a mut V) { (key, value) });
iterator!(ValuesMut<'a, K, V>(ChunksMut<'a, K, V>), |(_, value)| -> &'a mut V { value });
iterator!(IntoIter<K, V>(OwnedChunks<K, V>), |entry| -> (K, V) { entry });
iterator!(IntoKeys<K, V>(OwnedChunks<K, V>), |(key, _)| -> K { key });
iterator!(IntoValues<K, V>(OwnedChunks<K, V>), |(_, value)| -> V { value });

/// The entries from `start` up to, but not including, `end`.
#[derive(Debug)]
pub struct Range<'a, K, V> {
    pub(super) chunks: &'a [Vec<(K, V)>],
    pub(super) start: Position,
    pub(super) end: Position,
}

impl<K, V> Clone for Range<'_, K, V> {
    fn clone(&self) -> Self {
        Self { ..*self }
    }
}

impl<'a, K, V> Iterator for Range<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        if self.start >= self.end {
            return None;
        }
        let (key, value) = &self.chunks[self.start.chunk][self.start.offset];
        self.start = self.start.next(self.chunks);
        Some((key, value))
    }
}

impl<K, V> DoubleEndedIterator for Range<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.start >= self.end {
            return None;
        }
        self.end = self.end.previous(self.chunks)?;
        let (key, value) = &self.chunks[self.end.chunk][self.end.offset];
        Some((key, value))
    }
}
