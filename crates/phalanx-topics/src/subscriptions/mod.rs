//! The subscriptions on this node.
//!
//! The subscribers of one filter form a *group*. The groups for a topic are found by fingerprint, with one
//! lookup per filter shape in use. The filter text is then checked, so a collision never causes a wrong
//! delivery.

mod announced;
mod index;

use std::collections::BTreeMap;
use std::sync::Arc;

use slab::Slab;

use announced::{Announced, EXACT_SHAPES_MAX, Route};
pub(crate) use announced::{Changes, RouteChecksum};
pub use index::FilterIndex;

use crate::filter::Filter;
use crate::fingerprint::{Fingerprint, FingerprintMap, Hasher, Levels, Probe, Shape};
use crate::message::{Delivery, Message, SubscriberId, Subscription};
use crate::topic::TopicName;

/// This node's subscriptions, and the routes that it announces for them.
#[derive(Debug)]
pub(crate) struct Subscriptions {
    hasher: Hasher,
    groups: Slab<Group>,
    /// Maps each filter fingerprint to the index of the first subscriber group that has it. Groups whose
    /// fingerprints collide form a linked list.
    by_fingerprint: FingerprintMap<Fingerprint, usize>,
    /// The filter shapes (number of levels and wildcard positions) in use, sorted. Each is paired with the
    /// number of subscribed filters that have that shape.
    shapes: Vec<(Probe, usize)>,
    /// For each subscriber and each group (the subscribers of one filter) that it is in, the subscriber's
    /// index in that group's `members`.
    positions: BTreeMap<(SubscriberId, usize), usize>,
    announced: Announced,
    /// The number of filters whose route is widened. A widened route is announced to other nodes as the
    /// filter's literal prefix followed by `#`.
    widened: usize,
}

/// The subscribers of one filter.
#[derive(Debug)]
struct Group {
    filter: Filter,
    /// The route that matches exactly this filter.
    exact: Route,
    /// The route that this node announces to other nodes for the filter. It is either `exact` or a wider
    /// route that matches more topics.
    announced: Route,
    /// The index of the next group of subscribers whose filter has the same fingerprint (hash) as this
    /// group's filter.
    next: Option<usize>,
    /// The subscribers, unordered so that removal takes constant time.
    members: Vec<Member>,
}

#[derive(Debug)]
struct Member {
    subscriber: SubscriberId,
    options: Subscription,
}

impl Subscriptions {
    pub(crate) fn new(hasher: Hasher) -> Self {
        Self {
            hasher,
            groups: Slab::new(),
            by_fingerprint: FingerprintMap::default(),
            shapes: Vec::new(),
            positions: BTreeMap::new(),
            announced: Announced::default(),
            widened: 0,
        }
    }

    /// Adds a subscription, or updates its options. Returns whether it is new.
    pub(crate) fn insert(
        &mut self,
        subscriber: SubscriberId,
        filter: &Filter,
        options: Subscription,
    ) -> bool {
        let exact = Route::new(&self.hasher, filter);
        let at = self.find(exact.fingerprint, filter).unwrap_or_else(|| self.create_group(filter, exact));
        let group = &mut self.groups[at];
        if let Some(position) = self.positions.get(&(subscriber, at)) {
            group.members[*position].options = options;
            return false;
        }
        self.positions.insert((subscriber, at), group.members.len());
        if group.members.is_empty() {
            // Most filters have one subscriber.
            group.members.reserve_exact(1);
        }
        group.members.push(Member { subscriber, options });
        true
    }

    /// Removes a subscription. Returns whether it existed.
    pub(crate) fn remove(&mut self, subscriber: SubscriberId, filter: &Filter) -> bool {
        let at = self.find(self.hasher.filter(filter), filter);
        at.is_some_and(|at| self.leave(subscriber, at))
    }

    /// Removes all subscriptions of a subscriber.
    pub(crate) fn remove_all(&mut self, subscriber: SubscriberId) {
        let groups: Vec<usize> = self.groups_of(subscriber).collect();
        for at in groups {
            self.leave(subscriber, at);
        }
    }

    /// Returns the options of a subscriber's subscription to `filter`, if it has one.
    pub(crate) fn get(&self, subscriber: SubscriberId, filter: &Filter) -> Option<&Subscription> {
        let at = self.find(self.hasher.filter(filter), filter)?;
        let position = self.positions.get(&(subscriber, at))?;
        Some(&self.groups[at].members[*position].options)
    }

    /// Returns whether `filter` has `+` wildcards in an arrangement that no existing filter uses. Each such
    /// arrangement costs one more lookup whenever a topic is matched.
    pub(crate) fn is_new_shape(&self, filter: &Filter) -> bool {
        let shape = Shape::of(filter);
        shape.has_plus() && self.shapes.binary_search_by_key(&shape, |(probe, _)| probe.shape).is_err()
    }

