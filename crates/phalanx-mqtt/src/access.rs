//! Access control for topics. Anything that no rule allows is denied.

use std::collections::BTreeMap;

use phalanx_topics::{Filter, TopicError, TopicName};

use crate::WorkerClient;

/// The topics that every client may publish and subscribe to. `%c` is its client ID.
const OWN_TOPICS: &str = "clients/%c/#";

/// The topics that every worker may publish and subscribe to. `%c` is its name.
const WORKER_TOPICS: &str = "workers/%c/#";

/// The authenticated identity of an MQTT client.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Identity {
    /// The client's user name, if it has one.
    pub user: Option<String>,
    /// Whether the client is exempt from access rules. It may then publish and subscribe to every topic that
    /// does not begin with `$`.
    pub is_open: bool,
}

/// The clients or workers that an access rule applies to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Who {
    /// Every MQTT client, except the clients through which workers use topics.
    Anyone,
    /// The client with this client ID. Any client can claim any ID, unless the listener's authentication
    /// prevents it.
    Client(String),
    /// All clients that authenticate with this user name.
    User(String),
    /// Every worker of the cluster. Rules for clients do not apply to workers.
    AnyWorker,
    /// The worker with this name.
    Worker(String),
}

/// The operations that an access rule allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Action {
    /// Publishing to the rule's topics.
    Publish,
    /// Subscribing to the rule's topics.
    Subscribe,
    /// Both publishing and subscribing.
    Both,
}

/// An access rule that allows some clients or workers to publish or subscribe to the topics of a filter.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rule {
    who: Who,
    action: Action,
    filter: String,
}

impl Rule {
    /// Creates a rule. In `filter`, `%c` is replaced by the client ID or the worker's name. A rule with `%c`
    /// grants nothing to a client whose ID contains `+`, `#` or `/`.
    ///
    /// # Errors
    ///
    /// Returns [`TopicError`] if `filter` is not a valid topic filter.
    pub fn new(who: Who, action: Action, filter: &str) -> Result<Self, TopicError> {
        Filter::new(&filter.replace("%c", "c"))?;
        Ok(Self { who, action, filter: filter.to_owned() })
    }

    /// Returns the clients or workers that the rule applies to.
    #[must_use]
    pub fn who(&self) -> &Who {
        &self.who
    }

    /// Returns the operations that the rule allows.
    #[must_use]
    pub fn action(&self) -> Action {
        self.action
    }

    /// Returns the rule's topic filter, with any `%c` unexpanded.
    #[must_use]
    pub fn filter(&self) -> &str {
        &self.filter
    }

    fn filter_for(&self, client: &str) -> Option<Filter> {
        if !self.filter.contains("%c") {
            return Filter::new(&self.filter).ok();
        }
        if client.is_empty() || client.contains(['+', '#', '/']) {
            return None;
        }
        Filter::new(&self.filter.replace("%c", client)).ok()
    }
}

/// A set of access rules. In addition, every client has access to `clients/%c/#` and every worker to
/// `workers/%c/#`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rules(BTreeMap<Who, Vec<Rule>>);

impl Rules {
    /// Creates a rule set from `rules`.
    pub fn new(rules: impl IntoIterator<Item = Rule>) -> Self {
        let mut sorted = BTreeMap::<_, Vec<_>>::new();
        for rule in rules {
            sorted.entry(rule.who.clone()).or_default().push(rule);
        }
        Self(sorted)
    }

    /// Returns the permissions that the rules grant to the client with this ID and identity.
    #[must_use]
    pub fn permit(&self, client: &str, identity: &Identity) -> Permit {
        let mut permit = Permit { is_open: identity.is_open, ..Permit::default() };
        if permit.is_open {
            return permit;
        }
        // Only a worker can connect with such an ID, so the ID identifies it.
        if let Some(worker) = WorkerClient::of(client) {
            let name = worker.worker();
            self.add(&mut permit, name, WORKER_TOPICS, [Who::AnyWorker, Who::Worker(name.to_owned())]);
            return permit;
        }
        let user = identity.user.clone().map(Who::User);
        let who = [Who::Anyone, Who::Client(client.to_owned())].into_iter().chain(user);
        self.add(&mut permit, client, OWN_TOPICS, who);
        permit
    }

