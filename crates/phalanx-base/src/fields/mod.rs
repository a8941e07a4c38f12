//! Added fields: extension lists for structs whose released encoding cannot change.
//!
//! A struct gains a member of type [`Fields`], which takes no bytes in its place. [`encode`] collects the lists of
//! all such structs in a value, however deeply they are nested, and appends them:
//!
//! | part | present | effect on a reader of 0.1.13 |
//! |---|---|---|
//! | ten bytes of `0xff` | if a field is critical | fails, because they are no valid varint, variant or format |
//! | the released encoding | always | |
//! | the *trailer*: the kind, position and bytes of each list | if a list is not empty | stops before it |
//!
//! A position counts only the structs of one kind, so adding `Fields` to another struct moves no list. Serde passes
//! no context to a nested value, so the lists reach their structs through a thread-local variable.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::extensions::{Extension, ExtensionError, Extensions};

/// The size limit of one struct's fields. It keeps the largest job within a record of 64 KiB.
pub const FIELDS_BYTES_MAX: usize = 8 << 10;

/// The prefix of a value that has a critical field.
const CRITICAL: [u8; 10] = [0xff; 10];

/// The most bytes that a list adds besides its own: the prefix, and its kind, position and length.
const OVERHEAD_BYTES_MAX: usize = CRITICAL.len() + 1 + 5 + 2;

/// A struct that has [`Fields`]. The manual's page on calls lists the assigned kinds and tags.
pub trait Extensible {
    /// The number that identifies the struct in a trailer. It is never reused.
    const KIND: u8;
    /// The tags of the fields that this version implements.
    const TAGS: &'static [u16];
}

/// Why a value or one of its fields cannot be encoded or decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FieldError {
    /// The released part or the trailer is invalid.
    #[error("the value is malformed")]
    Malformed,
    /// The fields of one struct have this many bytes, which exceeds [`FIELDS_BYTES_MAX`].
    #[error("the added fields have {0} bytes, and the limit is {FIELDS_BYTES_MAX}")]
    TooLarge(usize),
    /// This version does not implement the critical field with this tag.
    #[error("the required field {0} needs a later version of Phalanx")]
    Unknown(u16),
}

impl From<ExtensionError> for FieldError {
    fn from(error: ExtensionError) -> Self {
        match error {
            ExtensionError::TooLarge(bytes) => Self::TooLarge(bytes),
            ExtensionError::Unknown(tag) => Self::Unknown(tag),
            ExtensionError::Corrupt | ExtensionError::Value(_) => Self::Malformed,
        }
    }
}

impl<P, F> From<postcard::SerializerError<P, F>> for FieldError {
    fn from(_: postcard::SerializerError<P, F>) -> Self {
        Self::Malformed
    }
}

impl<P, F> From<postcard::DeserializerError<P, F>> for FieldError {
    fn from(_: postcard::DeserializerError<P, F>) -> Self {
        Self::Malformed
    }
}

/// The fields that `T` has gained since its release, including those that this version does not know.
///
/// Only [`encode`] writes them. A plain serializer omits optional fields, and fails on a critical one.
#[derive(Clone, PartialEq, Eq)]
pub struct Fields<T>(Extensions, PhantomData<fn() -> T>);

impl<T> Default for Fields<T> {
    fn default() -> Self {
        Self(Extensions::default(), PhantomData)
    }
}

impl<T> fmt::Debug for Fields<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<T: Extensible> Fields<T> {
    /// Returns the field `E`, or `None` if it is not set.
    ///
    /// # Errors
    /// Fails if the field's bytes are not exactly one `E`.
    pub fn get<E: Extension>(&self) -> Result<Option<E>, FieldError> {
        Ok(self.0.get()?)
    }

    /// Sets the field `E`.
    ///
    /// # Errors
    /// Fails if the value cannot be encoded or the fields would be too large.
    pub fn set<E: Extension>(&mut self, value: &E) -> Result<(), FieldError> {
        self.0 = bounded(self.0.with(value)?)?;
        Ok(())
    }

    /// Removes the field `E`.
    pub fn remove<E: Extension>(&mut self) {
        self.0 = self.0.without(E::TAG);
    }

