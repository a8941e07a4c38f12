//! Access control for topics. Anything that no rule allows is denied.

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_topics::{Filter, TopicError, TopicName};

use crate::WorkerClient;

/// The topics that every client may publish and subscribe to. `%c` is its client ID.
const OWN_TOPICS: &str = "clients/%c/#";

/// The topics that every worker may publish and subscribe to. `%c` is its name.
const WORKER_TOPICS: &str = "workers/%c/#";

/// The prefix of the reserved topics that clients can be allowed to read.
pub(crate) const SYS: &str = "$SYS/";

/// The authenticated identity of an MQTT client.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Identity {
    /// The client's user name, if it has one.
    pub user: Option<String>,
    /// Whether the client is exempt from access rules. It may then publish and subscribe to every topic that
    /// does not begin with `$`, and read `$SYS` topics.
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

/// An access rule that allows or forbids some clients or workers to use the topics of a filter.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rule {
    who: Who,
    action: Action,
    filter: String,
    is_denial: bool,
}

/// The values of the placeholders in a rule.
#[derive(Clone, Copy)]
struct Names<'a> {
    client: &'a str,
    user: Option<&'a str>,
}

impl<'a> Names<'a> {
    /// Returns the client ID without the user's prefix.
    fn local_id(self) -> &'a str {
        let rest = self.user.and_then(|user| self.client.strip_prefix(user)?.strip_prefix(':'));
        rest.unwrap_or(self.client)
    }
}

impl Rule {
    /// Creates a rule that allows access. `filter` can have these placeholders:
    ///
    /// - `%c` is the client ID or the worker's name. The ID of a user's client starts with `USER:`.
    /// - `%u` is the authenticated user name.
    /// - `%i` is the client ID without `USER:`. It is not authenticated: every user can choose any.
    ///
    /// The rule grants nothing if the value of a placeholder is missing or contains `+`, `#` or `/`.
    ///
    /// # Errors
    ///
    /// Returns [`TopicError`] if `filter` is not a valid topic filter.
    pub fn new(who: Who, action: Action, filter: &str) -> Result<Self, TopicError> {
        Filter::new(&filter.replace("%c", "c"))?;
        Ok(Self { who, action, filter: filter.to_owned(), is_denial: false })
    }

    /// Turns the rule into one that forbids its operations, whatever other rules allow.
    #[must_use]
    pub fn deny(self) -> Self {
        Self { is_denial: true, ..self }
    }

    /// Returns whether the rule forbids its operations.
    #[must_use]
    pub fn is_denial(&self) -> bool {
        self.is_denial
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

    /// Returns the rule's topic filter, with its placeholders unexpanded.
    #[must_use]
    pub fn filter(&self) -> &str {
        &self.filter
    }

    fn filter_for(&self, names: Names<'_>) -> Option<Filter> {
        let mut parts = self.filter.split('%');
        let mut text = parts.next()?.to_owned();
        for part in parts {
            let value = match part.as_bytes().first() {
                Some(b'c') => names.client,
                Some(b'u') => names.user?,
                Some(b'i') => names.local_id(),
                _ => {
                    text.extend(["%", part]);
                    continue;
                }
            };
            // No topic contains a wildcard. A slash would reach into the topics of another name, which is
            // harmless only in a denial.
            let is_foreign = value.is_empty() || value.contains('/');
            if value.contains(['+', '#']) || is_foreign && !self.is_denial {
                return None;
            }
            text.extend([value, &part[1..]]);
        }
        // A name must not lead into the reserved topics.
        Filter::new(&text).ok().filter(|_| text.starts_with('$') == self.filter.starts_with('$'))
    }
}

/// A set of access rules. In addition, every client has access to `clients/%c/#` and every worker to
/// `workers/%c/#`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rules {
    by_subject: SortedMap<Who, Vec<Rule>>,
    revoked: SortedSet<Who>,
}

impl Rules {
    /// Creates a rule set from `rules`.
    pub fn new(rules: impl IntoIterator<Item = Rule>) -> Self {
        let mut sorted = SortedMap::<_, Vec<_>>::new();
        for rule in rules {
            sorted.entry(rule.who.clone()).or_default().push(rule);
        }
        Self { by_subject: sorted, revoked: SortedSet::new() }
    }

    /// Sets the [clients](Who::Client) and [users](Who::User) that may not connect and have no permissions.
    #[must_use]
    pub fn with_revoked(self, revoked: impl IntoIterator<Item = Who>) -> Self {
        Self { revoked: revoked.into_iter().collect(), ..self }
    }