    /// Adds to `permit` the topics that belong to the client itself (`own`), and the topics of every rule
    /// that applies to one of `who`.
    fn add(&self, permit: &mut Permit, name: &str, own: &str, who: impl IntoIterator<Item = Who>) {
        permit.add(&Rule { who: Who::Anyone, action: Action::Both, filter: own.to_owned() }, name);
        for rule in who.into_iter().filter_map(|who| self.0.get(&who)).flatten() {
            permit.add(rule, name);
        }
    }
}

/// The publish and subscribe permissions of one client.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Permit {
    is_open: bool,
    publish: Vec<Filter>,
    subscribe: Vec<Filter>,
}

/// Describes how many of the topics that match a filter a client may read: all, some or none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Readable {
    /// The client may read every topic that the filter matches.
    Whole,
    /// The client may read only some of the topics that its filter matches, namely those that match these
    /// narrower filters. Each message must therefore be checked.
    Partly(Vec<Filter>),
    /// The client may read none of the filter's topics.
    Nothing,
}

impl Permit {
    fn add(&mut self, rule: &Rule, client: &str) {
        let Some(filter) = rule.filter_for(client) else { return };
        if rule.action != Action::Subscribe {
            self.publish.push(filter.clone());
        }
        if rule.action != Action::Publish {
            self.subscribe.push(filter);
        }
    }

    /// Returns whether the client may publish to `topic`. Topics that begin with `$` are reserved for the
    /// cluster.
    #[must_use]
    pub fn may_publish(&self, topic: &TopicName) -> bool {
        !topic.is_reserved() && (self.is_open || self.publish.iter().any(|filter| filter.matches(topic)))
    }

    /// Returns whether the client may receive messages published to `topic`.
    #[must_use]
    pub fn may_read(&self, topic: &TopicName) -> bool {
        if self.is_open {
            !topic.is_reserved()
        } else {
            self.subscribe.iter().any(|filter| filter.matches(topic))
        }
    }

    /// Returns which of the topics matched by `wanted` the client may read.
    #[must_use]
    pub fn reads(&self, wanted: &Filter) -> Readable {
        if self.is_open {
            return if wanted.as_str().starts_with('$') { Readable::Nothing } else { Readable::Whole };
        }
        if self.subscribe.iter().any(|filter| filter.covers(wanted)) {
            return Readable::Whole;
        }
        let mut allowed = Vec::<Filter>::new();
        for overlap in self.subscribe.iter().filter_map(|filter| intersection(filter, wanted)) {
            if !allowed.iter().any(|other| other.covers(&overlap)) {
                allowed.retain(|other| !overlap.covers(other));
                allowed.push(overlap);
            }
        }
        if allowed.is_empty() { Readable::Nothing } else { Readable::Partly(allowed) }
    }
}

