//! The worker's sessions: handling of links, and of gaining, releasing and losing an owner.

use std::time::Instant;

use phalanx_base::{Boot, Fence, Lane, NodeId, Usage, planted};

use super::reports::ReportSchedule;
use super::{WorkerCore, WorkerEvent};
use crate::extensions::Extensions;
use crate::ownership::Verdict;
use crate::session::{Admitted, LinkNumber, Session, SessionLink, SessionTimeout, Side, Violation};
use crate::wire::{
    Attach, Attached, Frame, HandoverToken, Kind, Message, Nack, Release, StandDown, Stranded,
};

impl WorkerCore {
    /// Sets the worker's resource usage. It is sent to the owner with the next report if it has changed by at
    /// least five percent.
    pub fn handle_usage(&mut self, usage: Usage) {
        self.usage = usage;
    }

    /// Adds the session that the control node `control` has opened over `link`.
    pub fn handle_session(&mut self, now: Instant, link: LinkNumber, control: Boot) {
        let worker = &self.identity.boot.node;
        let session_link = SessionLink::new(link, self.identity.role);
        let session = Session::new(now, Side::Worker, control, worker, session_link, &self.config);
        self.sessions.entry(link).or_insert(session);
    }

    /// Sets the wire version agreed with the control node on `link`. The default is 1.
    pub fn handle_wire(&mut self, link: LinkNumber, wire: u16) {
        if let Some(session) = self.sessions.get_mut(&link) {
            session.set_wire(wire);
        }
    }

    /// Records that a later link to the same process has replaced `link`. That control node has dropped its
    /// session on `link`, and does not claim the worker again if the ring now assigns it to another node.
    pub(crate) fn handle_link_replaced(&mut self, link: LinkNumber) {
        self.replaced.insert(link);
    }

    /// Removes the session of a lost link.
    pub fn handle_link_lost(&mut self, now: Instant, link: LinkNumber) {
        let last_seen_at = self.sessions.remove(&link).map_or(now, |session| session.last_seen_at());
        self.refused_claims.remove(&link);
        self.redirected_by.remove(&link);
        self.replaced.remove(&link);
        self.transmits.retain(|transmit| transmit.link != link);
        self.handle_owner_lost(now, link, last_seen_at);
    }

    /// Handles a frame from a control node.
    ///
    /// # Errors
    ///
    /// Returns a [`Violation`] if the frame is invalid. The frame has then had no effect, and the caller must
    /// close the link.
    pub fn handle_frame(
        &mut self,
        now: Instant,
        link: LinkNumber,
        lane: Lane,
        frame: &Frame,
    ) -> Result<(), Violation> {
        if frame.kind == Kind::TracedCall as u8 {
            return self.handle_traced_frame(now, link, lane, frame);
        }

        let Some(session) = self.sessions.get_mut(&link) else { return Ok(()) };
        let mut extensions = Extensions::default();
        let decode = |frame: &Frame| Message::from_extended_frame(frame, &mut extensions);
        let message = match session.admit_with(now, lane, frame, decode)? {
            Admitted::Message(message) => message,
            Admitted::Stale(_) => return Ok(()),
        };

        match message {
            Message::Attach(attach) => self.handle_attach(now, link, attach),
            Message::Redirect(redirect) => {
                self.refused_claims.remove(&link);
                self.redirected_by.insert(link);
                self.events.push_back(WorkerEvent::Redirected(redirect.owner));
            }
            Message::Release(release) => self.handle_release(now, link, release),
            Message::Beat(heartbeat) => {
                self.arbiter.handle_beat(link, heartbeat.roster);
                self.may_send_events = true;
                self.send_events();
                if let Some(standbys) = heartbeat.standbys {
                    self.renewals.set_controls(&standbys);
                    self.events.push_back(WorkerEvent::Standbys(standbys));
                }
                self.report_changes(link);
                // Send the report now, so that it shares a packet with QUIC's acknowledgement of the
                // heartbeat.
                self.time_out_sessions(now);
            }
            Message::Ack(ack) => {
                self.outbox.ack(&ack.task, ack.through, ack.checkpoint);
                if self.outbox.last_sequence(&ack.task).is_none() {
                    self.renewals.handle_end_acknowledged(now, &ack.task);
                }
                self.events.push_back(WorkerEvent::Acknowledged(ack.task, ack.through));
                self.send_events();
            }
            Message::Call(call) => self.handle_call(now, link, call, extensions),
            Message::Cancel(cancel) => self.cancel(&cancel.id, crate::outcome::Reason::Cancelled),
            other => return Err(Violation::NotPermitted(other.kind())),
        }
        Ok(())
    }