    /// Returns a subscriber's filters and their options.
    pub(crate) fn subscriptions_of(
        &self,
        subscriber: SubscriberId,
    ) -> impl Iterator<Item = (&Filter, &Subscription)> {
        let positions = self.positions.range((subscriber, 0)..=(subscriber, usize::MAX));
        positions.map(|(&(_, at), &position)| {
            let group = &self.groups[at];
            (&group.filter, &group.members[position].options)
        })
    }

    /// Returns up to `max` filters with the most subscribers, each with its subscriber count.
    pub(crate) fn largest(&self, max: usize) -> Vec<(Filter, usize)> {
        let mut groups: Vec<_> = self.groups.iter().map(|(at, group)| (group.members.len(), at)).collect();
        if groups.len() > max {
            groups.select_nth_unstable_by(max, |one, other| other.cmp(one));
            groups.truncate(max);
        }
        groups.into_iter().map(|(members, at)| (self.groups[at].filter.clone(), members)).collect()
    }

    /// Appends the deliveries of `message` to `out`: one per subscriber, however many of its filters match.
    pub(crate) fn deliver(
        &self,
        from: Option<SubscriberId>,
        message: &Arc<Message>,
        out: &mut Vec<Delivery>,
    ) {
        self.deliver_at(&self.levels(&message.topic), from, message, out);
    }

    /// Returns the subscriber of each subscription.
    pub(crate) fn subscribers(&self) -> impl Iterator<Item = SubscriberId> {
        self.positions.keys().map(|(subscriber, _)| *subscriber)
    }

    /// Hashes the levels of a topic, for [`deliver_at`](Self::deliver_at) and
    /// [`Routes::find_at`](crate::routes::Routes::find_at).
    pub(crate) fn levels(&self, topic: &TopicName) -> Levels {
        self.hasher.topic(topic)
    }

    /// Does the same as [`deliver`](Self::deliver) for a topic that is already hashed.
    pub(crate) fn deliver_at(
        &self,
        levels: &Levels,
        from: Option<SubscriberId>,
        message: &Arc<Message>,
        out: &mut Vec<Delivery>,
    ) {
        let mut matching = self.matching(levels, &message.topic);
        let Some(mut largest) = matching.next() else { return };
        let mut others = Vec::new();
        for at in matching {
            let is_larger = self.groups[at].members.len() > self.groups[largest].members.len();
            others.push(if is_larger { std::mem::replace(&mut largest, at) } else { at });
        }
        let start = out.len();
        out.extend(self.deliveries(largest, from, message));
        if !others.is_empty() {
            let others = others.into_iter().flat_map(|at| self.deliveries(at, from, message));
            self.merge(from, largest, start, others.collect(), out);
        }
    }

    /// Returns the net route additions and removals since the last call. A route that was removed and added
    /// again is omitted.
    pub(crate) fn take_changes(&mut self) -> Changes {
        self.announced.take_changes()
    }

    /// Returns the fingerprints of all routes that this node announces.
    pub(crate) fn routes(&self) -> impl Iterator<Item = Fingerprint> {
        self.announced.routes()
    }

    /// Returns the shapes of the routes that this node announces. A shape is a topic filter's number of
    /// levels and the positions of its wildcards.
    pub(crate) fn shapes(&self) -> Vec<Shape> {
        self.announced.shapes()
    }

    /// Returns the checksum of the announced routes.
    pub(crate) fn checksum(&self) -> RouteChecksum {
        self.announced.checksum()
    }

    /// Returns the indexes of the groups whose filters match `topic`. A group holds the subscribers of one
    /// filter.
    fn matching(&self, levels: &Levels, topic: &TopicName) -> impl Iterator<Item = usize> {
        self.shapes.iter().filter_map(|(probe, _)| {
            let first = self.by_fingerprint.get(&levels.at(probe)?)?;
            self.chain(*first).find(|at| {
                let group = &self.groups[*at];
                // Skip a colliding group of another shape, because the lookup for that shape finds it.
                group.exact.shape == probe.shape && group.filter.matches(topic)
            })
        })
    }

    fn deliveries(
        &self,
        at: usize,
        from: Option<SubscriberId>,
        message: &Arc<Message>,
    ) -> impl Iterator<Item = Delivery> {
        let members = self.groups[at].members.iter();
        members.filter(move |member| member.wants(from)).map(|member| member.delivery(message))
    }

