//! The host functions, which are all that a guest can access. The parent module documents their
//! grants, parameters and results.
//!
//! Data is passed as ranges in the guest's memory. An out-of-bounds range terminates the guest. If the range
//! is valid but the operation exceeds a limit or is not allowed in this context, the host function returns a
//! negative code and has no effect.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::sorted::SortedSet;
use tokio::sync::{mpsc, oneshot};
use wasmtime::{AsContextMut, Caller, Linker, Memory};

use super::data::Bounds;
use super::error::{TEXT_BYTES_MAX, WasmError};
use super::guest::{Guest, MEMORY, begin_turn, no_memory, read, write};
use super::names::shortened;
use super::policy::Grant;
use super::request::{GuestRequest, WaitOutcome};

/// The import module name of the host functions.
pub(super) const MODULE: &str = "phalanx";

/// The return code when no command arrived in time or a key does not exist.
const NONE: i32 = -1;
/// The return code when the data exceeds a size limit.
const TOO_LARGE: i32 = -2;
/// The return code when a rate or capacity limit is reached.
const FULL: i32 = -3;
/// The return code when a task-only function is used in a call.
const NO_TASK: i32 = -4;
/// The return code when the task is stopping.
const STOPPING: i32 = -5;

type Host<'a> = Caller<'a, Guest>;

/// Links the granted host functions and returns their names.
pub(super) fn link(
    linker: &mut Linker<Guest>,
    grants: &BTreeSet<Grant>,
) -> wasmtime::Result<SortedSet<&'static str>> {
    linker.func_wrap(MODULE, "fail", fail)?;
    let mut names = SortedSet::from(["fail"]);
    for grant in grants {
        match grant {
            Grant::Log => {
                linker.func_wrap(MODULE, "log", log)?;
                names.insert("log");
            }
            Grant::Emit => {
                linker.func_wrap(MODULE, "emit", emit)?;
                names.insert("emit");
            }
            Grant::Commands => {
                linker.func_wrap(MODULE, "command_wait", command_wait)?;
                linker.func_wrap(MODULE, "command_read", command_read)?;
                linker.func_wrap(MODULE, "command_reply", command_reply)?;
                names.extend(["command_wait", "command_read", "command_reply"]);
            }
            Grant::Data => {
                linker.func_wrap(MODULE, "kv_read", kv_read)?;
                linker.func_wrap(MODULE, "kv_write", kv_write)?;
                linker.func_wrap(MODULE, "kv_delete", kv_delete)?;
                names.extend(["kv_read", "kv_write", "kv_delete"]);
            }
        }
    }
    Ok(names)
}

fn memory(host: &mut Host<'_>) -> wasmtime::Result<Memory> {
    host.get_export(MEMORY).and_then(wasmtime::Extern::into_memory).ok_or_else(no_memory)
}

fn copy_from_guest(host: &mut Host<'_>, what: &str, at: u32, length: u32) -> wasmtime::Result<Bytes> {
    let memory = memory(host)?;
    read(memory, &*host, what, at, length)
}

/// Copies as much of `bytes` as fits into the guest's buffer, and returns the full length.
fn copy_to_guest(
    host: &mut Host<'_>,
    what: &str,
    at: u32,
    capacity: u32,
    bytes: &Bytes,
) -> wasmtime::Result<i32> {
    let memory = memory(host)?;
    let length = bytes.len().min(capacity as usize);
    write(memory, host, what, at, &bytes[..length])?;
    // All values are smaller than 1 MiB, so this always fits.
    Ok(i32::try_from(bytes.len()).unwrap_or(i32::MAX))
}

fn is_too_large(host: &Host<'_>, length: u32) -> bool {
    length as usize > host.data().limits.output_bytes_max
}

fn fail(mut host: Host<'_>, at: u32, length: u32) -> wasmtime::Result<()> {
    let capacity = u32::try_from(host.data().limits.output_bytes_max).unwrap_or(u32::MAX);
    let message = copy_from_guest(&mut host, "failure", at, length.min(capacity))?;
    Err(wasmtime::Error::new(WasmError::Failed(message)))
}

fn log(mut host: Host<'_>, level: u32, at: u32, length: u32) -> wasmtime::Result<()> {
    let line = copy_from_guest(&mut host, "log", at, length.min(4 * TEXT_BYTES_MAX as u32))?;
    let guest = host.data_mut();
    let Some(left) = guest.take_line() else { return Ok(()) };
    let text = String::from_utf8_lossy(&line);
    // Escape the text so that a guest cannot forge log lines.
    let text = shortened(&text, TEXT_BYTES_MAX).escape_debug();
    let (module, version) = (&guest.module, &guest.version);
    match level {
        0 => tracing::error!(module, version, "{text}"),
        1 => tracing::warn!(module, version, "{text}"),
        2 => tracing::info!(module, version, "{text}"),
        _ => tracing::debug!(module, version, "{text}"),
    }
    if left == 0 {
        tracing::warn!(
            module,
            version,
            "a guest exceeded its log rate limit; dropping its lines for the rest of this second"
        );
    }
    Ok(())
}

