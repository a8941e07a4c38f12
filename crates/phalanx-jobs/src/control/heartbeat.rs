//! Heartbeats: the proxy sends them, and declares a worker lost if it receives none.

use std::time::Instant;

use super::event_logs::BootLogs;
use super::proxy::Proxy;
use super::{ControlEvent, Effects, LinkEnd};
use crate::ownership::{Acting, Owners};
use crate::session::SessionTimeout;
use crate::wire::Beat;

impl Proxy {
    /// Returns the time of the next heartbeat check. The check may run slightly late.
    pub(crate) fn poll_session(&self) -> Option<Instant> {
        if !self.claim.expects_heartbeats() {
            return None;
        }
        self.session.as_ref()?.poll_timeout()
    }

    /// Sends a heartbeat if one is due, and closes the link of a worker that has timed out.
    pub(super) fn handle_session_timeout(&mut self, now: Instant, owners: &dyn Owners, fx: &mut Effects) {
        while self.claim.expects_heartbeats()
            && let Some(session) = &mut self.session
            && let Some(timeout) = session.handle_timeout(now)
        {
            let link = session.link();
            match (timeout, session.fence()) {
                // The first heartbeat lets the worker send events, so it waits until all log snapshots have
                // arrived.
                (SessionTimeout::Beat, Some(_))
                    if !self.boots.current().is_some_and(BootLogs::is_resumed) => {}
                (SessionTimeout::Beat, Some(fence)) => {
                    let standbys =
                        if self.knows_standbys { None } else { self.acting.as_ref().map(Acting::to_dial) };
                    self.knows_standbys = true;
                    fx.send(link, Beat { fence, roster: owners.roster(), standbys });
                }
                (SessionTimeout::Beat | SessionTimeout::Ended, _) => break,
                (SessionTimeout::Lost, _) => {
                    fx.event(ControlEvent::CloseLink(link, "the worker stopped sending heartbeats"));
                    self.lose(now, LinkEnd::Lost, fx);
                }
            }
        }
    }
}
