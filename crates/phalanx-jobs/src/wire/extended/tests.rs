//! Tests of the extension list's encoding, and of how frames carry it.

use bytes::Bytes;
use phalanx_base::{Boot, Fence, Generation, NodeId};
use serde::{Deserialize, Serialize};

use super::*;
use crate::extensions::{EXTENSIONS_BYTES_MAX, Extension, ExtensionError};
use crate::pinned_input::PinId;
use crate::program_exit::ProgramExit;
use crate::wire::{CallId, ClassId, OnDisconnect};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Blob(Vec<u8>);

impl Extension for Blob {
    const TAG: u16 = 300;
    const IS_CRITICAL: bool = false;
}

fn list_of(value: &impl Extension) -> Extensions {
    Extensions::default().with(value).unwrap()
}

fn class() -> ClassId {
    ClassId { name: "c".into(), version: 1 }
}

fn start(body_bytes: usize) -> Verb {
    let body = vec![0; body_bytes].into();
    Verb::Start { class: class(), body, on_disconnect: OnDisconnect::Keep, instance: None }
}

#[test]
fn the_format_is_pinned() {
    let list = list_of(&Blob(vec![9])).with(&ProgramExit::Code(4)).unwrap().with(&PinId(300)).unwrap();
    let recorded = [1, 1, 2, 0xac, 0x02, 2, 0, 2, 0, 8, 0xac, 0x02, 0, 2, 1, 9];
    assert_eq!((list.as_bytes(), Extensions::decode(&recorded)), (&recorded[..], Ok(list.clone())));
    assert_eq!((list.get(), list.get()), (Ok(Some(PinId(300))), Ok(Some(Blob(vec![9])))));
    assert_eq!(list.with(&PinId(1)).unwrap().get(), Ok(Some(PinId(1))));
    assert_eq!(Extensions::decode(&[]).unwrap().get::<PinId>(), Ok(None));
}

#[test]
fn only_an_unknown_critical_extension_is_refused() {
    let list = list_of(&Blob(vec![])).with(&PinId(1)).unwrap();
    assert_eq!(list.check(&[PinId::TAG]), Ok(()));
    assert_eq!(list.check(&[Blob::TAG]), Err(ExtensionError::Unknown(PinId::TAG)));
}

#[test]
fn invalid_lists_and_values_are_errors() {
    let truncated = &[1, 1, 2, 0][..];
    let bad_flag = &[1, 2, 0][..];
    let repeated = &[1, 0, 0, 1, 1, 0][..];
    let descending = &[2, 0, 0, 1, 0, 0][..];
    for bytes in [&[1][..], truncated, bad_flag, repeated, descending] {
        assert_eq!(Extensions::decode(bytes), Err(ExtensionError::Corrupt), "{bytes:?}");
    }
    for bytes in [&[1, 1, 0][..], &[1, 1, 2, 5, 5]] {
        assert_eq!(Extensions::decode(bytes).unwrap().get::<PinId>(), Err(ExtensionError::Value(1)));
    }
    let full = list_of(&Blob(vec![0; EXTENSIONS_BYTES_MAX - 9]));
    assert_eq!(full.as_bytes().len(), EXTENSIONS_BYTES_MAX);
    assert_eq!(full.with(&PinId(0)), Err(ExtensionError::TooLarge(EXTENSIONS_BYTES_MAX + 4)));
}

#[test]
fn list_counts_toward_the_payload_limit() {
    let list = list_of(&PinId(0));
    assert_eq!(start(PAYLOAD_BYTES_MAX - 4).suffix(&list, 8), Ok(list.as_bytes()));
    assert!(matches!(start(PAYLOAD_BYTES_MAX - 3).suffix(&list, 8), Err(Reason::TooLarge { .. })));
}

#[test]
fn only_a_start_may_be_followed_by_a_valid_list() {
    let generation = Generation::from_u64(1);
    let id = CallId { caller: Boot { node: NodeId::new("a").unwrap(), generation }, sequence: 1 };
    let call =
        |verb| Message::from(Call { id: id.clone(), fence: Fence(1), generation, remaining_ms: 1, verb });
    let decode = |verb, suffix: &[u8]| {
        let mut list = Extensions::default();
        Message::from_extended_frame(&call(verb).to_frame().append(suffix), &mut list)
            .map(|call| (call, list))
    };
    let list = list_of(&PinId(0));
    let request = Verb::Request { class: class(), body: Bytes::new() };
    assert_eq!(decode(start(1), list.as_bytes()), Ok((call(start(1)), list.clone())));
    assert_eq!(decode(start(1), &[1]), Err(DecodeError::Body(Kind::Call)));
    assert_eq!(decode(request, list.as_bytes()), Err(DecodeError::Body(Kind::Call)));
}