    pub(crate) fn has_revoked(&self) -> bool {
        !self.revoked.is_empty()
    }

    /// Returns whether the client or its user has been revoked.
    pub(crate) fn is_revoked(&self, client: &str, identity: &Identity) -> bool {
        let is_user_revoked = |user: &String| self.revoked.contains(&Who::User(user.clone()));
        self.has_revoked()
            && !identity.is_open
            && !WorkerClient::is_reserved(client)
            && (self.revoked.contains(&Who::Client(client.to_owned()))
                || identity.user.as_ref().is_some_and(is_user_revoked))
    }

    /// Returns the permissions that the rules grant to the client with this ID and identity.
    #[must_use]
    pub fn permit(&self, client: &str, identity: &Identity) -> Permit {
        let mut permit = Permit { is_open: identity.is_open, ..Permit::default() };
        if permit.is_open || self.is_revoked(client, identity) {
            return permit;
        }
        // Only a worker can connect with such an ID, so the ID identifies it.
        if let Some(worker) = WorkerClient::of(client) {
            let name = worker.worker();
            let who = [Who::AnyWorker, Who::Worker(name.to_owned())];
            self.add(&mut permit, Names { client: name, user: None }, WORKER_TOPICS, who);
            return permit;
        }
        let user = identity.user.clone().map(Who::User);
        let who = [Who::Anyone, Who::Client(client.to_owned())].into_iter().chain(user);
        let names = Names { client, user: identity.user.as_deref() };
        self.add(&mut permit, names, OWN_TOPICS, who);
        permit.bridge = Some(names.local_id().into());
        permit
    }

    /// Adds to `permit` the topics that belong to the client itself (`own`), and the topics of every rule
    /// that applies to one of `who`.
    fn add(&self, permit: &mut Permit, names: Names<'_>, own: &str, who: impl IntoIterator<Item = Who>) {
        let own = Rule { who: Who::Anyone, action: Action::Both, filter: own.to_owned(), is_denial: false };
        permit.add(&own, names);
        for rule in who.into_iter().filter_map(|who| self.by_subject.get(&who)).flatten() {
            permit.add(rule, names);
        }
    }
}

/// The publish and subscribe permissions of one client.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Permit {
    is_open: bool,
    publish: Vec<Filter>,
    subscribe: Vec<Filter>,
    denied_publish: Vec<Filter>,
    denied_subscribe: Vec<Filter>,
    /// The ID under which the client may report its state as a bridge.
    bridge: Option<Box<str>>,
}

/// Describes how many of the topics that match a filter a client may read: all, some or none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Readable {
    /// The client may read every topic that the filter matches.
    Whole,
    /// The client may read only some of the topics that its filter matches, all of which match one of these
    /// filters. Each message must therefore be checked.
    Partly(Vec<Filter>),
    /// The client may read none of the filter's topics.
    Nothing,
}

impl Permit {
    fn add(&mut self, rule: &Rule, names: Names<'_>) {
        let Some(filter) = rule.filter_for(names) else { return };
        let (publish, subscribe) = match rule.is_denial {
            true => (&mut self.denied_publish, &mut self.denied_subscribe),
            false => (&mut self.publish, &mut self.subscribe),
        };
        if rule.action != Action::Subscribe {
            publish.push(filter.clone());
        }
        if rule.action != Action::Publish {
            subscribe.push(filter);
        }
    }

    /// Returns whether the client may publish to `topic`. Topics that begin with `$` are reserved for the
    /// cluster, except `$SYS/broker/connection/ID/state`, where a mosquitto bridge reports its state.
    #[must_use]
    pub fn may_publish(&self, topic: &TopicName) -> bool {
        let is_allowed = self.is_open || any_matches(&self.publish, topic);
        let is_allowed = match topic.is_reserved() {
            true => bridge_of(topic).is_some_and(|id| is_allowed || self.bridge.as_deref() == Some(id)),
            false => is_allowed,
        };
        is_allowed && !any_matches(&self.denied_publish, topic)
    }

    /// Returns whether the client may receive messages published to `topic`.
    #[must_use]
    pub fn may_read(&self, topic: &TopicName) -> bool {
        if self.is_open {
            is_public(topic.as_str())
        } else {
            any_matches(&self.subscribe, topic) && !any_matches(&self.denied_subscribe, topic)
        }
    }

