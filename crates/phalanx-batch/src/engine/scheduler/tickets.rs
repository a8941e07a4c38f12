//! Signs and verifies *tickets*, with which a worker proves to any later scheduler that it was granted some items.
//!
//! A restore or recovery can shorten a queue, whose indexes then go to new items while a worker still has the old
//! ones. So a ticket's MAC covers its items, and a scheduler loads them to verify a ticket that it has not issued.

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::BatchId;

use super::pages::Pages;
use crate::engine::protocol::Ticket;
use crate::engine::ranges::Ranges;
use crate::model::Items;
use crate::model::entry::Header;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Valid,
    /// The ticket is forged, or its items have been discarded or need no further result.
    Void,
    /// The ticket's items have to be loaded first.
    Pending,
}

pub(super) fn sign(
    id: BatchId,
    header: &Header,
    worker: &NodeId,
    ticket: &Ticket,
    items: &Items,
) -> [u8; 16] {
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
    pages.end_load(Ok((first, page)));
    let items = pages.slice(&ticket.indexes, usize::MAX);
    items.is_some_and(|items| ticket.has_mac(sign(id, header, worker, ticket, &items)))
        || ticket.has_mac(ticket.sign(&header.key, id, worker, &()))
}

/// The state of a batch against which one worker's tickets are verified.
pub(super) struct Verifier<'a> {
    pub(super) id: BatchId,
    pub(super) header: &'a Header,
    pub(super) done: &'a Ranges,
    pub(super) pages: &'a Pages,
    pub(super) worker: &'a NodeId,
}

impl Verifier<'_> {
    fn judge(&self, ticket: &Ticket) -> Verdict {
        let indexes = &ticket.indexes;
        let is_done = self.done.within(indexes.clone()).next().as_ref() == Some(indexes);
        if indexes.is_empty() || indexes.end > self.header.items || is_done {
            return Verdict::Void;
        }

        // The MAC of a scheduler of 0.1.13 does not cover the items.
        if ticket.has_mac(ticket.sign(&self.header.key, self.id, self.worker, &())) {
            return Verdict::Valid;
        }

        match self.pages.slice(indexes, usize::MAX) {
            Some(items) if ticket.has_mac(sign(self.id, self.header, self.worker, ticket, &items)) => {
                Verdict::Valid
            }
            Some(_) => Verdict::Void,
            None => Verdict::Pending,
        }
    }
}

/// The tickets that one worker has or is about to get, by their MACs.
#[derive(Default)]
pub(super) struct Tickets(SortedMap<[u8; 16], (Ticket, Verdict)>);

impl Tickets {
    pub(super) fn add_issued(&mut self, ticket: &Ticket) {
        self.0.insert(ticket.mac, (ticket.clone(), Verdict::Valid));
    }

    /// Judges the new tickets among `current`, and forgets those that are not among them.
    pub(super) fn replace<'a>(&mut self, current: impl Iterator<Item = &'a Ticket>, verifier: &Verifier<'_>) {
        let entry = |ticket: &Ticket| {
            let verdict = self.verdict(ticket).unwrap_or_else(|| verifier.judge(ticket));
            (ticket.mac, (ticket.clone(), verdict))
        };
        self.0 = current.map(entry).collect();
    }

    pub(super) fn judge_pending(&mut self, verifier: &Verifier<'_>) {
        for (ticket, verdict) in self.0.values_mut() {
            if *verdict == Verdict::Pending {
                *verdict = verifier.judge(ticket);
            }
        }
    }

    pub(super) fn is_valid(&self, ticket: &Ticket) -> bool {
        self.verdict(ticket) == Some(Verdict::Valid)
    }

    /// Returns an item whose page is needed for a verdict.
    pub(super) fn first_pending(&self) -> Option<u64> {
        let (ticket, _) = self.0.values().find(|(_, verdict)| *verdict == Verdict::Pending)?;
        Some(ticket.indexes.start)
    }

    fn verdict(&self, ticket: &Ticket) -> Option<Verdict> {
        let (known, verdict) = self.0.get(&ticket.mac)?;
        (known == ticket).then_some(*verdict)
    }
}
