//! Verifies the tickets that workers show.
//!
//! A restore or recovery can shorten a queue, whose indexes then go to new items while a worker still has the old
//! ones. So a ticket's MAC covers its items, and a scheduler loads them to verify a ticket that it has not issued.

use phalanx_base::NodeId;
use phalanx_jobs::items::BatchId;

use super::{Batch, Post};
use crate::engine::protocol::{Report, Ticket};
use crate::engine::scheduler::pool::Pages;
use crate::entry::Header;
use crate::model::Items;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Valid,
    /// The ticket is forged, or its items have been discarded or need no further result.
    Void,
    /// The ticket's items have to be loaded first.
    Pending,
}

fn sign(id: BatchId, header: &Header, worker: &NodeId, ticket: &Ticket, items: &Items) -> [u8; 16] {
    ticket.sign(&header.key, id, worker, &(items, header.spec.step.as_ref().map(|step| &step.inputs)))
}

/// Returns whether a scheduler of any version has issued a ticket, given the page that has its items.
pub(in crate::engine) fn is_genuine(
    id: BatchId,
    header: &Header,
    worker: &NodeId,
    ticket: &Ticket,
    (first, page): (u64, Items),
) -> bool {
    let mut pages = Pages::default();
    pages.insert(first, page);
    let items = pages.slice(&ticket.indexes, usize::MAX);
    items.is_some_and(|items| ticket.has_mac(sign(id, header, worker, ticket, &items)))
        || ticket.has_mac(ticket.sign(&header.key, id, worker, &()))
}

impl Batch {
    pub(super) fn sign(&self, worker: &NodeId, ticket: &Ticket, items: &Items) -> [u8; 16] {
        sign(self.id, &self.header, worker, ticket, items)
    }

    fn judge(&self, worker: &NodeId, ticket: &Ticket) -> Verdict {
        let indexes = &ticket.indexes;
        let is_done = self.journal.live.done.within(indexes.clone()).next().as_ref() == Some(indexes);
        if indexes.is_empty() || indexes.end > self.header.items || is_done {
            return Verdict::Void;
        }
        // The MAC of a scheduler of 0.1.13 does not cover the items.
        if ticket.has_mac(ticket.sign(&self.header.key, self.id, worker, &())) {
            return Verdict::Valid;
        }
        match self.pages.slice(indexes, usize::MAX) {
            Some(items) if ticket.has_mac(self.sign(worker, ticket, &items)) => Verdict::Valid,
            Some(_) => Verdict::Void,
            None => Verdict::Pending,
        }
    }

    /// Judges the new tickets of a report, and forgets those that the worker no longer has. Returns false if a verdict
    /// is pending. The worker is then asked for another report once its items are loaded.
    pub(super) fn verify(&mut self, worker: &NodeId, post: &mut Post, report: &Report) -> bool {
        let known = std::mem::take(&mut post.tickets);
        let listed = report.holdings.iter().map(|holding| &holding.ticket);
        let entry = |ticket: &Ticket| {
            let known = known.get(&ticket.mac).filter(|(same, _)| same == ticket).cloned();
            (ticket.mac, known.unwrap_or_else(|| (ticket.clone(), self.judge(worker, ticket))))
        };
        post.tickets = listed.chain(post.in_flight()).map(entry).collect();
        let Some(index) = post.first_pending() else { return true };
        self.missing.get_or_insert(index);
        self.verifying.insert(worker.clone());
        false
    }

    /// Judges the pending tickets after a page was loaded, and asks for the next page.
    pub(in crate::engine::scheduler) fn continue_verification(&mut self) {
        for worker in std::mem::take(&mut self.verifying) {
            let Some(mut post) = self.posts.remove(&worker) else { continue };
            for (ticket, verdict) in post.tickets.values_mut().filter(|(_, it)| *it == Verdict::Pending) {
                *verdict = self.judge(&worker, ticket);
            }
            let pending = post.first_pending();
            self.posts.insert(worker.clone(), post);
            self.missing = self.missing.or(pending);
            match pending {
                Some(_) => _ = self.verifying.insert(worker),
                None => self.touch(&worker),
            }
        }
    }
}

impl Post {
    pub(super) fn is_valid(&self, ticket: &Ticket) -> bool {
        self.tickets
            .get(&ticket.mac)
            .is_some_and(|(same, verdict)| same == ticket && *verdict == Verdict::Valid)
    }

    fn first_pending(&self) -> Option<u64> {
        self.tickets.values().find(|(_, it)| *it == Verdict::Pending).map(|(ticket, _)| ticket.indexes.start)
    }
}
