//! Tests of added fields, with the readers of an earlier, the same and a later version.

use proptest::prelude::*;

use super::*;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Field<const TAG: u16, const IS_CRITICAL: bool>(Vec<u8>);

impl<const TAG: u16, const IS_CRITICAL: bool> Extension for Field<TAG, IS_CRITICAL> {
    const TAG: u16 = TAG;
    const IS_CRITICAL: bool = IS_CRITICAL;
}

/// A struct whose released encoding is one byte.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Record<const KIND: u8>(u8, Fields<Self>);

impl<const KIND: u8> Extensible for Record<KIND> {
    const KIND: u8 = KIND;
    const TAGS: &'static [u16] = &[1];
}

fn record<const KIND: u8>(field: &impl Extension) -> Record<KIND> {
    let mut record = Record(7, Fields::default());
    record.1.set(field).unwrap();
    record
}

#[test]
fn the_format_is_pinned() {
    let optional = vec![Record::<4>::default(), record(&Field::<2, false>(vec![9]))];
    assert_eq!(encode(&optional).unwrap(), [2, 0, 7, 4, 1, 5, 2, 0, 2, 1, 9]);
    let critical = encode(&record::<4>(&Field::<1, true>(vec![9]))).unwrap();
    assert_eq!(critical, [&[0xff; 10][..], &[7, 4, 0, 5, 1, 1, 2, 1, 9]].concat());
    assert_eq!(format_of(&critical), Some(7));
    assert_eq!(decode::<Record<4>>(&critical).unwrap().1.get(), Ok(Some(Field::<1, true>(vec![9]))));
}

#[test]
fn an_unknown_critical_field_is_refused() {
    let value = record::<1>(&Field::<3, true>(vec![]));
    let bytes = encode(&value).unwrap();
    assert_eq!(decode::<Record<1>>(&bytes), Err(FieldError::Unknown(3)));
    assert_eq!(decode_unchecked::<Record<1>>(&bytes).unwrap().1.check(), Err(FieldError::Unknown(3)));
    assert_eq!(decode_unchecked::<u8>(&bytes), Err(FieldError::Unknown(3)));
    assert!(postcard::from_bytes::<u64>(&bytes).is_err());
    assert!(postcard::from_bytes::<Option<()>>(&bytes).is_err());
    assert!(postcard::from_bytes::<Result<(), ()>>(&bytes).is_err());
}

#[test]
fn fields_on_another_struct_move_no_list() {
    let later = (record::<2>(&Field::<5, false>(vec![])), record::<1>(&Field::<6, false>(vec![])));
    assert_eq!(decode(&encode(&later).unwrap()), Ok((7_u8, later.1)));
}

#[test]
fn oversized_and_invalid_trailers_are_errors() {
    let oversized = Field::<2, false>(vec![0; FIELDS_BYTES_MAX]);
    let list = Extensions::default().with(&oversized).unwrap();
    let too_large = Err(FieldError::TooLarge(list.as_bytes().len()));
    assert_eq!(Record::<1>::default().1.set(&oversized), too_large);
    assert_eq!(decode::<()>(&encode(&([1_u8, 0], list.as_bytes())).unwrap()), too_large);

    let (truncated, empty, repeated) = ([7, 1], [7, 1, 0, 0], [7, 1, 0, 3, 2, 0, 0, 1, 0, 3, 2, 0, 0]);
    let (without_prefix, only_prefix) = ([7, 1, 0, 3, 1, 1, 0], [0xff; 11]);
    for bytes in [&truncated[..], &empty, &repeated, &without_prefix, &only_prefix] {
        assert_eq!(decode::<Record<1>>(bytes), Err(FieldError::Malformed), "{bytes:?}");
    }
}

#[test]
fn a_panic_leaves_no_trailer_behind() {
    assert!(std::panic::catch_unwind(|| _ = Trailer::default().scope(|| panic!("in a serializer"))).is_err());
    assert!(TRAILER.with_borrow(Option::is_none));
}

proptest! {
    #[test]
    fn old_readers_skip_optional_fields_and_fail_on_critical_ones(
        fields in prop::collection::vec(any::<Option<(bool, Vec<u8>)>>(), 0..5),
    ) {
        let records = fields.iter().cloned().map(|field| match field {
            None => Record(7, Fields::default()),
            Some((true, value)) => record(&Field::<1, true>(value)),
            Some((false, value)) => record(&Field::<2, false>(value)),
        });
        let (records, old): (Vec<Record<1>>, _) = (records.collect(), vec![7_u8; fields.len()]);
        let bytes = encode(&records).unwrap();
        let released = postcard::to_vec(&old).unwrap();
        let is_readable = !records.iter().any(|record| record.1.has_critical());
        prop_assert_eq!(bytes == released, fields.iter().all(Option::is_none));
        prop_assert_eq!(&encode_view(&records).unwrap(), &released);
        prop_assert_eq!(postcard::from_bytes(&bytes).ok(), is_readable.then_some(old));
        prop_assert_eq!(postcard::to_vec(&records).ok(), is_readable.then_some(released));
        prop_assert!(bytes.len() <= 1 + records.iter().map(encoded_len).sum::<usize>());
        prop_assert_eq!(decode(&bytes), Ok(records));
    }
}