    /// Removes the optional fields that this version does not implement.
    pub fn remove_unknown(&mut self) {
        self.0 = self.0.without_unknown(T::TAGS);
    }

    /// Returns whether a field is critical, so that a reader of 0.1.13 cannot decode the enclosing value.
    #[must_use]
    pub fn has_critical(&self) -> bool {
        self.0.check(&[]).is_err()
    }

    /// Checks that this version implements every critical field.
    ///
    /// # Errors
    /// Returns [`FieldError::Unknown`] otherwise.
    pub fn check(&self) -> Result<(), FieldError> {
        Ok(self.0.check(T::TAGS)?)
    }

    /// Adds the fields to the trailer. A public `T` calls this from its `Serialize`, because a serialized member
    /// would change its JSON.
    ///
    /// # Errors
    /// Fails if a field is critical and no trailer is being written.
    pub fn write<E: serde::ser::Error>(&self) -> Result<(), E> {
        TRAILER.with_borrow_mut(|trailer| match trailer {
            Some(trailer) => {
                let slot = trailer.next_slot(T::KIND);
                if !self.0.is_empty() {
                    trailer.lists.insert(slot, self.0.clone());
                }
                Ok(())
            }
            None if self.has_critical() => Err(E::custom("this format cannot hold a required field")),
            None => Ok(()),
        })
    }

    /// Takes the fields of the next `T` from the trailer. This is the counterpart of [`write`](Self::write).
    #[must_use]
    pub fn read() -> Self {
        let list = TRAILER.with_borrow_mut(|trailer| {
            let trailer = trailer.as_mut()?;
            let slot = trailer.next_slot(T::KIND);
            let list = trailer.lists.remove(&slot)?;
            trailer.unknown = trailer.unknown.or(list.check(T::TAGS).err());
            Some(list)
        });
        Self(list.unwrap_or_default(), PhantomData)
    }
}

impl<T: Extensible> Serialize for Fields<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.write().and_then(|()| serializer.serialize_unit())
    }
}

impl<'de, T: Extensible> Deserialize<'de> for Fields<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <()>::deserialize(deserializer).map(|()| Self::read())
    }
}

/// A field of a later version, for the tests of the crates that have [`Fields`]. No struct implements its tag.
#[derive(Debug, Serialize, Deserialize)]
pub struct UnknownField<const IS_CRITICAL: bool>;

impl<const IS_CRITICAL: bool> Extension for UnknownField<IS_CRITICAL> {
    const TAG: u16 = u16::MAX;
    const IS_CRITICAL: bool = IS_CRITICAL;
}

fn bounded(list: Extensions) -> Result<Extensions, FieldError> {
    match list.as_bytes().len() {
        0..=FIELDS_BYTES_MAX => Ok(list),
        bytes => Err(FieldError::TooLarge(bytes)),
    }
}

/// A struct's kind, and the number of structs of that kind that precede it in the value.
type Slot = (u8, u32);

#[derive(Default)]
struct Trailer {
    lists: BTreeMap<Slot, Extensions>,
    /// The number of structs of each kind that serde has visited.
    visited: BTreeMap<u8, u32>,
    /// The first critical field that its struct does not implement.
    unknown: Option<ExtensionError>,
}

thread_local! {
    /// The trailer of the value that this thread is encoding or decoding.
    static TRAILER: RefCell<Option<Trailer>> = const { RefCell::new(None) };
}

impl Trailer {
    fn parse(mut bytes: &[u8]) -> Result<Self, FieldError> {
        let mut lists = BTreeMap::new();
        while !bytes.is_empty() {
            let ((slot, list), rest) = postcard::take_from_bytes::<(Slot, &[u8])>(bytes)?;
            if list.is_empty() || lists.insert(slot, bounded(Extensions::decode(list)?)?).is_some() {
                return Err(FieldError::Malformed);
            }
            bytes = rest;
        }
        Ok(Self { lists, ..Self::default() })
    }

    fn next_slot(&mut self, kind: u8) -> Slot {
        let visited = self.visited.entry(kind).or_default();
        *visited += 1;
        (kind, *visited - 1)
    }