    /// Returns which of the topics matched by `wanted` the client may read.
    #[must_use]
    pub fn reads(&self, wanted: &Filter) -> Readable {
        if self.is_open {
            return if is_public(wanted.as_str()) { Readable::Whole } else { Readable::Nothing };
        }
        let denied = &self.denied_subscribe;
        if denied.iter().any(|filter| filter.covers(wanted)) {
            return Readable::Nothing;
        }
        if self.subscribe.iter().any(|filter| filter.covers(wanted)) {
            let is_whole = denied.iter().all(|filter| common_levels(filter, wanted).is_none());
            return if is_whole { Readable::Whole } else { Readable::Partly(vec![wanted.clone()]) };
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

fn any_matches(filters: &[Filter], topic: &TopicName) -> bool {
    filters.iter().any(|filter| filter.matches(topic))
}

/// Returns whether a client without access rules may read a topic, or the topics of a filter.
fn is_public(topics: &str) -> bool {
    !topics.starts_with('$') || topics.starts_with(SYS)
}

/// Returns the client ID in the topic of a bridge's state.
fn bridge_of(topic: &TopicName) -> Option<&str> {
    topic.as_str().strip_prefix("$SYS/broker/connection/")?.strip_suffix("/state")
}

/// Returns a filter for the topics that both filters match, or `None` if there are none or it is too long.
fn intersection(one: &Filter, other: &Filter) -> Option<Filter> {
    Filter::new(&common_levels(one, other)?.join("/")).ok()
}

/// Returns the levels of a filter for the topics that both filters match, or `None` if there are none.
fn common_levels<'a>(one: &'a Filter, other: &'a Filter) -> Option<Vec<&'a str>> {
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
    Some(levels)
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
    fn unrestricted_clients_use_no_reserved_topics_but_sys() {
        let permit = Rules::default().permit("x", &Identity { user: None, is_open: true });
        assert!(permit.may_publish(&topic("a")) && permit.may_read(&topic("a")));
        assert!(!permit.may_publish(&topic("$SYS/a")) && permit.may_read(&topic("$SYS/a")));
        assert!(!permit.may_publish(&topic("$a")) && !permit.may_read(&topic("$a")));
        assert_eq!(permit.reads(&Filter::new("$a/#").unwrap()), Readable::Nothing);
    }

    fn user(name: &str) -> Identity {
        Identity { user: Some(name.into()), is_open: false }
    }

    #[test]
    fn placeholders_cannot_reach_the_topics_of_others() {
        let rules = rules(&["u/%u", "c/%c", "%i/#", "100%/%"].map(|it| (Who::Anyone, Action::Both, it)));
        let permit = rules.permit("anna:lamp", &user("anna"));
        for allowed in ["u/anna", "c/anna:lamp", "lamp/on", "100%/%"] {
            assert!(permit.may_publish(&topic(allowed)), "{allowed}");
        }
        assert!(!permit.may_read(&topic("c/lamp")) && !permit.may_read(&topic("clients/lamp")));
        assert!(!rules.permit("anna", &Identity::default()).may_read(&topic("u/anna")));
        assert!(!rules.permit("anna:$SYS", &user("anna")).may_read(&topic("$SYS/broker")));
        assert!(!rules.permit("%i:anna", &user("%i")).may_read(&topic("u/anna")));
        assert!(!rules.permit("+:a", &user("+")).may_read(&topic("u/anna")));
    }

    #[test]
    fn denial_overrides_other_rules() {
        let rule = |filter| Rule::new(Who::Anyone, Action::Both, filter).unwrap();
        let rules = Rules::new([rule("#"), rule("a/secret/#").deny(), rule("%c").deny()]);
        let permit = rules.permit("x/y", &Identity::default());
        for (name, is_allowed) in [("a/b", true), ("a/secret", false), ("x/y", false)] {
            assert_eq!([permit.may_read(&topic(name)), permit.may_publish(&topic(name))], [is_allowed; 2]);
        }
        let [whole, partly, nothing] = ["a/b/#", "a/+", "a/secret/+"].map(|it| Filter::new(it).unwrap());
        assert_eq!([permit.reads(&whole), permit.reads(&nothing)], [Readable::Whole, Readable::Nothing]);
        assert_eq!(permit.reads(&partly), Readable::Partly(vec![partly.clone()]));
    }

    #[test]
    fn bridge_reports_only_its_own_state() {
        let permit = Rules::default().permit("anna:site.up", &user("anna"));
        assert!(permit.may_publish(&topic("$SYS/broker/connection/site.up/state")));
        assert!(!permit.may_publish(&topic("$SYS/broker/connection/other/state")));
        assert!(!permit.may_publish(&topic("$SYS/broker/uptime")));
    }
}
