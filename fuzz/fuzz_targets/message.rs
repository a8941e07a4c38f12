//! Fuzzes the messages of worker sessions. A decoded frame must round-trip through its encoding, and no frame
//! may panic either side of a session.

#![cfg_attr(libfuzzer, no_main)]
#![expect(clippy::disallowed_methods, reason = "the state machines need some instant to count from")]

use std::sync::OnceLock;
use std::time::Instant;

use fuzz::fuzz_target;
use phalanx_base::{Boot, Fence, Generation, NodeId};
use phalanx_jobs::internal::Extensions;
use phalanx_jobs::wire::{Frame, Message, Opening, TransferEnd, TransferReply, rule};
use phalanx_jobs::{Admitted, Config, LinkNumber, ProgramExit, Session, Side};

fuzz_target!(|input: (u8, &[u8])| {
    let (kind, body) = input;
    let frame = Frame { kind, body: body.to_vec().into() };
    if let Ok(message) = Message::from_frame(&frame) {
        assert_eq!(message.kind() as u8, kind);
        let again = message.to_frame();
        assert_eq!(Message::from_frame(&again).as_ref(), Ok(&message));
        assert_eq!(Message::from_frame(&again).map(|message| message.to_frame()), Ok(again));
    }
    if let Ok(opening) = Opening::from_frame(&frame) {
        assert_eq!(Opening::from_frame(&opening.to_frame()), Ok(opening));
    }
    if let Ok(end) = TransferEnd::from_frame(&frame) {
        assert_eq!(TransferEnd::from_frame(&end.to_frame()), Ok(end));
    }
    if let Ok(reply) = TransferReply::from_frame(&frame) {
        assert_eq!(TransferReply::from_frame(&reply.to_frame()), Ok(reply));
    }
    if let Ok(list) = Extensions::decode(body) {
        assert_eq!(list.as_bytes(), body);
        let _ = list.get::<ProgramExit>();
        let exit = ProgramExit::Code(kind.into());
        if let Ok(longer) = list.with(&exit) {
            assert_eq!(longer.get(), Ok(Some(exit)));
            assert_eq!(Extensions::decode(longer.as_bytes()), Ok(longer));
        }
    }
    for side in [Side::Control, Side::Worker] {
        admit(side, &frame);
    }
});

/// Passes `frame` to a session. If the session admits it, checks that the message has the frame's kind and is
/// within that kind's size limit. If the kind requires a fencing token, the message must carry the current
/// one.
fn admit(side: Side, frame: &Frame) {
    static START: OnceLock<Instant> = OnceLock::new();
    let now = *START.get_or_init(Instant::now);
    let Ok(node) = NodeId::new("peer") else { return };
    let peer = Boot { node: node.clone(), generation: Generation::from_u64(1) };
    let mut session = Session::new(now, side, peer, &node, (LinkNumber(1), false), &Config::default());
    session.grant(now, Fence(1));
    let Some(rule) = rule(frame.kind) else { return };
    if let Ok(Admitted::Message(message)) = session.admit(now, rule.lane, frame) {
        assert_eq!(message.kind(), rule.kind);
        assert!(frame.body.len() <= rule.bytes_max);
        assert!(!rule.fenced || message.fence() == Some(Fence(1)));
    }
}
