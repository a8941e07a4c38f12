//! How a worker validates, starts and finishes calls.

use std::time::{Duration, Instant};

use phalanx_base::{Fence, Generation, Lane, planted};

use super::Start;
use super::{CALL_TIME_MAX, CallKind, RunningCall, WorkerCore, WorkerEvent};
use crate::class::JobClass;
use crate::codec;
use crate::extensions::Extensions;
use crate::named::TaskName;
use crate::outcome::{Cap, Outcome, Reason, TaskEnd};
use crate::session::LinkNumber;
use crate::started_calls::Begun;
use crate::task_queries::{TaskQuestions, TaskUser};
use crate::tasks::Watch;
use crate::transmit::Transmit;
use crate::wire::{Call, CallId, ClassId, OutcomeOf, TaskId, Verb};

/// The number of running calls above which a worker refuses further calls that wait for a task's end. This is
/// twice the number that one owner can have in flight, because the calls of a lost owner keep running until
/// their deadlines.
const CALLS_RUNNING_MAX: usize = 16_384;

impl WorkerCore {
    /// Handles an incoming call. Duplicates are detected first, so a retry gets the original outcome
    /// regardless of its fence.
    pub(super) fn handle_call(
        &mut self,
        now: Instant,
        link: LinkNumber,
        mut call: Call,
        extensions: Extensions,
    ) {
        self.begun.share_name(&mut call.id);
        let refused = match self.begun.lookup(&call.id) {
            Begun::No => {
                let checked = self.check(now, link, &call, &extensions);
                match checked.and_then(|()| self.admit(now, &call, &extensions)) {
                    Ok(()) => return self.begin(now, link, call, extensions),
                    Err(reason) => Outcome::NotExecuted(reason),
                }
            }
            Begun::Running => return self.begun.redirect(&call.id, link),
            Begun::Ended(_) if planted!("forgotten-calls") => return self.begin(now, link, call, extensions),
            Begun::Ended(outcome) => outcome,
            Begun::Forgotten => Outcome::Unknown(Reason::Forgotten),
            Begun::TooManyCallers => Outcome::NotExecuted(Reason::Busy(Cap::Callers)),
        };
        self.send(link, OutcomeOf { id: call.id, outcome: refused });
    }

    /// Checks whether a new call may start.
    fn check(
        &self,
        now: Instant,
        link: LinkNumber,
        call: &Call,
        extensions: &Extensions,
    ) -> Result<(), Reason> {
        if call.generation != self.generation() && !planted!("no-generation-check") {
            return Err(Reason::OtherGeneration);
        }
        if !self.arbiter.holds(link, call.fence) && !planted!("no-fence-check") {
            return Err(Reason::Fenced);
        }
        if call.remaining_ms == 0 {
            return Err(Reason::DeadlineExceeded);
        }
        self.check_shutdown(&call.verb)?;

        match &call.verb {
            Verb::Request { class, .. } => {
                self.check_class(class)?;
                // Task queries renew leases, which a busy worker must not lose.
                if class.name != TaskQuestions::NAME {
                    self.check_running_requests()?;
                }
                self.status.runs_requests().then_some(()).ok_or(Reason::NotReady(self.status))
            }
            Verb::Start { class, instance, .. } => {
                self.check_class(class)?;
                // Check the permanent errors before the transient ones, because a retry cannot fix them.
                let known = self.extension_tags.get(class).map_or(&[][..], Vec::as_slice);
                extensions.check(known).map_err(|_| Reason::NotSupported)?;
                self.start_lease(now, extensions)?;
                instance.as_ref().map_or(Ok(()), |instance| self.instances.check(instance))?;
                if !self.status.takes_tasks() {
                    return Err(Reason::NotReady(self.status));
                }
                // The class limit applies only to job tasks. A caller that starts a task directly gets the
                // handler's own error.
                let is_class_full = instance.is_some()
                    && self.class_limits.get(class).is_some_and(|max| self.tasks.running_of(class) >= *max);
                if is_class_full || self.tasks.running() >= self.config.tasks_max {
                    return Err(Reason::Busy(Cap::Tasks));
                }
                self.outbox.has_room().then_some(()).ok_or(Reason::Busy(Cap::EventLogs))
            }
            Verb::Command { task, .. } => self.tasks.check_running(task),
            Verb::Output { .. } if self.begun.running() >= CALLS_RUNNING_MAX => {
                Err(Reason::Busy(Cap::CallsInFlight))
            }
            Verb::Output { .. } | Verb::Stop { .. } | Verb::Kill { .. } => Ok(()),
        }
    }

    fn check_class(&self, class: &ClassId) -> Result<(), Reason> {
        if self.identity.classes.contains(class) {
            return Ok(());
        }
        match self.identity.classes.iter().rfind(|known| known.name == class.name) {
            Some(known) => Err(Reason::OtherVersion { ours: class.version, theirs: known.version }),
            None => Err(Reason::NoSuchClass),
        }
    }

    fn check_running_requests(&self) -> Result<(), Reason> {
        if self.running_requests >= self.config.running_requests_max {
            return Err(Reason::Busy(Cap::RunningRequests));
        }
        Ok(())
    }

    /// Checks whether a transfer to or from `task` may start. This changes no state.
    ///
    /// # Errors
    ///
    /// Returns the reason if the generation or fence is not current, or the task is not running.
    pub fn check_transfer(
        &self,
        link: LinkNumber,
        fence: Fence,
        generation: Generation,
        task: &TaskId,
    ) -> Result<(), Reason> {
        if generation != self.generation() {
            return Err(Reason::OtherGeneration);
        }
        if !self.arbiter.holds(link, fence) {
            return Err(Reason::Fenced);
        }
        self.check_shutdown_for_transfer(task)?;
        self.tasks.check_running(task)
    }

