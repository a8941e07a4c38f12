//! The bounded set of changed keys that the reader has yet to poll.

use phalanx_base::sorted::SortedSet;

use crate::Key;

/// The maximum number of changed keys that are queued for the reader. If more keys change, the reader gets a
/// single [`MetadataEvent::Everything`] instead. Handling that event costs no more than handling so many
/// individual changes.
pub const CHANGES_MAX: usize = 4_096;

/// A change in the values that readers see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MetadataEvent {
    /// The value of this key was created, replaced or removed. Several changes between two polls produce one
    /// event.
    Changed(Key),
    /// Too many keys changed to report them individually. Any key may have changed.
    Everything,
}

#[derive(Debug, Default)]
pub(crate) struct Changes {
    keys: SortedSet<Key>,
    everything: bool,
}

impl Changes {
    pub(crate) fn push(&mut self, key: &Key) {
        if self.everything || self.keys.contains(key) {
            return;
        }
        if self.keys.len() == CHANGES_MAX {
            self.keys.clear();
            self.everything = true;
            return;
        }
        self.keys.insert(key.clone());
    }

    pub(crate) fn pop(&mut self) -> Option<MetadataEvent> {
        if std::mem::take(&mut self.everything) {
            return Some(MetadataEvent::Everything);
        }
        self.keys.pop_first().map(MetadataEvent::Changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Table;

    #[test]
    fn changes_are_deduplicated_and_overflow_into_one_event() {
        let key = |n: usize| Key::new(Table::new("t").unwrap(), &format!("{n}")).unwrap();
        let mut changes = Changes::default();
        (0..CHANGES_MAX).for_each(|n| changes.push(&key(n)));
        (0..CHANGES_MAX).for_each(|n| changes.push(&key(n)));
        assert_eq!(changes.keys.len(), CHANGES_MAX);
        changes.push(&key(CHANGES_MAX));
        assert_eq!((changes.pop(), changes.pop()), (Some(MetadataEvent::Everything), None));
        changes.push(&key(1));
        assert_eq!(changes.pop(), Some(MetadataEvent::Changed(key(1))));
    }
}