    /// Refuses the claim of a control node that may not own the worker now. That node repeats its claim later.
    pub(crate) fn refuse_claim(&mut self, link: LinkNumber) {
        self.refused_claims.remove(&link);
        self.send(link, Nack { present: self.identity.boot.node.clone(), fence: Fence::default() });
    }

    fn handle_attach(&mut self, now: Instant, link: LinkNumber, mut attach: Attach) {
        let Some(session) = self.sessions.get(&link) else { return };
        let control = session.peer().clone();
        self.redirected_by.remove(&link);

        // An owner through which leases are renewed has a quorum, whatever the claimant sees.
        if self.renewals.is_current() {
            attach.sees_down = None;
        }

        let is_handover = self.has_valid_handover_token(&control, &attach);
        let is_given = is_handover || self.has_failed_owner(&attach);
        match self.arbiter.handle_attach(now, link, &control, &attach, is_given) {
            Verdict::Refused { present, fence } => {
                self.refused_claims.insert(link, attach);
                self.send(link, Nack { present, fence });
            }
            Verdict::Granted { fence, former } => {
                if let Some(former) = former.filter(|former| former.link != link) {
                    self.send(former.link, StandDown { fence: former.fence });
                    if let Some(session) = self.sessions.get_mut(&former.link) {
                        session.retire(now);
                    }
                }

                if let Some(session) = self.sessions.get_mut(&link) {
                    session.grant(now, fence);
                }
                self.tasks.on_connect();
                self.renewals.set_controls(&attach.standbys);
                if self.renewals.is_overdue() || self.tasks.has_leases() {
                    self.renewals.restart(now);
                }
                self.refused_claims.remove(&link);
                self.send_initial_state(link, fence);

                self.events.push_back(WorkerEvent::Owned {
                    owner: control,
                    fence,
                    given: is_handover,
                    standbys: attach.standbys,
                });
                self.events.push_back(WorkerEvent::Status(self.status));
                self.close_redirect_links(now);
            }
        }
    }

    /// Returns whether the owner has abandoned its link, or is cut off from the claimant and passes on no renewals.
    fn has_failed_owner(&self, attach: &Attach) -> bool {
        let Some(owner) = self.arbiter.present() else { return false };
        let is_cut_off = self.renewals.is_overdue() && attach.sees_down.as_ref() == Some(&owner.control.node);
        is_cut_off || self.replaced.contains(&owner.link)
    }

    /// Closes the links to the control nodes that did nothing but redirect the worker to another node. Called
    /// once the worker has an owner.
    fn close_redirect_links(&mut self, now: Instant) {
        for link in std::mem::take(&mut self.redirected_by) {
            if self.sessions.get(&link).is_some_and(Session::is_unclaimed) {
                self.close(now, link, "the worker has found its owner");
            }
        }
    }

    /// Returns whether an ownership claim carries a valid handover token. The token must name this claimant
    /// as the next owner, and the worker must have received all of the current owner's event
    /// acknowledgements. Without them, the new owner would not resume the events where the current one
    /// stopped.
    fn has_valid_handover_token(&self, control: &Boot, attach: &Attach) -> bool {
        let (Some(bytes), Some(present)) = (&attach.handover_token, self.arbiter.present()) else {
            return false;
        };
        let expected_token = HandoverToken {
            worker: self.identity.boot.node.clone(),
            generation: self.identity.boot.generation,
            fence: present.fence,
            receiver: control.node.clone(),
            cursors: self.outbox.cursors(),
        };
        if planted!("token-without-cursors") {
            return HandoverToken::decode(bytes).is_some_and(|token| token.fence == expected_token.fence);
        }
        HandoverToken::decode(bytes) == Some(expected_token)
    }