    fn first_critical(&self) -> Option<ExtensionError> {
        self.lists.values().find_map(|list| list.check(&[]).err())
    }

    /// Makes this the thread's trailer until `visit` returns or panics.
    fn scope<R>(self, visit: impl FnOnce() -> R) -> (R, Self) {
        struct Restore(Option<Trailer>);
        impl Drop for Restore {
            fn drop(&mut self) {
                TRAILER.set(self.0.take());
            }
        }
        let _outer = Restore(TRAILER.replace(Some(self)));
        (visit(), TRAILER.take().unwrap_or_default())
    }
}

/// Encodes a value with its fields. The value must begin with a format number, a variant, a length or an integer of
/// at most 64 bits, because other types could be confused with the prefix of a critical value.
///
/// # Errors
/// Fails only if `postcard` cannot encode the type.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, FieldError> {
    let (released, trailer) = Trailer::default().scope(|| postcard::to_vec(value));
    let mut bytes = released?;
    if trailer.first_critical().is_some() {
        bytes.splice(..0, CRITICAL);
    }
    for (slot, list) in &trailer.lists {
        bytes = postcard::serialize_with_flavor(&(slot, list.as_bytes()), bytes)?;
    }
    Ok(bytes)
}

/// Encodes a value without any fields, not even critical ones, for an old reader that only displays it.
///
/// # Errors
/// Fails like [`encode`].
pub fn encode_view<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, FieldError> {
    Ok(Trailer::default().scope(|| postcard::to_vec(value)).0?)
}

/// Returns the most bytes that a value adds to any enclosing value. Without fields, the size is exact.
pub fn encoded_len<T: Serialize + ?Sized>(value: &T) -> usize {
    let size = || postcard::serialized_size(value);
    let (released, trailer) = Trailer::default().scope(size);
    let lists: usize = trailer.lists.values().map(|list| list.as_bytes().len() + OVERHEAD_BYTES_MAX).sum();
    released.map_or(usize::MAX, |released: usize| released + lists)
}

/// Returns the format number with which an encoded value begins.
#[must_use]
pub fn format_of(bytes: &[u8]) -> Option<u8> {
    bytes.strip_prefix(&CRITICAL).unwrap_or(bytes).first().copied()
}

/// Decodes the output of [`encode`].
///
/// # Errors
/// Fails if the bytes are invalid, or have a critical field that this version does not implement.
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, FieldError> {
    let (value, unknown) = decode_parts(bytes)?;
    unknown.map_or(Ok(value), |error| Err(error.into()))
}

/// Like [`decode`], for a caller that only displays the structs or calls [`Fields::check`] on each.
///
/// # Errors
/// Fails if the bytes are invalid, or have a critical field for a struct without [`Fields`].
pub fn decode_unchecked<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, FieldError> {
    decode_parts(bytes).map(|(value, _)| value)
}

/// An instance of [`recode`], through which a fuzz target reaches a private type of message.
pub type Codec = fn(&[u8]) -> Option<Vec<u8>>;

/// Decodes a `T`, and returns its encoding.
#[must_use]
pub fn recode<T: Serialize + serde::de::DeserializeOwned>(bytes: &[u8]) -> Option<Vec<u8>> {
    encode(&decode::<T>(bytes).ok()?).ok()
}

fn decode_parts<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, Option<ExtensionError>), FieldError> {
    let (is_critical, bytes) = bytes.strip_prefix(&CRITICAL).map_or((false, bytes), |rest| (true, rest));
    // Only decoding finds the start of the trailer, so a value that has one is decoded twice.
    let (value, rest) = postcard::take_from_bytes(bytes)?;
    let trailer = Trailer::parse(rest)?;
    if is_critical != trailer.first_critical().is_some() {
        return Err(FieldError::Malformed);
    }
    if rest.is_empty() {
        return Ok((value, None));
    }
    let (value, unclaimed) = trailer.scope(|| postcard::from_bytes(bytes));
    match unclaimed.first_critical() {
        Some(error) => Err(error.into()),
        None => Ok((value?, unclaimed.unknown)),
    }
}

#[cfg(test)]
mod tests;