/// Sends a request to the guest's task and blocks for the reply. Ends the guest if the task is gone.
fn request_from_task<T>(
    host: &Host<'_>,
    task: &mpsc::Sender<GuestRequest>,
    make_request: impl FnOnce(oneshot::Sender<T>) -> GuestRequest,
) -> wasmtime::Result<T> {
    let (sender, response) = oneshot::channel();
    let response = match task.blocking_send(make_request(sender)) {
        Ok(()) => response.blocking_recv().ok(),
        Err(_) => None,
    };
    response.ok_or_else(|| match host.data().check() {
        Err(error) => wasmtime::Error::new(error),
        Ok(()) => wasmtime::Error::new(WasmError::Stopped),
    })
}

fn emit(mut host: Host<'_>, at: u32, length: u32) -> wasmtime::Result<i32> {
    let Some(task) = host.data().task.clone() else { return Ok(NO_TASK) };
    if is_too_large(&host, length) {
        return Ok(TOO_LARGE);
    }
    let event = copy_from_guest(&mut host, "event", at, length)?;
    if host.data_mut().take_event().is_none() {
        return Ok(FULL);
    }
    let is_sent = request_from_task(&host, &task, |sender| GuestRequest::Emit(event, sender))?;
    Ok(if is_sent { 0 } else { STOPPING })
}

fn command_wait(mut host: Host<'_>, time_ms: u32) -> wasmtime::Result<i32> {
    let Some(task) = host.data().task.clone() else { return Ok(NO_TASK) };
    host.data_mut().command = None;
    let time = Duration::from_millis(time_ms.into());
    let outcome = request_from_task(&host, &task, |sender| GuestRequest::Wait(time, sender))?;
    begin_turn(host.as_context_mut())?;
    Ok(match outcome {
        WaitOutcome::Command(command) => {
            let length = i32::try_from(command.len()).unwrap_or(i32::MAX);
            host.data_mut().command = Some(command);
            length
        }
        WaitOutcome::TimedOut => NONE,
        WaitOutcome::Stopping => STOPPING,
    })
}

fn command_read(mut host: Host<'_>, at: u32, capacity: u32) -> wasmtime::Result<i32> {
    let Some(command) = host.data().command.clone() else { return Ok(NONE) };
    copy_to_guest(&mut host, "command", at, capacity, &command)
}

fn command_reply(mut host: Host<'_>, at: u32, length: u32) -> wasmtime::Result<i32> {
    let Some(task) = host.data().task.clone() else { return Ok(NO_TASK) };
    if is_too_large(&host, length) {
        return Ok(TOO_LARGE);
    }
    let reply = copy_from_guest(&mut host, "reply", at, length)?;
    let is_sent = request_from_task(&host, &task, |sender| GuestRequest::Reply(reply, sender))?;
    Ok(if is_sent { 0 } else { NONE })
}

/// Copies a key from the guest, or returns `None` without copying if it exceeds the data size limit.
fn key(host: &mut Host<'_>, at: u32, length: u32) -> wasmtime::Result<Option<Bytes>> {
    if length as usize > host.data().limits.data_bytes_max {
        return Ok(None);
    }
    copy_from_guest(host, "key", at, length).map(Some)
}

fn kv_read(
    mut host: Host<'_>,
    key_at: u32,
    key_length: u32,
    at: u32,
    capacity: u32,
) -> wasmtime::Result<i32> {
    let Some(key) = key(&mut host, key_at, key_length)? else { return Ok(NONE) };
    let Some(value) = host.data().data.read(&key) else { return Ok(NONE) };
    copy_to_guest(&mut host, "value", at, capacity, &value)
}

fn kv_write(mut host: Host<'_>, key_at: u32, key_length: u32, at: u32, length: u32) -> wasmtime::Result<i32> {
    let limits = host.data().limits;
    let Some(key) = key(&mut host, key_at, key_length)? else { return Ok(TOO_LARGE) };
    if length as usize > limits.data_bytes_max {
        return Ok(TOO_LARGE);
    }
    let value = copy_from_guest(&mut host, "value", at, length)?;
    let bounds = Bounds { bytes_max: limits.data_bytes_max, keys_max: limits.data_keys_max };
    Ok(host.data().data.write(bounds, key.to_vec(), value).map_or(FULL, |()| 0))
}

fn kv_delete(mut host: Host<'_>, key_at: u32, key_length: u32) -> wasmtime::Result<i32> {
    let Some(key) = key(&mut host, key_at, key_length)? else { return Ok(NONE) };
    Ok(if host.data().data.delete(&key) { 0 } else { NONE })
}
