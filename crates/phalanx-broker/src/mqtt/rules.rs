//! Access rules for publishing and subscribing, kept in the cluster state.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::Spawn;
use phalanx_mqtt::{Action, Rule, Rules, Who};
use phalanx_node::internal::{RecordError, RecordObserver, RecordTable, Records, Write};
use tokio::sync::watch;
use tokio::time::timeout;

use super::broker::Input;
use crate::{Inbox, Stopped};

/// The table of access rules, keyed by the hash of each rule.
pub(crate) const TABLE: RecordTable = RecordTable::new("topic-rules");

/// The format version of a stored rule.
const FORMAT: u8 = 1;

/// How long MQTT clients are made to wait while this node fetches the access rules from other control nodes.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// An error saving a change to the access rules. Nothing has changed, unless the message says that the
/// outcome must be checked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot save the rule change: {0}")]
pub struct RuleChangeError(String);

impl From<RecordError> for RuleChangeError {
    fn from(error: RecordError) -> Self {
        Self(error.to_string())
    }
}

/// Notifies a watch of each change to the rules.
pub(crate) struct RuleObserver(pub(crate) watch::Sender<()>);

impl RecordObserver for RuleObserver {
    fn changed(&self, _: &str, _: Option<&Bytes>) {
        self.0.send_replace(());
    }
}

/// A handle to the access rules in the cluster state.
#[derive(Clone)]
pub(crate) struct RuleTable(Records);

impl RuleTable {
    pub(crate) fn new(records: Records) -> Self {
        Self(records)
    }

    pub(crate) async fn allow(&self, rule: &Rule) -> Result<(), RuleChangeError> {
        let value = encode(rule);
        self.0.commit(Write::new().put(TABLE, &name(&value), value)).await?;
        Ok(())
    }

    /// Removes a rule. Returns whether it existed.
    pub(crate) async fn revoke(&self, rule: &Rule) -> Result<bool, RuleChangeError> {
        let name = name(&encode(rule));
        let remove = || {
            let revision = self.0.get(TABLE, &name).map(|record| record.revision);
            // Delete an absent rule too: during an upgrade, it may still be on its way from another node.
            Ok((Write::new().if_revision(TABLE, &name, revision).delete(TABLE, &name), revision.is_some()))
        };
        self.0.update(remove).await
    }

    /// Returns all rules in this node's copy, sorted. Rules written by a later version are skipped.
    pub(crate) fn list(&self) -> Vec<Rule> {
        let records = self.0.list(TABLE);
        let mut rules: Vec<Rule> = records.iter().filter_map(|(_, record)| decode(&record.value)).collect();
        rules.sort();
        rules
    }

    /// Waits until this node has tried to fetch the rules from the other control nodes.
    async fn wait_synced(&self, inbox: &Inbox) {
        inbox.wait_formed().await;
        self.0.wait_settled().await;
        self.0.refresh().await;
    }

    /// Sends every change of the rules to the service until the node stops.
    async fn forward_changes(self, inbox: Inbox, mut changes: watch::Receiver<()>, mut sent: Vec<Rule>) {
        while changes.changed().await.is_ok() {
            let rules = self.list();
            if rules != sent && send_rules(&inbox, &rules).await.is_err() {
                return;
            }
            sent = rules;
        }
    }
}

/// On the first call, starts forwarding the MQTT access rules to the topics service. Returns once the rules
/// have synced from the other control nodes, or after [`SYNC_TIMEOUT`].
pub(super) async fn follow(inbox: &Inbox) {
    let begin = || async {
        let table = RuleTable::new(inbox.context().records.clone());
        if timeout(SYNC_TIMEOUT, table.wait_synced(inbox)).await.is_err() {
            tracing::warn!(
                "timed out fetching the MQTT access rules from other control nodes; clients may be \
                 wrongly denied until they arrive"
            );
        }
        let mut changes = inbox.context().rule_changes.clone();
        changes.mark_unchanged();
        let rules = table.list();
        // Sending fails only if the node is stopping. It then has no clients that need the rules.
        if send_rules(inbox, &rules).await.is_ok() {
            let forwarding = table.forward_changes(inbox.clone(), changes, rules);
            inbox.context().spawn.spawn_topics(Box::pin(forwarding));
        }
    };
    inbox.rules_followed().get_or_init(begin).await;
}

async fn send_rules(inbox: &Inbox, rules: &[Rule]) -> Result<(), Stopped> {
    inbox.send(Input::Rules(Arc::new(Rules::new(rules.iter().cloned()))).into()).await
}

fn name(value: &[u8]) -> String {
    blake3::hash(value).to_hex().to_string()
}

fn encode(rule: &Rule) -> Bytes {
    let (kind, who) = match rule.who() {
        Who::Client(client) => (1u8, client.as_str()),
        Who::User(user) => (2, user.as_str()),
        Who::AnyWorker => (3, ""),
        Who::Worker(worker) => (4, worker.as_str()),
        _ => (0, ""),
    };
    let action = match rule.action() {
        Action::Publish => 0u8,
        Action::Subscribe => 1,
        Action::Both => 2,
    };
    let value = postcard::to_stdvec(&(FORMAT, kind, who, action, rule.filter()));
    value.expect("numbers and strings always encode").into()
}

fn decode(value: &[u8]) -> Option<Rule> {
    let (format, kind, who, action, filter): (u8, u8, String, u8, String) =
        postcard::from_bytes(value).ok()?;
    let who = match kind {
        0 => Who::Anyone,
        1 => Who::Client(who),
        2 => Who::User(who),
        3 => Who::AnyWorker,
        4 => Who::Worker(who),
        _ => return None,
    };
    let action = match action {
        0 => Action::Publish,
        1 => Action::Subscribe,
        2 => Action::Both,
        _ => return None,
    };
    Rule::new(who, action, &filter).ok().filter(|_| format == FORMAT)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The encoding of a rule must not change, because later versions must be able to read stored rules.
    #[test]
    fn rule_format_is_pinned() {
        let rule = Rule::new(Who::Client("c".to_owned()), Action::Subscribe, "a/%c").unwrap();
        assert_eq!(encode(&rule), [&[1, 1, 1, b'c', 1, 4][..], b"a/%c"].concat());
        let worker = Rule::new(Who::Worker("w".to_owned()), Action::Both, "a").unwrap();
        assert_eq!(encode(&worker)[..], [1, 4, 1, b'w', 2, 1, b'a']);
        let [client, user, worker] = ["c", "u", "w"].map(str::to_owned);
        for who in [Who::Anyone, Who::Client(client), Who::User(user), Who::AnyWorker, Who::Worker(worker)] {
            for action in [Action::Publish, Action::Subscribe, Action::Both] {
                let rule = Rule::new(who.clone(), action, "a/#").unwrap();
                assert_eq!(decode(&encode(&rule)), Some(rule));
            }
        }
        assert_eq!(decode(&[2, 0, 0, 0, 1, b'a']), None, "a later format must be skipped");
        assert_eq!(decode(&[1, 0, 0, 0, 2, b'a', b'#']), None);
    }
}
