//! Runs one call or task of a guest in a fresh instance with its own memory.
//!
//! Each execution occupies a blocking thread.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc;
use wasmtime::{AsContextMut, Instance, Store, Trap, UpdateDeadline};

use super::class::Returned;
use super::compiled::Running;
use super::data::Data;
use super::error::{TEXT_BYTES_MAX, WasmError};
use super::guest::{ALLOCATE, Guest, INITIALIZE, MEMORY, begin_turn, no_memory, read, write};
use super::names::shortened;
use super::policy::WasmLimits;
use super::request::GuestRequest;
use super::runtime::WasmRuntime;
use super::stop::Stop;

/// The inputs for one execution of a guest.
#[derive(Debug)]
pub(super) struct Start {
    pub(super) running: Running,
    pub(super) function: String,
    pub(super) input: Bytes,
    pub(super) data: Arc<Data>,
    pub(super) stop: Stop,
    /// The channel to the guest's task, or `None` for a call.
    pub(super) task: Option<mpsc::Sender<GuestRequest>>,
}

/// Runs a guest until it returns or fails. Blocks.
pub(super) fn run(machine: &WasmRuntime, start: Start) -> Result<Returned, WasmError> {
    let Start { running, function, input, data, stop, task } = start;
    let (compiled, limits, ticking) = (&running.0, machine.limits, machine.ticker.begin());
    let guest = Guest::new(limits, &compiled.announced, data, task, stop, ticking);
    guest.check()?;
    let mut store = Store::new(compiled.instance.module().engine(), guest);
    store.limiter(|guest| guest);
    store.epoch_deadline_callback(|store| {
        store.data().check()?;
        Ok(UpdateDeadline::Continue(1))
    });
    let ran = begin_turn(store.as_context_mut()).and_then(|()| {
        let instance = compiled.instance.instantiate(&mut store)?;
        enter(&mut store, instance, &function, &input)
    });
    let output = ran.map_err(|error| to_wasm_error(&error, &limits))?;
    let fuel = limits.fuel_max.saturating_sub(store.get_fuel().unwrap_or(0));
    Ok(Returned { version: compiled.announced.version.clone(), output, fuel })
}

fn enter(
    store: &mut Store<Guest>,
    instance: Instance,
    function: &str,
    input: &Bytes,
) -> wasmtime::Result<Bytes> {
    if instance.get_func(&mut *store, INITIALIZE).is_some() {
        instance.get_typed_func::<(), ()>(&mut *store, INITIALIZE)?.call(&mut *store, ())?;
    }
    let memory = instance.get_memory(&mut *store, MEMORY).ok_or_else(no_memory)?;
    // The message size limit keeps the length within 32 bits.
    let length = u32::try_from(input.len()).map_err(wasmtime::Error::new)?;
    let allocate = instance.get_typed_func::<u32, u32>(&mut *store, ALLOCATE)?;
    let at = allocate.call(&mut *store, length)?;
    write(memory, &mut *store, "input", at, input)?;
    let entry = instance.get_typed_func::<(u32, u32), u64>(&mut *store, function)?;
    let returned = entry.call(&mut *store, (at, length))?;
    let (at, length) = ((returned >> 32) as u32, returned as u32);
    let bytes_max = store.data().limits.output_bytes_max;
    if length as usize > bytes_max {
        let error = WasmError::OutputTooLarge { bytes: length.into(), bytes_max: bytes_max as u64 };
        return Err(wasmtime::Error::new(error));
    }
    read(memory, &*store, "output", at, length)
}

/// Converts the error that ended a guest into a [`WasmError`].
fn to_wasm_error(error: &wasmtime::Error, limits: &WasmLimits) -> WasmError {
    if let Some(own) = error.downcast_ref::<WasmError>() {
        return own.clone();
    }
    match error.downcast_ref::<Trap>() {
        Some(Trap::OutOfFuel) => WasmError::OutOfFuel { fuel_max: limits.fuel_max },
        Some(trap) => WasmError::Trapped { text: trap.to_string() },
        None => {
            WasmError::Trapped { text: shortened(&error.root_cause().to_string(), TEXT_BYTES_MAX).to_owned() }
        }
    }
}

#[cfg(test)]
mod tests;
