//! Mirrors this node's sessions to their backup nodes. CONNACK and SUBACK wait for the mirror, so what they
//! acknowledge survives a failure of this node.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use phalanx_base::NodeId;
use phalanx_topics::{Exchange, Now, SubscriberId};

use super::guarding::guard_of;
use super::parts::size;
use super::wire::{Question, Reply, Ward};
use crate::clients::client::Client;
use crate::clients::{Clients, ConnectionId, Output};

/// The target size of a mirror request in bytes, unless a single item is larger.
const QUESTION_BYTES_MAX: usize = 256 << 10;

/// How long clients wait for an unresponsive backup node. After that they proceed, and their sessions are
/// lost if this node fails too.
const HEARD_WITHIN: Duration = Duration::from_secs(3);

/// The pending and in-flight mirror updates for one backup node.
#[derive(Debug, Default)]
pub(super) struct News {
    changed: BTreeSet<SubscriberId>,
    gone: BTreeSet<String>,
    /// The number of requests in flight.
    asked: usize,
    /// The sessions that are mirrored once those requests succeed.
    told: Vec<Told>,
    /// Whether any of the current requests has failed.
    has_failed: bool,
    /// When the oldest unacknowledged request was sent.
    asked_at: Option<Instant>,
    /// Whether the backup node has timed out, so that clients no longer wait for it.
    is_silent: bool,
}

/// Identifies the state of a session that was sent to a backup node.
#[derive(Debug, Clone, Copy)]
struct Told {
    who: SubscriberId,
    /// The client's connection, and the number of SUBSCRIBE packets received on it.
    connection: Option<(ConnectionId, u64)>,
}

impl Client {
    /// Returns whether the session is complete and has state worth mirroring: an expiry interval or a will.
    fn is_worth_a_guard(&self) -> bool {
        let is_whole = self.gate.as_ref().is_none_or(|gate| gate.is_whole);
        is_whole && (self.session_expiry > 0 || self.will.is_some())
    }

    /// Returns a marker for the session's current state, to be confirmed when the backup node acknowledges
    /// it.
    fn told(&self) -> Told {
        let connection = self.connection.as_ref().map(|link| (link.id, link.granted.next()));
        Told { who: self.who, connection }
    }
}

impl Clients {
    /// Schedules an update of a changed session on its backup node. The client's CONNACK or SUBACK waits for
    /// that update.
    pub(in crate::clients) fn tell_guard(&mut self, who: SubscriberId) {
        let Some(client) = self.shelf.get_mut(who) else { return };
        let news = &mut self.moving.guarding.news;
        let peers = self.moving.peers.iter().filter(|(_, is_able)| **is_able).map(|(boot, _)| &boot.node);
        let guard = guard_of(&client.id, peers).filter(|_| client.is_worth_a_guard()).cloned();
        if client.guard != guard
            && let Some(former) = client.guard.take()
        {
            let news = news.entry(former).or_default();
            news.changed.remove(&who);
            news.gone.insert(client.id.to_string());
        }
        let mut is_waited_for = false;
        if let Some(guard) = guard {
            let news = news.entry(guard.clone()).or_default();
            news.gone.remove(&*client.id);
            news.changed.insert(who);
            client.guard = Some(guard);
            is_waited_for = !news.is_silent;
        }
        if !is_waited_for {
            let told = client.told();
            self.guard_knows(told);
        }
    }

    /// Releases the CONNACK, SUBACKs and migration that waited for a session state to be mirrored. Also
    /// called when there is no backup node to wait for.
    fn guard_knows(&mut self, Told { who, connection }: Told) {
        let Some(client) = self.shelf.get_mut(who) else { return };
        if let Some((id, subscribes)) = connection
            && let Some(link) = client.connection.as_mut().filter(|link| link.id == id)
        {
            for number in link.guarded..subscribes {
                link.granted.settle(number);
            }
            link.guarded = link.guarded.max(subscribes);
            if std::mem::take(&mut link.is_held) {
                self.closing.push_back(Output::Admit(id));
            }
            client.release();
            client.wake(&mut self.ready);
        }
        self.moving.guard_knows(&client.id);
    }

    /// Schedules the removal of an ended session from its backup node.
    pub(in crate::clients) fn forget_guard(&mut self, client: &Client) {
        if let Some(guard) = &client.guard {
            let news = self.moving.guarding.news.entry(guard.clone()).or_default();
            news.changed.remove(&client.who);
            news.gone.insert(client.id.to_string());
        }
    }

    /// Sends the pending updates to each backup node that has no request in flight.
    pub(super) fn tell_guards(&mut self, now: Now, exchange: &Exchange) {
        let Some(me) = &self.moving.me else { return };
        let mut questions = Vec::new();
        for (guard, news) in &mut self.moving.guarding.news {
            if news.asked > 0 || news.changed.is_empty() && news.gone.is_empty() {
                continue;
            }
            let (mut wards, mut bytes) = (Vec::new(), 0);
            while bytes < QUESTION_BYTES_MAX
                && let Some(who) = news.changed.pop_first()
            {
                let Some(client) = self.shelf.get(who) else { continue };
                news.told.push(client.told());
                // A client's subscriptions may need several requests.
                let mut ward = Ward { client: client.id.to_string(), goes_on: false, items: Vec::new() };
                for item in client.basics(now, exchange) {
                    bytes += size(&item);
                    ward.items.push(item);
                    if bytes >= QUESTION_BYTES_MAX {
                        let next = Ward { goes_on: true, items: Vec::new(), ..ward.clone() };
                        wards.push(std::mem::replace(&mut ward, next));
                        news.asked += 1;
                        questions.push((guard.clone(), std::mem::take(&mut wards), Vec::new()));
                        bytes = 0;
                    }
                }
                wards.push(ward);
            }
            let gone: Vec<String> = std::mem::take(&mut news.gone).into_iter().collect();
            news.asked += 1;
            news.asked_at.get_or_insert(now.at);
            questions.push((guard.clone(), wards, gone));
        }
        let holder = me.clone();
        for (guard, wards, gone) in questions {
            self.moving.ask(guard, Question::Guard { holder: holder.clone(), wards, gone });
        }
    }

    /// Handles a backup node's response to a mirror request. After a failure, the updates are scheduled
    /// again.
    pub(super) fn guarded(&mut self, now: Now, guard: &NodeId, reply: Option<Reply>, gone: Vec<String>) {
        let Some(news) = self.moving.guarding.news.get_mut(guard) else { return };
        news.asked = news.asked.saturating_sub(1);
        let elsewhere = if let Some(Reply::Known { elsewhere }) = reply {
            elsewhere
        } else {
            news.has_failed = true;
            news.gone.extend(gone);
            Vec::new()
        };
        if news.asked == 0 {
            let has_failed = std::mem::take(&mut news.has_failed);
            news.asked_at = news.asked_at.filter(|_| has_failed);
            news.is_silent = news.asked_at.is_some_and(|at| at + HEARD_WITHIN <= now.at);
            let is_over = !has_failed || news.is_silent;
            for told in std::mem::take(&mut news.told) {
                if has_failed {
                    self.tell_guard(told.who);
                }
                if is_over {
                    self.guard_knows(told);
                }
            }
        }
        elsewhere.into_iter().for_each(|(client, node)| self.fetch(now, &client, node));
    }
}
