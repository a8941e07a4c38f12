//! The extension list, which adds tagged values to a released message or record without changing it.
//!
//! A list is a sequence of entries in ascending order of tag. An entry is the tag as a varint, one byte that is
//! 1 for a critical entry and 0 otherwise, the value's length as a varint, and the value in `postcard`. An
//! empty list takes no bytes. The manual's page on calls lists the assigned tags.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The maximum size of an encoded extension list in bytes. A task's secrets take up to 68 KiB.
pub const EXTENSIONS_BYTES_MAX: usize = 80 << 10;

/// A value that can be added to an extension list. Once released, its encoding never changes: a new format
/// needs a new tag.
pub trait Extension: Serialize + DeserializeOwned {
    /// The number that identifies the extension. It is never reused.
    const TAG: u16;
    /// Whether a reader that does not know the tag must refuse the list. Otherwise it ignores the entry.
    const IS_CRITICAL: bool;
}

/// Why an extension list or one of its values is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ExtensionError {
    /// The list has this many bytes, which exceeds [`EXTENSIONS_BYTES_MAX`].
    #[error("an extension list of {0} bytes exceeds the limit of {EXTENSIONS_BYTES_MAX} bytes")]
    TooLarge(usize),
    /// An entry is truncated, has an invalid flag, or does not have a higher tag than the previous entry.
    #[error("the extension list is corrupt")]
    Corrupt,
    /// The value with this tag cannot be encoded or decoded as its type.
    #[error("the value of extension {0} is malformed")]
    Value(u16),
    /// The reader does not know the critical extension with this tag.
    #[error("the critical extension {0} is not supported: upgrade this node")]
    Unknown(u16),
}

#[derive(Serialize, Deserialize)]
struct Entry<'a> {
    tag: u16,
    is_critical: bool,
    value: &'a [u8],
}

/// A valid extension list. It is stored in encoded form, so a node forwards entries that it does not know.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Extensions(Box<[u8]>);

/// Shows only the tags, because a value may be secret.
impl std::fmt::Debug for Extensions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.entries().map(|entry| entry.tag)).finish()
    }
}

impl Extensions {
    /// Validates an encoded list. Values are decoded only by [`get`](Self::get).
    ///
    /// # Errors
    /// Fails if the list is too large or corrupt.
    pub fn decode(bytes: &[u8]) -> Result<Self, ExtensionError> {
        if bytes.len() > EXTENSIONS_BYTES_MAX {
            return Err(ExtensionError::TooLarge(bytes.len()));
        }
        let (mut rest, mut previous) = (bytes, None);
        while !rest.is_empty() {
            (previous, rest) = match postcard::take_from_bytes::<Entry<'_>>(rest) {
                Ok((entry, rest)) if Some(entry.tag) > previous => (Some(entry.tag), rest),
                _ => return Err(ExtensionError::Corrupt),
            };
        }
        Ok(Self(bytes.into()))
    }

    /// Returns the encoded list.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns whether the list has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the list with `value` added. The value replaces any entry with the same tag.
    ///
    /// # Errors
    /// Fails if the value cannot be encoded or the list would be too large.
    pub fn with<E: Extension>(&self, value: &E) -> Result<Self, ExtensionError> {
        let value = postcard::to_vec(value).map_err(|_| ExtensionError::Value(E::TAG))?;
        self.with_entries([Entry { tag: E::TAG, is_critical: E::IS_CRITICAL, value: &value }])
    }

    /// Returns the list with all entries of `other` added, like [`with`](Self::with).
    ///
    /// # Errors
    /// Fails if the list would be too large.
    pub fn with_all(&self, other: &Self) -> Result<Self, ExtensionError> {
        self.with_entries(other.entries())
    }

    pub(crate) fn without(&self, tag: u16) -> Self {
        self.filtered(|entry| entry.tag != tag)
    }

    /// Returns the list without the optional entries whose tags are not in `known`.
    pub(crate) fn without_unknown(&self, known: &[u16]) -> Self {
        self.filtered(|entry| entry.is_critical || known.contains(&entry.tag))
    }

    fn filtered(&self, is_kept: impl Fn(&Entry<'_>) -> bool) -> Self {
        Self::default().with_entries(self.entries().filter(is_kept)).expect("a part of a valid list is valid")
    }

    /// Returns the value of extension `E`, or `None` if the list has none.
    ///
    /// # Errors
    /// Fails if the entry's bytes are not exactly one `E`.
    pub fn get<E: Extension>(&self) -> Result<Option<E>, ExtensionError> {
        let Some(entry) = self.entries().find(|entry| entry.tag == E::TAG) else { return Ok(None) };
        match postcard::take_from_bytes(entry.value) {
            Ok((value, [])) => Ok(Some(value)),
            _ => Err(ExtensionError::Value(E::TAG)),
        }
    }

    /// Checks that a reader that supports the tags in `known` may accept the list.
    ///
    /// # Errors
    /// Returns the first critical extension that is not in `known`.
    pub fn check(&self, known: &[u16]) -> Result<(), ExtensionError> {
        let unknown = self.entries().find(|entry| entry.is_critical && !known.contains(&entry.tag));
        unknown.map_or(Ok(()), |entry| Err(ExtensionError::Unknown(entry.tag)))
    }

    fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        let mut rest = self.as_bytes();
        std::iter::from_fn(move || {
            let entry;
            (entry, rest) = postcard::take_from_bytes(rest).ok()?;
            Some(entry)
        })
    }

    fn with_entries<'a>(
        &'a self,
        added: impl IntoIterator<Item = Entry<'a>>,
    ) -> Result<Self, ExtensionError> {
        let mut entries = BTreeMap::new();
        entries.extend(self.entries().chain(added).map(|entry| (entry.tag, entry)));
        let bytes = entries
            .values()
            .try_fold(Vec::new(), |bytes, entry| postcard::serialize_with_flavor(entry, bytes));
        Self::decode(&bytes.expect("an entry contains only numbers and bytes, which always encode"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(8), ..ProptestConfig::default() })]

        /// A list keeps the last entry of each tag, whatever the order in which the entries were added.
        #[test]
        fn lists_round_trip(
            added in prop::collection::vec((prop_oneof![0..4_u16, any::<u16>()], any::<(bool, Vec<u8>)>()), 0..20),
        ) {
            let mut list = Extensions::default();
            for (tag, (is_critical, value)) in &added {
                list = list.with_entries([Entry { tag: *tag, is_critical: *is_critical, value }]).unwrap();
            }
            let expected: BTreeMap<_, _> = added.into_iter().collect();
            let decoded = Extensions::decode(list.as_bytes()).unwrap();
            let entries = decoded.entries().map(|entry| (entry.tag, (entry.is_critical, entry.value.to_vec())));
            prop_assert_eq!(decoded.check(&[]).is_err(), expected.values().any(|(is_critical, _)| *is_critical));
            prop_assert_eq!(entries.collect::<Vec<_>>(), Vec::from_iter(expected));
        }

        #[test]
        fn any_bytes_are_decoded_or_rejected(bytes in prop::collection::vec(0..4_u8, 0..12)) {
            if let Ok(list) = Extensions::decode(&bytes) {
                prop_assert_eq!(Extensions::default().with_all(&list), Ok(list));
            }
        }
    }
}