    /// Merges `others` into `out[start..]`, so that each subscriber gets one delivery. A group is the
    /// subscribers of one filter: `out[start..]` holds the deliveries of the largest group that matches the
    /// topic, and `others` those of the remaining groups.
    fn merge(
        &self,
        from: Option<SubscriberId>,
        largest: usize,
        start: usize,
        mut others: Vec<Delivery>,
        out: &mut Vec<Delivery>,
    ) {
        let members = &self.groups[largest].members;
        let position_of = |subscriber| self.positions.get(&(subscriber, largest)).copied();
        // The No Local option may have excluded the publisher's own delivery, which shifts the later
        // positions.
        let left_out = from.and_then(position_of).filter(|position| !members[*position].wants(from));
        let end = out.len();
        others.sort_by_key(|delivery| delivery.to);
        for delivery in others {
            let position = position_of(delivery.to).filter(|position| Some(*position) != left_out);
            let same = match position {
                Some(position) => {
                    let before = left_out.is_some_and(|left_out| left_out < position);
                    out.get_mut(start + position - usize::from(before))
                }
                None => out[end..].last_mut().filter(|last| last.to == delivery.to),
            };
            match same {
                Some(same) => {
                    same.qos = same.qos.max(delivery.qos);
                    same.retain |= delivery.retain;
                    same.ids.extend(delivery.ids);
                }
                None => out.push(delivery),
            }
        }
    }

    fn groups_of(&self, subscriber: SubscriberId) -> impl Iterator<Item = usize> {
        self.positions.range((subscriber, 0)..=(subscriber, usize::MAX)).map(|((_, at), _)| *at)
    }

    fn chain(&self, first: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(first), |at| self.groups[*at].next)
    }

    fn find(&self, fingerprint: Fingerprint, filter: &Filter) -> Option<usize> {
        let first = self.by_fingerprint.get(&fingerprint)?;
        self.chain(*first).find(|at| self.groups[*at].filter == *filter)
    }

    /// Creates the group for a filter's first subscriber, and announces its route.
    fn create_group(&mut self, filter: &Filter, exact: Route) -> usize {
        let is_exact = self.announced.allows_shape(exact.shape);
        let announced = if is_exact { exact } else { Route::wide(&self.hasher, filter) };
        self.announced.add(announced);
        self.widened += usize::from(announced != exact);
        match self.shapes.binary_search_by_key(&exact.shape, |(probe, _)| probe.shape) {
            Ok(index) => self.shapes[index].1 += 1,
            Err(index) => self.shapes.insert(index, (self.hasher.probe(exact.shape), 1)),
        }
        let next = self.by_fingerprint.get(&exact.fingerprint).copied();
        let at =
            self.groups.insert(Group { filter: filter.clone(), exact, announced, next, members: Vec::new() });
        self.by_fingerprint.insert(exact.fingerprint, at);
        at
    }

    fn leave(&mut self, subscriber: SubscriberId, at: usize) -> bool {
        let Some(position) = self.positions.remove(&(subscriber, at)) else { return false };
        let members = &mut self.groups[at].members;
        members.swap_remove(position);
        if let Some(moved) = members.get(position) {
            self.positions.insert((moved.subscriber, at), position);
        }
        if members.is_empty() {
            self.remove_group(at);
        } else if members.len() < members.capacity() / 4 {
            members.shrink_to(members.len() * 2);
        }
        true
    }

    /// Removes a group that has no subscribers left, and withdraws its route.
    fn remove_group(&mut self, at: usize) {
        let Group { exact, announced, next, .. } = self.groups.remove(at);
        let first = self.by_fingerprint.get(&exact.fingerprint).copied();
        if first == Some(at) {
            match next {
                Some(next) => self.by_fingerprint.insert(exact.fingerprint, next),
                None => self.by_fingerprint.remove(&exact.fingerprint),
            };
        } else {
            let before =
                first.and_then(|first| self.chain(first).find(|it| self.groups[*it].next == Some(at)));
            if let Some(before) = before {
                self.groups[before].next = next;
            }
        }
        if let Ok(index) = self.shapes.binary_search_by_key(&exact.shape, |(probe, _)| probe.shape) {
            self.shapes[index].1 -= 1;
            if self.shapes[index].1 == 0 {
                self.shapes.remove(index);
            }
        }
        self.announced.remove(announced);
        self.widened -= usize::from(announced != exact);
        if self.widened > 0 && self.announced.exact_shapes() <= EXACT_SHAPES_MAX / 2 {
            self.narrow();
        }
    }

    /// Replaces routes that match more topics than their filter with exact routes, as far as the limit on
    /// filter shapes (wildcard layouts) allows.
    ///
    /// This scans all subscriber groups, but runs rarely: each run either makes every route exact or uses up
    /// half of the allowed shapes.
    fn narrow(&mut self) {
        for (_, group) in &mut self.groups {
            if group.announced != group.exact && self.announced.allows_shape(group.exact.shape) {
                self.announced.add(group.exact);
                self.announced.remove(group.announced);
                group.announced = group.exact;
                self.widened -= 1;
            }
        }
    }
}

impl Member {
    fn wants(&self, from: Option<SubscriberId>) -> bool {
        !self.options.no_local || from != Some(self.subscriber)
    }

    #[inline]
    fn delivery(&self, message: &Arc<Message>) -> Delivery {
        Delivery {
            to: self.subscriber,
            message: message.clone(),
            qos: self.options.qos.min(message.qos),
            ids: self.options.id.into_iter().collect(),
            retain: self.options.retain_as_published && message.retain,
        }
    }
}

#[cfg(test)]
mod tests;