    fn begin(&mut self, now: Instant, link: LinkNumber, call: Call, extensions: Extensions) {
        self.begun.expire(now);
        let deadline = now + Duration::from_millis(call.remaining_ms).min(CALL_TIME_MAX);
        let id = call.id;
        let under = (call.generation, call.fence);
        match call.verb {
            Verb::Request { class, body } => {
                let is_awaited = self.is_awaited(&class);
                self.begin_running(
                    id.clone(),
                    link,
                    deadline,
                    CallKind::Request { version: class.version, is_awaited },
                );
                self.traces.record(&id);
                self.events.push_back(WorkerEvent::RunRequest {
                    call: id,
                    under,
                    deadline,
                    class: class.name,
                    body,
                });
            }
            Verb::Start { class, body, on_disconnect, instance } => {
                let lease = self.start_lease(now, &extensions);
                let user = TaskUser::in_list(&extensions);
                let name = TaskName::in_list(&extensions);
                // A driver that has declared no tags does not take the list.
                if !extensions.is_empty() && self.extension_tags.contains_key(&class) {
                    self.start_extensions.insert(TaskId(id.clone()), extensions);
                }

                let start = Start { class, body, on_disconnect, instance };
                self.traces.record(&id);
                self.begin_task(now, TaskId(id.clone()), under, start);
                self.set_task_user(&TaskId(id.clone()), user);
                self.tasks.set_name(&TaskId(id.clone()), name);
                if let Ok(Some(from)) = lease {
                    self.grant_lease(now, &TaskId(id.clone()), from);
                }

                self.reply_immediately(id, link, deadline, Outcome::Done(codec::unit()));
            }
            Verb::Command { task, stream, sequence, body } => {
                match self.tasks.command(&task, &stream, sequence, &id) {
                    Ok(()) => {
                        self.begin_running(id.clone(), link, deadline, CallKind::Command(task.clone()));
                        self.traces.record(&id);
                        self.events.push_back(WorkerEvent::Command { task, call: id, under, body });
                    }
                    Err(reason) => self.send(link, OutcomeOf { id, outcome: Outcome::NotExecuted(reason) }),
                }
            }
            Verb::Output { task } => match self.tasks.watch(&task, &id) {
                Watch::Waiting => self.begin_running(id, link, deadline, CallKind::Output(task)),
                Watch::Ended(end) => {
                    self.reply_immediately(id, link, deadline, Outcome::Done(codec::encode_end(&end)))
                }
                Watch::Refused(reason) => {
                    self.send(link, OutcomeOf { id, outcome: Outcome::NotExecuted(reason) });
                }
            },
            Verb::Stop { task, grace_ms } => {
                let at = now + Duration::from_millis(grace_ms).min(CALL_TIME_MAX);
                let outcome = self.end_task(&task, |core| _ = core.withdraw_and_stop(now, &task, at));
                self.reply_immediately(id, link, deadline, outcome);
            }
            Verb::Kill { task } => {
                let outcome = self.end_task(&task, |core| core.abort_task(now, &task, TaskEnd::Killed));
                self.reply_immediately(id, link, deadline, outcome);
            }
        }
    }

    fn begin_running(&mut self, id: CallId, link: LinkNumber, deadline: Instant, kind: CallKind) {
        self.running_requests += usize::from(matches!(kind, CallKind::Request { .. }));
        self.begun.begin(id.clone(), link);
        self.earliest.record(deadline);
        self.running.insert(id, RunningCall { deadline, kind });
    }

    fn reply_immediately(&mut self, id: CallId, link: LinkNumber, deadline: Instant, outcome: Outcome) {
        if !matches!(outcome, Outcome::NotExecuted(_)) {
            self.begun.begin(id.clone(), link);
            let _ = self.begun.end_with_deadline(&id, outcome.clone(), Some(deadline));
        }
        self.send(link, OutcomeOf { id, outcome });
    }

    /// Aborts a running call because its deadline passed or its caller went away.
    pub(super) fn cancel(&mut self, id: &CallId, reason: Reason) {
        let Some(running) = self.running.get(id) else { return };
        match &running.kind {
            CallKind::Request { .. } => self.events.push_back(WorkerEvent::CancelRequest(id.clone())),
            // The command was already delivered. Just stop waiting for its reply.
            CallKind::Command(_) => {}
            CallKind::Output(task) => self.tasks.unwatch(task, id),
        }
        self.finish(id, Outcome::Aborted(reason));
    }

    /// Finishes a call: records its outcome, and sends it over the link that the call came from if that link
    /// still exists.
    pub(super) fn finish(&mut self, id: &CallId, outcome: Outcome) {
        let Some(running) = self.running.remove(id) else { return };
        self.traces.forget(id);
        self.running_requests -= usize::from(matches!(running.kind, CallKind::Request { .. }));
        if let CallKind::Command(task) = &running.kind {
            self.tasks.command_done(task, id);
        }
        if let Some((link, outcome)) = self.begun.end_with_deadline(id, outcome, Some(running.deadline))
            && self.sessions.contains_key(&link)
        {
            let frame = OutcomeOf::encode_borrowed(id, outcome);
            self.transmits.push_back(Transmit { link, lane: Lane::Request, frame });
        }
    }
}