/// Returns a filter for the topics that both filters match, or `None` if there are none.
fn intersection(one: &Filter, other: &Filter) -> Option<Filter> {
    let is_disjoint = |a: &Filter, b: &Filter| a.begins_with_wildcard() && b.as_str().starts_with('$');
    if is_disjoint(one, other) || is_disjoint(other, one) {
        return None;
    }
    let (mut ours, mut theirs) = (one.as_str().split('/'), other.as_str().split('/'));
    let mut levels = Vec::new();
    loop {
        match (ours.next(), theirs.next()) {
            (Some("#"), rest) => {
                levels.extend(rest.into_iter().chain(theirs));
                break;
            }
            (rest, Some("#")) => {
                levels.extend(rest.into_iter().chain(ours));
                break;
            }
            (None, None) => break,
            (Some("+"), Some(level)) => levels.push(level),
            (Some(level), Some(other)) if other == "+" || other == level => levels.push(level),
            _ => return None,
        }
    }
    Filter::new(&levels.join("/")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(rules: &[(Who, Action, &str)]) -> Rules {
        Rules::new(rules.iter().map(|(who, action, filter)| Rule::new(who.clone(), *action, filter).unwrap()))
    }

    fn topic(text: &str) -> TopicName {
        TopicName::new(text).unwrap()
    }

    #[test]
    fn client_can_access_only_its_own_topics_by_default() {
        let permit = Rules::default().permit("lamp", &Identity::default());
        assert!(permit.may_publish(&topic("clients/lamp/on")) && permit.may_read(&topic("clients/lamp")));
        assert!(!permit.may_publish(&topic("clients/door/on")) && !permit.may_read(&topic("a")));
        for id in ["+", "#", "a/b", ""] {
            let permit = Rules::default().permit(id, &Identity::default());
            assert!(
                !permit.may_publish(&topic("clients/a/b")) && !permit.may_read(&topic("clients/a/b")),
                "{id}"
            );
        }
    }

    #[test]
    fn rules_apply_only_to_their_subject_and_action() {
        let rules = rules(&[
            (Who::Anyone, Action::Subscribe, "news/#"),
            (Who::Client("lamp".into()), Action::Publish, "light/%c"),
            (Who::User("me".into()), Action::Both, "home/+"),
        ]);
        let me = Identity { user: Some("me".into()), is_open: false };
        let permit = rules.permit("lamp", &me);
        assert!(permit.may_read(&topic("news/a")) && !permit.may_publish(&topic("news/a")));
        assert!(permit.may_publish(&topic("light/lamp")) && !permit.may_read(&topic("light/lamp")));
        assert!(permit.may_publish(&topic("home/a")) && permit.may_read(&topic("home/a")));
        let other = rules.permit("door", &Identity::default());
        assert!(!other.may_publish(&topic("light/door")) && !other.may_read(&topic("home/a")));
    }

    #[test]
    fn worker_gets_its_own_topics_and_only_worker_rules() {
        let rules = rules(&[
            (Who::Anyone, Action::Both, "news/#"),
            (Who::Client("w1".into()), Action::Both, "light"),
            (Who::AnyWorker, Action::Publish, "plant/%c/heat"),
            (Who::Worker("w1".into()), Action::Subscribe, "plant/#"),
        ]);
        let permit = |worker, number| {
            rules.permit(&WorkerClient::new(worker, number).unwrap().id(), &Identity::default())
        };
        let (one, other) = (permit("w1", 3), permit("w2", 0));
        assert_eq!(one, permit("w1", 4));
        assert!(one.may_publish(&topic("workers/w1/a")) && one.may_read(&topic("workers/w1")));
        assert!(one.may_publish(&topic("plant/w1/heat")) && !one.may_publish(&topic("plant/w2/heat")));
        assert!(one.may_read(&topic("plant/w2/heat")) && !other.may_read(&topic("plant/w2/heat")));
        for denied in ["workers/w2/a", "clients/w1/a", "news/a", "light"] {
            assert!(!one.may_publish(&topic(denied)) && !one.may_read(&topic(denied)), "{denied}");
        }
        assert!(!rules.permit("w1", &Identity::default()).may_publish(&topic("workers/w1/a")));
    }

    #[test]
    fn filter_is_fully_partly_or_not_readable() {
        let permit = rules(&[(Who::Anyone, Action::Subscribe, "a/+/c")]).permit("x", &Identity::default());
        let partly = |filter| Readable::Partly(vec![Filter::new(filter).unwrap()]);
        for (filter, readable) in [
            ("a/b/c", Readable::Whole),
            ("a/+/c", Readable::Whole),
            ("a/#", partly("a/+/c")),
            ("a/b/+", partly("a/b/c")),
            ("+/b/#", partly("a/b/c")),
            ("a/b", Readable::Nothing),
            ("$SYS/#", Readable::Nothing),
        ] {
            assert_eq!(permit.reads(&Filter::new(filter).unwrap()), readable, "{filter}");
        }
    }

    #[test]
    fn reserved_topics_are_denied_to_unrestricted_clients() {
        let permit = Rules::default().permit("x", &Identity { user: None, is_open: true });
        assert!(permit.may_publish(&topic("a")) && permit.may_read(&topic("a")));
        assert!(!permit.may_publish(&topic("$SYS/a")) && !permit.may_read(&topic("$SYS/a")));
        assert_eq!(permit.reads(&Filter::new("$SYS/#").unwrap()), Readable::Nothing);
    }
}
