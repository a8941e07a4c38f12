//! The host's state for a running guest: its limits, remaining budgets and memory access.
//!
//! A guest's limits are checked on each epoch tick, on each memory growth, and as it consumes fuel.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use wasmtime::{AsContextMut, Memory, ResourceLimiter, StoreContextMut};

use super::class::Announced;
use super::data::Data;
use super::error::WasmError;
use super::policy::WasmLimits;
use super::request::GuestRequest;
use super::stop::{Stop, StopReason};
use super::ticker::TickGuard;

/// The name of the memory that every guest must export.
pub(super) const MEMORY: &str = "memory";
/// The name of the export with which a guest allocates space for its input: `(i32 length) -> i32 address`.
pub(super) const ALLOCATE: &str = "phalanx_alloc";
/// The name of the optional initializer that some compilers export, called first: `() -> ()`.
pub(super) const INITIALIZE: &str = "_initialize";

/// The maximum number of tables per guest. Compilers generate one.
const TABLES_MAX: usize = 4;

/// The host's state for a running guest.
pub(super) struct Guest {
    pub(super) limits: WasmLimits,
    pub(super) module: String,
    pub(super) version: String,
    pub(super) data: Arc<Data>,
    pub(super) task: Option<mpsc::Sender<GuestRequest>>,
    /// The command that the guest received most recently and can still read.
    pub(super) command: Option<Bytes>,
    events: Budget,
    lines: Budget,
    stop: Stop,
    ticking: TickGuard,
    turn_end: u64,
}

/// Resets the guest's fuel and time limit at the start of a turn. A turn is one call, or a task's execution
/// between two waits for a command.
pub(super) fn begin_turn(mut store: StoreContextMut<'_, Guest>) -> wasmtime::Result<()> {
    store.set_fuel(store.data().limits.fuel_max)?;
    store.set_epoch_deadline(1);
    let guest = store.data_mut();
    guest.turn_end = guest.ticking.after(guest.limits.turn_time);
    Ok(())
}

pub(super) fn no_memory() -> wasmtime::Error {
    wasmtime::Error::new(WasmError::MissingExport { export: MEMORY.to_owned() })
}

/// Copies a range out of a guest's memory. Fails if it is out of bounds.
pub(super) fn read(
    memory: Memory,
    store: impl wasmtime::AsContext,
    what: &str,
    at: u32,
    length: u32,
) -> wasmtime::Result<Bytes> {
    let end = (at as usize).checked_add(length as usize);
    let bytes = end.and_then(|end| memory.data(&store).get(at as usize..end));
    bytes.map(Bytes::copy_from_slice).ok_or_else(|| out_of_bounds(what, at, length))
}

/// Copies bytes into a guest's memory. Fails if the range is out of bounds.
pub(super) fn write(
    memory: Memory,
    store: impl AsContextMut,
    what: &str,
    at: u32,
    bytes: &[u8],
) -> wasmtime::Result<()> {
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    memory.write(store, at as usize, bytes).map_err(|_| out_of_bounds(what, at, length))
}

fn out_of_bounds(what: &str, at: u32, bytes: u32) -> wasmtime::Error {
    wasmtime::Error::new(WasmError::OutOfBounds { what: what.to_owned(), at, bytes })
}

/// A per-second rate limit.
#[derive(Debug)]
struct Budget {
    per_second: u32,
    left: u32,
    /// The tick at which the budget is refilled.
    refill_at: u64,
}

impl Budget {
    fn new(per_second: u32) -> Self {
        Self { per_second, left: per_second, refill_at: 0 }
    }

    /// Consumes one unit of this per-second budget. Returns the number of units left, or `None` if the budget
    /// is exhausted.
    fn take(&mut self, ticking: &TickGuard) -> Option<u32> {
        if ticking.now() >= self.refill_at {
            (self.left, self.refill_at) = (self.per_second, ticking.after(Duration::from_secs(1)));
        }
        self.left = self.left.checked_sub(1)?;
        Some(self.left)
    }
}

impl Guest {
    pub(super) fn new(
        limits: WasmLimits,
        announced: &Announced,
        data: Arc<Data>,
        task: Option<mpsc::Sender<GuestRequest>>,
        stop: Stop,
        ticking: TickGuard,
    ) -> Self {
        Self {
            limits,
            module: announced.module.clone(),
            version: announced.version.clone(),
            data,
            task,
            command: None,
            events: Budget::new(limits.events_per_second_max),
            lines: Budget::new(limits.log_lines_per_second_max),
            stop,
            turn_end: ticking.after(limits.turn_time),
            ticking,
        }
    }

    /// Consumes one unit of the guest's event budget.
    pub(super) fn take_event(&mut self) -> Option<u32> {
        self.events.take(&self.ticking)
    }

    /// Consumes one unit of the guest's log line budget.
    pub(super) fn take_line(&mut self) -> Option<u32> {
        self.lines.take(&self.ticking)
    }

    /// Fails if the guest has been stopped or has run out of time.
    pub(super) fn check(&self) -> Result<(), WasmError> {
        let timed_out = |time: Duration| {
            let time_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
            Err(WasmError::TimedOut { time_ms })
        };
        match self.stop.reason() {
            Some(StopReason::Stopped) => Err(WasmError::Stopped),
            Some(StopReason::TimedOut) => timed_out(self.limits.task_time),
            None if self.ticking.now() >= self.turn_end => timed_out(self.limits.turn_time),
            None => Ok(()),
        }
    }
}

impl ResourceLimiter for Guest {
    fn memory_growing(&mut self, _: usize, desired: usize, _: Option<usize>) -> wasmtime::Result<bool> {
        let bytes_max = self.limits.memory_bytes_max;
        if desired <= bytes_max {
            return Ok(true);
        }
        Err(wasmtime::Error::new(WasmError::OutOfMemory { bytes_max: bytes_max as u64 }))
    }

    fn table_growing(&mut self, _: usize, desired: usize, _: Option<usize>) -> wasmtime::Result<bool> {
        let elements_max = self.limits.table_elements_max;
        if desired <= elements_max {
            return Ok(true);
        }
        Err(wasmtime::Error::new(WasmError::TableTooLarge { elements_max: elements_max as u64 }))
    }

    fn instances(&self) -> usize {
        1
    }

    fn tables(&self) -> usize {
        TABLES_MAX
    }

    fn memories(&self) -> usize {
        1
    }
}

#[cfg(test)]
mod tests {
    use super::super::ticker::Ticker;
    use super::*;

    #[test]
    fn budget_refills_after_one_second() {
        let ticker = Ticker::start(wasmtime::Engine::default()).unwrap();
        let ticking = ticker.begin();
        let mut budget = Budget::new(3);
        assert_eq!([(); 5].map(|()| budget.take(&ticking)), [Some(2), Some(1), Some(0), None, None]);
        test_kit::eventually("the budget is refilled", || budget.take(&ticking));
        assert_eq!(budget.left, 2);
    }
}