    /// Sends the worker's state and event log snapshots to a new owner.
    ///
    /// Unacknowledged events are resent only after the owner's first heartbeat. The wait is needed because an
    /// event must not arrive before the snapshot of its log, and the lanes of a link are not ordered relative
    /// to each other.
    fn send_initial_state(&mut self, link: LinkNumber, fence: Fence) {
        self.may_send_events = false;
        self.labels_reported = true;
        self.reported_usage = None;
        self.reports = ReportSchedule::default();
        #[cfg(phalanx_planted)]
        if planted!("forgotten-outbox") {
            self.outbox.forget_unsent();
        }
        self.outbox.rewind();

        let snapshots: Vec<_> = self.outbox.snapshots(fence).collect();
        let attached = Attached {
            fence,
            status: self.status,
            labels: self.identity.labels.clone(),
            classes: self.advertised_classes(),
            tasks: u32::try_from(snapshots.len()).unwrap_or(u32::MAX),
        };
        self.send(link, attached);
        for snapshot in snapshots {
            self.send(link, snapshot);
        }
        self.report_usage(link, fence);
    }

    /// Reports to the other linked control nodes that the worker cannot reach `owner`, so that one of them
    /// hosts the worker in the meantime.
    pub fn handle_out_of_reach(&mut self, owner: &NodeId) {
        if self.arbiter.present().is_none() {
            self.report_stranded(owner);
        }
    }

    pub(super) fn report_stranded(&mut self, owner: &NodeId) {
        let others = self.sessions.values().filter(|session| session.peer().node != *owner);
        let links: Vec<LinkNumber> = others.map(Session::link).collect();
        for link in links {
            // That control node may now claim the worker, so its link must stay open.
            self.redirected_by.remove(&link);
            self.send(link, Stranded { owner: owner.clone() });
        }
    }

    fn handle_release(&mut self, now: Instant, link: LinkNumber, release: Release) {
        if let Some(session) = self.sessions.get_mut(&link) {
            session.retire(now);
        }
        self.events.push_back(WorkerEvent::Redirected(release.owner));
        self.handle_owner_lost(now, link, now);
    }

    /// Handles the loss of the current owner if it was on `link`.
    fn handle_owner_lost(&mut self, now: Instant, link: LinkNumber, last_seen_at: Instant) {
        if !self.arbiter.handle_lost(link) {
            return;
        }
        self.tasks.on_disconnect(now);
        self.expect_owner(now, last_seen_at);
        self.events.push_back(WorkerEvent::Orphaned);
        self.events.push_back(WorkerEvent::Status(self.status()));
        // Claims refused only because of the lost owner need not be repeated. Accept the one with the newest
        // roster.
        self.refused_claims.retain(|claimant, _| self.sessions.contains_key(claimant));
        let best = self.refused_claims.iter().filter(|(claimant, _)| **claimant != link);
        if let Some(claimant) = best.max_by_key(|(_, attach)| attach.roster).map(|(claimant, _)| *claimant)
            && let Some(attach) = self.refused_claims.remove(&claimant)
        {
            self.handle_attach(now, claimant, attach);
        }
    }

    /// Records the start of a transfer on `link`. If the control node on that link stops being the worker's
    /// owner, the link still stays open until its transfers have ended.
    pub fn handle_transfer_begun(&mut self, link: LinkNumber) {
        *self.transfers.entry(link).or_default() += 1;
    }

    /// Records the end of a transfer on `link`.
    pub fn handle_transfer_ended(&mut self, link: LinkNumber) {
        if let Some(count) = self.transfers.get_mut(&link) {
            *count -= 1;
            if *count == 0 {
                self.transfers.remove(&link);
            }
        }
    }

    pub(super) fn time_out_sessions(&mut self, now: Instant) {
        let is_due = |session: &&Session| session.poll_timeout().is_some_and(|at| at <= now);
        let due: Vec<LinkNumber> = self.sessions.values().filter(is_due).map(Session::link).collect();
        for link in due {
            while let Some(session) = self.sessions.get_mut(&link)
                && let Some(timeout) = session.handle_timeout(now)
            {
                match (timeout, session.fence()) {
                    (SessionTimeout::Beat, Some(fence)) => self.report(link, fence),
                    (SessionTimeout::Beat, None) => {}
                    (SessionTimeout::Lost, _) => self.close(now, link, "the control node timed out"),
                    (SessionTimeout::Ended, _) if self.transfers.contains_key(&link) => session.linger(now),
                    (SessionTimeout::Ended, _) => {
                        self.close(now, link, "the control node no longer owns the worker")
                    }
                }
            }
        }
    }

    fn close(&mut self, now: Instant, link: LinkNumber, reason: &'static str) {
        self.handle_link_lost(now, link);
        self.events.push_back(WorkerEvent::CloseLink(link, reason));
    }
}
