//! Access rules for publishing and subscribing, kept in a metadata table that all control nodes share.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::Spawn;
use phalanx_metadata::{Key, Rule as MergeRule};
use phalanx_mqtt::{Action, Rule, Rules, Who};
use phalanx_node::internal::{MetadataHandle, SetError, TableSpec, table};
use tokio::sync::watch;
use tokio::time::timeout;

use super::broker::Input;
use crate::{Inbox, Stopped};

/// The table of access rules. The last writer wins.
pub(crate) const TABLE: TableSpec = ("topic-rules", MergeRule::LastWriter);

/// The format version of a stored rule.
const FORMAT: u8 = 1;

/// How long MQTT clients are made to wait while this node fetches the access rules from other control nodes.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// An error saving a change to the access rules. Nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot save the rule change: {0}")]
pub struct RuleChangeError(String);

impl From<SetError> for RuleChangeError {
    fn from(error: SetError) -> Self {
        Self(error.to_string())
    }
}

/// A handle to the access rules in the cluster metadata.
#[derive(Clone)]
pub(crate) struct RuleTable(MetadataHandle);

impl RuleTable {
    pub(crate) fn new(metadata: MetadataHandle) -> Self {
        Self(metadata)
    }

    pub(crate) async fn allow(&self, rule: &Rule) -> Result<(), RuleChangeError> {
        let value = encode(rule);
        Ok(self.0.set(key(&value), value).await?)
    }

    /// Removes a rule. Returns whether it existed.
    pub(crate) async fn revoke(&self, rule: &Rule) -> Result<bool, RuleChangeError> {
        let key = key(&encode(rule));
        let existed = self.0.value(key.clone()).await.is_some();
        self.0.remove(key).await?;
        Ok(existed)
    }

    /// Returns all rules, sorted. Rules written by a later version are skipped.
    pub(crate) async fn list(&self) -> Vec<Rule> {
        let table = self.0.table(table(TABLE.0)).await;
        let mut rules: Vec<Rule> = table.iter().filter_map(|(_, value)| decode(value)).collect();
        rules.sort();
        rules
    }

    /// Waits until this node has synced the rules with the other control nodes.
    async fn wait_synced(&self, inbox: &Inbox) {
        inbox.wait_formed().await;
        // Discard the list. The round trip to the metadata driver only ensures that the driver has seen the
        // current members.
        self.list().await;
        self.0.wait_synced().await;
    }

    /// Sends every change of the rules to the service until the node stops.
    async fn forward_changes(self, inbox: Inbox, mut changes: watch::Receiver<u64>, mut sent: Vec<Rule>) {
        while changes.changed().await.is_ok() {
            let rules = self.list().await;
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
        let table = RuleTable::new(inbox.context().metadata.clone());
        if timeout(SYNC_TIMEOUT, table.wait_synced(inbox)).await.is_err() {
            tracing::warn!(
                "timed out fetching the MQTT access rules from other control nodes; clients may be \
                 wrongly denied until they arrive"
            );
        }
        let mut changes = table.0.changes();
        changes.mark_unchanged();
        let rules = table.list().await;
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

fn key(value: &[u8]) -> Key {
    let name = blake3::hash(value).to_hex();
    Key::new(table(TABLE.0), name.as_str()).expect("a hex hash is a valid key name")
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
