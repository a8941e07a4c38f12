//! The order of the commands that one handle and its clones send to a task.
//!
//! A worker accepts a command only if it has the previous one of the same stream. It may lack that one without any failure:
//! it tracks only so many streams, and a command whose future was dropped may never have been sent. The refused commands
//! are then sent again on a new stream, in their original order.

use std::collections::BTreeSet;

use crate::wire::CommandStream;

/// A command's place among all commands of a handle. It stays the same when the command is sent again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(u64);

/// A command's position in a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) stream: CommandStream,
    pub(crate) sequence: u64,
}

/// Whether a command may be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
    Now,
    /// An earlier command may have to be sent first.
    Later,
    /// Another command has failed while this one was in flight.
    Never,
}

pub(crate) struct CommandOrder {
    next: Position,
    next_ticket: u64,
    /// The commands in the current stream that have no outcome yet.
    sent: BTreeSet<Ticket>,
    /// The commands that are not in the current stream, but may have to be: new ones, and those of a broken stream.
    waiting: BTreeSet<Ticket>,
}

impl CommandOrder {
    pub(crate) fn new(stream: CommandStream) -> Self {
        let next = Position { stream, sequence: 0 };
        Self { next, next_ticket: 0, sent: BTreeSet::new(), waiting: BTreeSet::new() }
    }

    /// Adds a command behind all others.
    pub(crate) fn enter(&mut self) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        self.waiting.insert(ticket);
        ticket
    }

    pub(crate) fn turn(&self, ticket: Ticket) -> Turn {
        if self.waiting.first() == Some(&ticket) {
            Turn::Now
        } else if self.waiting.contains(&ticket) {
            Turn::Later
        } else {
            Turn::Never
        }
    }

    /// Gives a command the next position in the current stream, if it is that command's turn.
    pub(crate) fn send(&mut self, ticket: Ticket) -> Option<Position> {
        if self.turn(ticket) != Turn::Now {
            return None;
        }
        self.waiting.remove(&ticket);
        self.sent.insert(ticket);

        let position = self.next.clone();
        self.next.sequence += 1;
        Some(position)
    }

    /// Records that the worker lacks the command before this one. It will refuse the rest of the stream too.
    pub(crate) fn requeue(&mut self, ticket: Ticket, new_stream: CommandStream) {
        if self.sent.contains(&ticket) {
            self.waiting.append(&mut self.sent);
            self.next = Position { stream: new_stream, sequence: 0 };
        }
    }

    /// Records that a command has not arrived, or may not have. The other commands in flight are not sent again, because
    /// they may depend on it. Returns whether there were none.
    pub(crate) fn fail(&mut self, ticket: Ticket, new_stream: CommandStream) -> bool {
        if !self.leave(ticket) {
            return false;
        }
        let was_alone = self.sent.is_empty() && self.waiting.is_empty();

        self.sent.clear();
        self.waiting.clear();
        self.next = Position { stream: new_stream, sequence: 0 };
        was_alone
    }

    /// Removes a command that has arrived, or whose future was dropped. Returns whether it was still in the order.
    pub(crate) fn leave(&mut self, ticket: Ticket) -> bool {
        self.sent.remove(&ticket) || self.waiting.remove(&ticket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stream(number: u64) -> CommandStream {
        CommandStream(format!("a@1#{number}").parse().unwrap())
    }

    fn position(number: u64, sequence: u64) -> Position {
        Position { stream: stream(number), sequence }
    }

    /// Returns an order with three commands in flight on stream 1.
    fn three_in_flight() -> (CommandOrder, [Ticket; 3]) {
        let mut order = CommandOrder::new(stream(1));
        let tickets = [0, 1, 2].map(|sequence| {
            let ticket = order.enter();
            assert_eq!(order.send(ticket), Some(position(1, sequence)));
            ticket
        });
        (order, tickets)
    }

    #[test]
    fn refused_commands_keep_their_order_however_the_refusals_arrive() {
        let (mut order, [first, second, third]) = three_in_flight();
        order.requeue(third, stream(2));
        let fourth = order.enter();
        assert_eq!([third, fourth].map(|ticket| order.send(ticket)), [None, None]);

        order.leave(first);
        assert_eq!(order.turn(third), Turn::Later);
        order.requeue(second, stream(3));

        for (ticket, sequence) in [second, third, fourth].into_iter().zip(0..) {
            assert_eq!(order.send(ticket), Some(position(2, sequence)));
        }
    }

    #[test]
    fn commands_behind_a_failed_one_are_not_sent_again() {
        let (mut order, [first, second, third]) = three_in_flight();
        order.requeue(second, stream(2));
        assert!(!order.fail(first, stream(3)));
        let later = order.enter();

        order.requeue(third, stream(4));
        for ticket in [second, third] {
            assert_eq!(order.turn(ticket), Turn::Never);
            assert!(!order.fail(ticket, stream(5)));
        }
        assert_eq!(order.send(later), Some(position(3, 0)));
    }

    #[test]
    fn dropped_commands_are_not_in_flight() {
        let (mut order, [first, second, third]) = three_in_flight();
        order.leave(first);
        order.leave(second);
        order.requeue(third, stream(2));

        assert_eq!(order.send(third), Some(position(2, 0)));
        assert!(order.fail(third, stream(3)));
    }
}
