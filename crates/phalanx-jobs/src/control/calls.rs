//! Call forwarding in a worker's proxy: each call is sent with the fence and gets exactly one reply.

use std::time::Instant;

use phalanx_base::{TraceParent, planted};

use super::event_logs::BootLogs;
use super::proxy::Proxy;
use super::{ControlEvent, Effects, ProxyCall};
use crate::extensions::Extensions;
use crate::named::TaskName;
use crate::outcome::{Cap, Outcome, Reason};
use crate::session::Session;
use crate::wire::{Call, CallId, Cancel, Hosting, Message, TRACES_SINCE, TaskId, Verb};

impl Proxy {
    pub(super) fn handle_outcome(&mut self, now: Instant, id: &CallId, outcome: Outcome, fx: &mut Effects) {
        if let Some(logs) = self.boots.current_mut() {
            match &outcome {
                Outcome::NotExecuted(_) => logs.forget(&TaskId(id.clone())),
                Outcome::Done(_) => {
                    if logs.report_started(&TaskId(id.clone()), fx) {
                        // Count the task now, so that scheduling sees it before the worker's next report.
                        self.reported.tasks = self.reported.tasks.saturating_add(1);
                        fx.changes.record(&self.worker);
                        if self.claim.serves_events() {
                            logs.dispatch(now, &TaskId(id.clone()), fx);
                        }
                    }
                }
                Outcome::Failed(_) | Outcome::Aborted(_) | Outcome::Unknown(_) => {}
            }
        }
        self.in_flight.reply(id, outcome, fx);
    }

    /// Handles the last outcome of a worker that shuts down. It has answered every call that it has started.
    pub(super) fn handle_farewell(&mut self, now: Instant, fx: &mut Effects) {
        self.has_left = true;
        for id in self.in_flight.ids() {
            self.handle_outcome(now, &id, Outcome::NotExecuted(Reason::NotConnected), fx);
        }
    }

    /// Forwards a call to the worker, or rejects it. Each call produces exactly one [`ControlEvent::Reply`].
    pub(crate) fn handle_call(
        &mut self,
        now: Instant,
        call: ProxyCall,
        extensions: &Extensions,
        trace: Option<TraceParent>,
        fx: &mut Effects,
    ) {
        let reason = match (&self.link, self.fence()) {
            (Some(_), Some(_)) if self.has_left => Reason::NotConnected,
            (Some(link), Some(_))
                if link.boot.generation != call.generation && !planted!("no-generation-check") =>
            {
                Reason::OtherGeneration
            }
            (Some(_), Some(_)) if self.in_flight.is_full() => Reason::Busy(Cap::CallsInFlight),
            (Some(_), Some(_))
                if matches!(call.verb, Verb::Start { .. })
                    && self.boots.current().is_some_and(BootLogs::is_full) =>
            {
                Reason::Busy(Cap::EventLogs)
            }
            (Some(link), Some(fence)) => {
                let wire = self.session.as_ref().map_or(1, Session::wire);
                let suffix = match call.verb.suffix(extensions, wire) {
                    Ok(suffix) => suffix,
                    Err(reason) => {
                        return fx.event(ControlEvent::Reply(call.id, Outcome::NotExecuted(reason)));
                    }
                };

                if let (Verb::Start { class, instance, .. }, Some(logs)) =
                    (&call.verb, self.boots.current_mut())
                {
                    let name = TaskName::in_list(extensions);
                    logs.open(TaskId(call.id.clone()), class.clone(), instance.clone(), name);
                }

                self.in_flight.insert(call.id.clone(), call.deadline);
                let remaining_ms = crate::wire::remaining_ms(call.deadline.saturating_duration_since(now));
                let ProxyCall { id, generation, verb, .. } = call;
                let call = Call { id, fence, generation, remaining_ms, verb };

                let frame = match trace {
                    Some(trace) if wire >= TRACES_SINCE => call.to_traced_frame(&trace),
                    _ => Message::from(call).to_frame(),
                };
                return fx.transmit(link.link, frame.append(suffix));
            }
            _ if self.hosting() == Hosting::NotConnected => Reason::NotConnected,
            _ => Reason::NotHosted,
        };
        fx.event(ControlEvent::Reply(call.id, Outcome::NotExecuted(reason)));
    }

    /// Cancels a call on the worker after its caller has stopped waiting.
    pub(crate) fn handle_cancel(&mut self, id: &CallId, fx: &mut Effects) {
        if let Some(link) = &self.link
            && self.in_flight.contains(id)
        {
            fx.send(link.link, Cancel { id: id.clone() });
        }
    }
}
