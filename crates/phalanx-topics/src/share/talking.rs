//! The requests and responses about share groups that control nodes exchange.

use std::collections::BTreeSet;

use bytes::Bytes;
use phalanx_base::NodeId;

use super::Shares;
use super::group::Standing;
use super::peer::{Answered, Peer};
use super::wire::{Given, Heard, Telling, Told};
use crate::exchange::{Answer, Question};
use crate::filter::Filter;
use crate::now::Now;
use crate::wire::{self, Sent};

impl Shares {
    /// Returns the next request to send. At most one request per node is in flight.
    pub(crate) fn poll_question(&mut self, now: Now) -> Option<Question> {
        let is_curious = !self.early.is_empty();
        let peer = self.peers.values_mut().find(|peer| peer.is_due(now, is_curious))?;
        let (to, asked) = (peer.boot.node.clone(), peer.ask());
        let standings: Vec<Standing> = asked.groups.iter().map(|name| self.tell(&to, name)).collect();
        let peer = self.peers.get(&to)?;
        let groups = asked.groups.iter().zip(standings);
        let given = peer.given().iter().map(|bound| Given {
            at: bound.at,
            group: bound.group.as_str(),
            message: Sent::new(now, &bound.message),
        });
        self.version += 1;
        let body = wire::encode(&Telling {
            from: self.me.clone(),
            to: peer.boot.generation,
            meeting: peer.meeting,
            question: asked.question,
            knows: peer.has_told_some,
            begins: asked.begins,
            is_all: asked.is_all,
            version: self.version,
            groups: groups.map(|(name, standing)| Told::new(name.as_str(), standing)).collect(),
            batch: asked.batch,
            given: given.collect(),
        });
        Some(Question { to, body })
    }

    /// Handles the outcome of the request that was sent to `from`.
    pub(crate) fn handle_answer(&mut self, now: Now, from: &NodeId, answer: &Answer) {
        let Some(peer) = self.peers.get_mut(from) else { return };
        let heard = match answer {
            Answer::NotSupported => {
                peer.is_able = false;
                let back = peer.clear();
                self.take_back(now, from, back);
                return self.look_around();
            }
            Answer::Reply(bytes) => wire::decode::<Heard<'_>>(bytes),
            Answer::Failed => None,
        };
        // A different boot of the node has processed nothing. A membership update will report it soon.
        let Some(heard) = heard.filter(|heard| heard.is_known && heard.boot == peer.boot.generation) else {
            return peer.fail(now);
        };
        let was_full = !peer.has_room();
        let Answered { known, taken, back } = peer.answer(&heard.refused);
        self.check(from, heard.knows);
        for bound in taken {
            self.taken.extend(bound.receipt);
            if let Some(&at) = self.by_name.get(&bound.group) {
                self.groups[at].release(from, 1);
            }
        }
        for told in &heard.groups {
            self.hear(now, from, heard.version, told);
        }
        // Requeue refused messages first, so that they go ahead of the queued ones.
        self.take_back(now, from, back);
        if was_full {
            self.serve_all(now);
        } else {
            self.serve_told(now, &heard.groups);
        }
        for name in known {
            if let Some(&at) = self.by_name.get(&name) {
                self.groups[at].known_at.insert(from.clone());
                self.settle_subscribers(at);
            }
        }
    }

    /// Handles a request from another control node. Returns the response, which lists the messages that no
    /// local member could accept, or `None` if the request is malformed or in a newer format.
    pub(crate) fn handle_question(&mut self, now: Now, body: &Bytes) -> Option<Bytes> {
        let telling: Telling<'_> = wire::decode(body)?;
        let (boot, from) = (self.me.generation, &telling.from.node);
        // One of the two nodes may have outdated membership.
        let peer = self.peers.get_mut(from).filter(|peer| peer.boot == telling.from);
        let peer = peer.filter(|_| telling.to == boot);
        let Some(peer) = peer.and_then(|peer| peer.hears(telling.meeting, telling.question).then_some(peer))
        else {
            let (refused, groups) = (Vec::new(), Vec::new());
            let heard = Heard { boot, is_known: false, knows: false, refused, version: 0, groups };
            return Some(wire::encode(&heard));
        };
        // A node that sends this request supports share groups.
        peer.is_able = true;
        self.check(from, telling.knows);
        self.hear_all(now, &telling);
        self.serve_told(now, &telling.groups);
        let named: BTreeSet<&str> = telling.given.iter().map(|given| given.group).collect();
        let refused = self.take_batch(now, from, telling.batch, telling.given, body);
        let standings: Vec<(Filter, Standing)> = named
            .into_iter()
            .filter_map(|name| Filter::new(name).ok())
            .map(|name| {
                let standing = self.tell(from, &name);
                (name, standing)
            })
            .collect();
        self.version += 1;
        let groups = standings.iter().map(|(name, standing)| Told::new(name.as_str(), *standing)).collect();
        let knows = self.peers.get(from).is_some_and(|peer| peer.has_told_some);
        Some(wire::encode(&Heard { boot, is_known: true, knows, refused, version: self.version, groups }))
    }

