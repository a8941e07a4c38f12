//! A wrapper around postcard's serializer that rejects skipped fields.
//!
//! Postcard writes no field names, so a decoder would mistake the next field for the skipped one. The output
//! is otherwise identical to postcard's.

use std::fmt::Display;

use postcard::ser_flavors::Flavor;
use postcard::{Serializer as Postcard, SerializerError};
use serde::ser::{self, Serialize};

type Error<F> = SerializerError<<F as Flavor>::PushError, <F as Flavor>::FinalizeError>;

/// A field that was skipped during serialization, for example by `skip_serializing_if`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Skipped {
    /// The name of the struct or enum variant that contains the field.
    pub(crate) owner: &'static str,
    pub(crate) field: &'static str,
}

pub(crate) struct Encoder<F: Flavor> {
    postcard: Postcard<F>,
    skipped: Option<Skipped>,
}

/// Serializes `value` into `output` and returns the finalized output.
///
/// # Errors
///
/// Returns postcard's error, along with the skipped field if that was the cause.
pub(crate) fn write<T: Serialize + ?Sized, F: Flavor>(
    value: &T,
    output: F,
) -> Result<F::Output, (Error<F>, Option<Skipped>)> {
    let mut encoder = Encoder { postcard: Postcard::from_flavor(output), skipped: None };
    match value.serialize(&mut encoder) {
        Ok(()) => encoder.postcard.finalize().map_err(|error| (error, None)),
        Err(error) => Err((error, encoder.skipped)),
    }
}

/// The serializer for the elements of a sequence, map, struct or enum variant.
pub(crate) struct Compound<'a, F: Flavor> {
    encoder: &'a mut Encoder<F>,
    owner: &'static str,
}

impl<F: Flavor> Compound<'_, F> {
    fn write<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error<F>> {
        value.serialize(&mut *self.encoder)
    }

    fn skip(&mut self, field: &'static str) -> Result<(), Error<F>> {
        self.encoder.skipped = Some(Skipped { owner: self.owner, field });
        Err(ser::Error::custom("a field is skipped"))
    }
}

/// Generates serializer methods that delegate directly to postcard.
macro_rules! pass_on {
    ($($method:ident($($argument:ident: $type:ty),*);)*) => {
        $(fn $method(self, $($argument: $type),*) -> Result<(), Error<F>> {
            self.postcard.$method($($argument),*)
        })*
    };
}

impl<'a, F: Flavor> ser::Serializer for &'a mut Encoder<F> {
    type Ok = ();
    type Error = Error<F>;
    type SerializeSeq = Compound<'a, F>;
    type SerializeTuple = Compound<'a, F>;
    type SerializeTupleStruct = Compound<'a, F>;
    type SerializeTupleVariant = Compound<'a, F>;
    type SerializeMap = Compound<'a, F>;
    type SerializeStruct = Compound<'a, F>;
    type SerializeStructVariant = Compound<'a, F>;

    pass_on! {
        serialize_bool(value: bool);
        serialize_i8(value: i8);
        serialize_i16(value: i16);
        serialize_i32(value: i32);
        serialize_i64(value: i64);
        serialize_i128(value: i128);
        serialize_u8(value: u8);
        serialize_u16(value: u16);
        serialize_u32(value: u32);
        serialize_u64(value: u64);
        serialize_u128(value: u128);
        serialize_f32(value: f32);
        serialize_f64(value: f64);
        serialize_char(value: char);
        serialize_str(value: &str);
        serialize_bytes(value: &[u8]);
        serialize_none();
        serialize_unit();
        serialize_unit_struct(name: &'static str);
        serialize_unit_variant(name: &'static str, index: u32, variant: &'static str);
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn collect_str<T: Display + ?Sized>(self, value: &T) -> Result<(), Error<F>> {
        self.postcard.collect_str(value)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error<F>> {
        // Postcard's tag for `Some`.
        self.postcard.serialize_u8(1)?;
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), Error<F>> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), Error<F>> {
        self.postcard.serialize_unit_variant(name, index, variant)?;
        value.serialize(self)
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<Compound<'a, F>, Error<F>> {
        self.postcard.serialize_seq(length)?;
        Ok(Compound { encoder: self, owner: "" })
    }

    fn serialize_tuple(self, _: usize) -> Result<Compound<'a, F>, Error<F>> {
        Ok(Compound { encoder: self, owner: "" })
    }

    fn serialize_tuple_struct(self, owner: &'static str, _: usize) -> Result<Compound<'a, F>, Error<F>> {
        Ok(Compound { encoder: self, owner })
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Compound<'a, F>, Error<F>> {
        self.postcard.serialize_unit_variant(name, index, variant)?;
        Ok(Compound { encoder: self, owner: variant })
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Compound<'a, F>, Error<F>> {
        self.postcard.serialize_map(length)?;
        Ok(Compound { encoder: self, owner: "" })
    }

    fn serialize_struct(self, owner: &'static str, _: usize) -> Result<Compound<'a, F>, Error<F>> {
        Ok(Compound { encoder: self, owner })
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Compound<'a, F>, Error<F>> {
        self.postcard.serialize_unit_variant(name, index, variant)?;
        Ok(Compound { encoder: self, owner: variant })
    }
}

/// Implements the serde traits for compound types with unnamed elements.
macro_rules! parts {
    ($($of:ident: $($method:ident),*;)*) => {
        $(impl<F: Flavor> ser::$of for Compound<'_, F> {
            type Ok = ();
            type Error = Error<F>;

            $(fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error<F>> {
                self.write(value)
            })*

            fn end(self) -> Result<(), Error<F>> {
                Ok(())
            }
        })*
    };
}

parts! {
    SerializeSeq: serialize_element;
    SerializeTuple: serialize_element;
    SerializeTupleStruct: serialize_field;
    SerializeTupleVariant: serialize_field;
    SerializeMap: serialize_key, serialize_value;
}

/// Implements the serde traits for compound types with named fields, which can be skipped.
macro_rules! fields {
    ($($of:ident)*) => {
        $(impl<F: Flavor> ser::$of for Compound<'_, F> {
            type Ok = ();
            type Error = Error<F>;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, _: &'static str, value: &T) -> Result<(), Error<F>> {
                self.write(value)
            }

            fn skip_field(&mut self, field: &'static str) -> Result<(), Error<F>> {
                self.skip(field)
            }

            fn end(self) -> Result<(), Error<F>> {
                Ok(())
            }
        })*
    };
}

fields!(SerializeStruct SerializeStructVariant);
