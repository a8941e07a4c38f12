//! A test harness of one worker and its control nodes, with scripted links, a manual clock and no runtime.
//!
//! [`World`] moves frames between a real `WorkerCore` and real `ShardCore`s, and acts as their I/O drivers.
//! Its [`History`] checks each frame and event, and panics if a property is violated. The test also fails if
//! a core rejects a correct peer for a protocol violation.
#![allow(clippy::disallowed_methods, reason = "a manual clock has to begin somewhere")]

mod ends;
mod fleet;
mod history;
mod world;

pub(crate) use ends::{ControlEnd, Link, To, View, WorkerEnd};
pub(crate) use fleet::Fleet;
pub(crate) use history::History;
pub(crate) use world::World;

use bytes::Bytes;
use phalanx_base::NodeId;
use phalanx_jobs::wire::{ClassId, CommandStream, Instance, OnDisconnect, TaskId, Verb};

pub(crate) fn node(name: &str) -> NodeId {
    NodeId::new(name).expect("the node ID should be valid")
}

pub(crate) fn class() -> ClassId {
    ClassId { name: "work".into(), version: 1 }
}

pub(crate) fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(crate) fn request() -> Verb {
    Verb::Request { class: class(), body: bytes("question") }
}

pub(crate) fn start() -> Verb {
    start_with(OnDisconnect::Keep)
}

pub(crate) fn start_with(on_disconnect: OnDisconnect) -> Verb {
    Verb::Start { class: class(), body: bytes("task"), on_disconnect, instance: None }
}

/// Returns a call that starts this attempt of the test job's only instance.
pub(crate) fn start_attempt(attempt: u64) -> Verb {
    let instance = Instance::new("job", "0", attempt).expect("the job and instance names should be valid");
    let on_disconnect = OnDisconnect::Keep;
    Verb::Start { class: class(), body: bytes("task"), on_disconnect, instance: Some(instance) }
}

pub(crate) fn command(task: &TaskId, stream: &CommandStream, sequence: u64) -> Verb {
    Verb::Command { task: task.clone(), stream: stream.clone(), sequence, body: bytes("command") }
}

pub(crate) fn output(task: &TaskId) -> Verb {
    Verb::Output { task: task.clone() }
}
