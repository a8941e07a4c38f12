//! Wraps framework tasks so that wake-ups from application code during a break are deferred until the break
//! ends.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use phalanx_base::Work;

use super::{CONTEXT, Shared};

/// A framework task on the node thread, polled with a waker that defers wake-ups during breaks.
pub(super) struct FrameworkTask {
    pub(super) shared: Arc<Shared>,
    pub(super) work: Work,
    /// The runtime's waker, and the deferring waker that wraps it.
    pub(super) waker: Option<(Waker, Waker)>,
}

impl Future for FrameworkTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Self { shared, work, waker } = self.get_mut();
        shared.idle.note_turn();
        let (_, own) = match waker {
            Some(known) if known.0.will_wake(cx.waker()) => known,
            _ => {
                let inner = cx.waker().clone();
                let own = Arc::new(DeferringWaker { shared: shared.clone(), inner: inner.clone() });
                waker.insert((inner, own.into()))
            }
        };
        work.as_mut().poll(&mut Context::from_waker(own))
    }
}

/// Wakes a framework task. During a break, the wake-up is deferred until the break ends.
struct DeferringWaker {
    shared: Arc<Shared>,
    inner: Waker,
}

impl Wake for DeferringWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.shared.wake_later(&self.inner) {
            self.inner.wake_by_ref();
        }
    }
}

impl Shared {
    /// Defers a wake-up until the current break ends, because waking costs only a queue push inside the
    /// runtime, but a system call outside it. Returns `false` if the caller must wake the task at once.
    fn wake_later(self: &Arc<Self>, waker: &Waker) -> bool {
        let context = CONTEXT.get();
        if context.break_number == 0 || context.node != self.address() {
            return false;
        }
        let mut waiting = self.waiting();
        // Check under the lock. A relief thread drains the list after it takes over, so no wake-up is lost.
        let is_deferred = self.is_in_break(context);
        if is_deferred {
            waiting.woken.push(waker.clone());
        }
        is_deferred
    }
}