    /// Applies the group reports of a request, and removes stale groups once the sender's list is complete.
    fn hear_all(&mut self, now: Now, telling: &Telling<'_>) {
        let from = &telling.from.node;
        if telling.begins {
            self.groups.iter_mut().for_each(|(_, group)| group.doubt(from));
        }
        for told in &telling.groups {
            self.hear(now, from, telling.version, told);
        }
        let Some(peer) = self.peers.get_mut(from) else { return };
        let was_told = peer.has_told && !telling.begins;
        peer.has_told_some |= telling.begins;
        peer.has_told = peer.has_told_some && (was_told || telling.is_all);
        if peer.has_told && !was_told {
            for at in self.all_groups() {
                if self.groups[at].drop_doubted(from) {
                    self.close_unused(at);
                }
            }
            self.look_for_early();
        }
    }

    /// Applies another node's report on one group, and replays buffered messages to a newly discovered group.
    fn hear(&mut self, now: Now, from: &NodeId, version: u64, told: &Told<'_>) {
        let Some(at) = self.by_name.get(told.group()).copied().or_else(|| {
            let name = Filter::new(told.group()).ok().filter(|_| told.standing().present.is_some())?;
            self.open(&name)
        }) else {
            return;
        };
        let group = &mut self.groups[at];
        group.hear(from, version, told.standing());
        let is_early = self.peers.get(from).is_some_and(|peer| !peer.has_told);
        if is_early && group.known_since > 0 {
            let end = std::mem::take(&mut group.known_since);
            for message in self.early.before(now, end, &group.topics) {
                self.lost += group.queue.push(message, true);
            }
        }
        self.close_unused(at);
    }

    fn serve_told(&mut self, now: Now, groups: &[Told<'_>]) {
        for told in groups {
            if let Some(&at) = self.by_name.get(told.group()) {
                self.serve(now, at);
            }
        }
    }

    /// Delivers a batch to local members. Returns the indexes of the messages for which no member is ready. A
    /// duplicate batch gets the same result.
    fn take_batch(
        &mut self,
        now: Now,
        from: &NodeId,
        batch: u64,
        given: Vec<Given<'_>>,
        body: &Bytes,
    ) -> Vec<u32> {
        let Some(heard) = self.peers.get(from).map(|peer| &peer.heard) else { return Vec::new() };
        if given.is_empty() || batch <= heard.batch {
            return heard.refused.clone();
        }
        let mut refused = Vec::new();
        for Given { at: number, group, message } in given {
            let Some(message) = message.message(now, body) else { continue };
            if message.expires_at.is_some_and(|at| at <= now.at) {
                continue;
            }
            match self.by_name.get(group).copied() {
                Some(at) if self.groups[at].ready().len() > 0 => self.give(at, message.into()),
                _ => refused.push(number),
            }
        }
        if let Some(peer) = self.peers.get_mut(from) {
            (peer.heard.batch, peer.heard.refused) = (batch, refused.clone());
        }
        refused
    }

    /// Returns a group's local status for a report to the node `to`, and records whether the group was
    /// reported as full.
    fn tell(&mut self, to: &NodeId, name: &Filter) -> Standing {
        let standing = self.standing(name);
        if let Some(&at) = self.by_name.get(name) {
            let told_full = &mut self.groups[at].told_full;
            if standing.ready == 0 {
                told_full.insert(to.clone())
            } else {
                told_full.remove(to)
            };
        }
        standing
    }

    /// Restarts the group list for a peer that says that it has none of this node's groups although it
    /// acknowledged them.
    fn check(&mut self, node: &NodeId, knows: bool) {
        if !knows && self.peers.get(node).is_some_and(Peer::has_begun) {
            let groups = self.own_groups();
            if let Some(peer) = self.peers.get_mut(node) {
                peer.begin_anew(groups);
            }
        }
    }
}
