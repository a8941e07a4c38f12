//! Flow control for the events that a task sends without loss.
//!
//! A task takes a [`Credit`] from its [`SendWindow`] for each such event. The event's log keeps the credit until
//! the event is acknowledged.
//!
//! A handler may send a command to its task and wait for the reply, so that it acknowledges nothing until the task
//! has answered. The window is therefore wider while a command is open.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;

use async_channel::{Receiver, Sender};
use futures_util::future::poll_fn;

use super::log::ENTRY_OVERHEAD_BYTES;
use super::outbox::EVENTS_IN_FLIGHT_MAX;

/// The number of full wider windows that fit in a worker's memory at once.
const WIDE_WINDOWS_MAX: usize = 16;

/// The memory that all tasks of a worker share for such events.
#[derive(Debug)]
pub(crate) struct SendBudget {
    bytes_max: usize,
    used: AtomicUsize,
}

impl SendBudget {
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes_max, used: AtomicUsize::new(0) })
    }
}

/// One task's share of the [`SendBudget`].
#[derive(Debug)]
pub(crate) struct SendWindow {
    budget: Arc<SendBudget>,
    state: Mutex<State>,
    /// Wakes one waiting sender, which then wakes the next.
    wake: Sender<()>,
    woken: Receiver<()>,
}

#[derive(Debug, Default)]
struct State {
    bytes: usize,
    events: usize,
    open_commands: usize,
    pressure: Pressure,
}

/// How far a task's backlog has grown since it last fitted in the normal window.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Pressure {
    #[default]
    Normal,
    /// The wider window was full too.
    Exhausted,
    /// A caller then gave up on a command. Further commands are refused, so that their callers do not wait as well.
    Stalled,
}

impl SendWindow {
    pub(crate) fn new(budget: Arc<SendBudget>) -> Arc<Self> {
        let (wake, woken) = async_channel::bounded(1);
        Arc::new(Self { budget, state: Mutex::default(), wake, woken })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn wake_sender(&self) {
        // A full channel wakes a sender already.
        let _ = self.wake.try_send(());
    }

    /// Waits until an event with `payload_bytes` fits. Cancellation safe.
    pub(crate) async fn reserve(self: &Arc<Self>, payload_bytes: usize) -> Credit {
        let bytes = payload_bytes + ENTRY_OVERHEAD_BYTES;
        if let Some(credit) = self.try_reserve(bytes, false) {
            return credit;
        }

        loop {
            // A task that receives in another branch of a `select!` takes its command now, and needs no wider window.
            yield_once().await;
            if let Some(credit) = self.try_reserve(bytes, true) {
                self.wake_sender();
                return credit;
            }

            // The channel cannot close, because `self` holds both ends.
            let _ = self.woken.recv().await;
        }
    }

    fn try_reserve(self: &Arc<Self>, bytes: usize, may_widen: bool) -> Option<Credit> {
        let SendBudget { bytes_max, used } = &*self.budget;
        let total = used.load(Ordering::Relaxed) + bytes;
        let mut state = self.state();

        // One event always fits, so a task never waits for the handlers of other tasks.
        let fits = state.events == 0
            || (state.events < EVENTS_IN_FLIGHT_MAX
                && state.bytes + bytes <= bytes_max / 8
                && total <= bytes_max / 2);
        if fits {
            state.pressure = Pressure::Normal;
        } else if !may_widen || state.open_commands == 0 {
            return None;
        } else if state.bytes + bytes > *bytes_max || total > bytes_max.saturating_mul(WIDE_WINDOWS_MAX) {
            state.pressure = state.pressure.max(Pressure::Exhausted);
            return None;
        }

        state.bytes += bytes;
        state.events += 1;
        used.fetch_add(bytes, Ordering::Relaxed);
        Some(Credit { window: self.clone(), bytes })
    }

    /// Widens the window for a new command, or returns `None` if the command must be refused. `awaited` is the
    /// number of the task's commands whose callers are waiting, including the new one. Call
    /// [`wake_sender`](Self::wake_sender) once the command is queued.
    pub(crate) fn open_command(self: &Arc<Self>, awaited: usize) -> Option<OpenCommand> {
        let mut state = self.state();
        if state.events == 0 {
            state.pressure = Pressure::Normal;
        }
        if state.pressure == Pressure::Exhausted && state.open_commands >= awaited {
            state.pressure = Pressure::Stalled;
        }
        if state.pressure == Pressure::Stalled {
            return None;
        }

        state.open_commands += 1;
        Some(OpenCommand(self.clone()))
    }
}

async fn yield_once() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// The space of one event in its task's window. Dropping it frees the space.
#[derive(Debug)]
pub(crate) struct Credit {
    window: Arc<SendWindow>,
    pub(super) bytes: usize,
}

impl Drop for Credit {
    fn drop(&mut self) {
        self.window.budget.used.fetch_sub(self.bytes, Ordering::Relaxed);

        let mut state = self.window.state();
        state.bytes -= self.bytes;
        state.events -= 1;
        self.window.wake_sender();
    }
}

/// A command that its task has not answered yet.
#[derive(Debug)]
pub(crate) struct OpenCommand(Arc<SendWindow>);

impl Drop for OpenCommand {
    fn drop(&mut self) {
        self.0.state().open_commands -= 1;
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    /// The payload of an event that takes 100 bytes.
    const PAYLOAD: usize = 100 - ENTRY_OVERHEAD_BYTES;

    /// Takes credits until a sender would have to wait.
    fn fill(window: &Arc<SendWindow>) -> Vec<Credit> {
        let reserve = || {
            let mut reserving = pin!(window.reserve(PAYLOAD));
            (0..3).find_map(|_| reserving.as_mut().now_or_never())
        };
        from_fn(reserve).collect()
    }

    #[test]
    fn stuck_tasks_leave_one_event_to_every_other() {
        let budget = SendBudget::new(8_000);
        let windows = Vec::from_iter((0..6).map(|_| SendWindow::new(budget.clone())));

        let credits = Vec::from_iter(windows.iter().map(fill));
        assert_eq!(Vec::from_iter(credits.iter().map(Vec::len)), [10, 10, 10, 10, 1, 1]);

        drop(credits);
        assert_eq!(budget.used.load(Ordering::Relaxed), 0);
        assert_eq!(fill(&windows[5]).len(), 10);
    }

    #[test]
    fn open_command_widens_the_window() {
        let window = SendWindow::new(SendBudget::new(8_000));
        let normal = fill(&window);

        let command = window.open_command(1).unwrap();
        let wider = fill(&window);
        assert_eq!(normal.len() + wider.len(), 80);

        let other = SendWindow::new(window.budget.clone());
        let _open = other.open_command(1).unwrap();
        assert_eq!(fill(&other).len(), 80, "each task has its own wider window");

        drop((command, wider));
        assert!(fill(&window).is_empty());
    }

    #[test]
    fn commands_are_refused_only_after_one_has_stalled() {
        let window = SendWindow::new(SendBudget::new(8_000));
        let _first = window.open_command(1).unwrap();
        let mut credits = fill(&window);
        let _second = window.open_command(2).expect("both callers still wait");

        assert!(window.open_command(2).is_none(), "one of the earlier callers has given up");
        credits.truncate(40);
        assert!(window.open_command(3).is_none(), "the backlog is still large");
        credits.clear();
        assert!(window.open_command(1).is_some());
    }
}
