//! The access rules, revocations and accounts in the cluster state.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::Spawn;
use phalanx_base::sorted::SharedSort;
use phalanx_consensus::internal::StateFault;
use phalanx_mqtt::{Action, Rule, Rules, Who};
use phalanx_node::internal::{RecordError, RecordObserver, RecordTable, Records, Write};
use tokio::sync::watch;
use tokio::time::timeout;

use super::accounts::{self, MqttAccount};
use super::broker::Input;
use crate::{Inbox, Stopped};

/// The table of access rules, keyed by the hash of each rule.
pub(crate) const TABLE: RecordTable = RecordTable::new("topic-rules");

/// The table of revoked clients and users, keyed by the hash of each entry.
pub(crate) const REVOCATIONS: RecordTable = RecordTable::new("mqtt-revocations");

/// The formats of a stored rule.
const FORMAT: u8 = 1;
const FORMAT_USER_NAMES: u8 = 2;
const FORMAT_DENIAL: u8 = 3;

/// The maximum number of records in one write, which keeps it within the size limit of a transaction.
const WRITE_RECORDS_MAX: usize = 250;

/// How long MQTT clients are made to wait while this node fetches the access rules from other control nodes.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// An error saving a change to the access rules, accounts or revocations. A single change has not been made,
/// unless the message says that the outcome must be checked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot save the change: {0}")]
pub struct RuleChangeError(String, Option<StateFault>);

impl RuleChangeError {
    #[doc(hidden)]
    #[must_use]
    pub fn state_fault(&self) -> Option<StateFault> {
        self.1
    }
}

impl From<RecordError> for RuleChangeError {
    fn from(error: RecordError) -> Self {
        Self(error.to_string(), error.state_fault())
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

    /// Adds rules. Denials come first, so that a failure leaves no more access than intended.
    pub(crate) async fn add(&self, rules: &[Rule]) -> Result<(), RuleChangeError> {
        let (denials, others): (Vec<_>, Vec<_>) = rules.iter().partition(|rule| rule.is_denial());
        let values = denials.into_iter().chain(others).map(encode);
        self.put(TABLE, values.map(|value| (name(&value), value)).collect()).await
    }

    /// Removes a rule. Returns whether it existed.
    pub(crate) async fn revoke(&self, rule: &Rule) -> Result<bool, RuleChangeError> {
        let mut value = encode(rule).to_vec();
        let existed = self.remove(TABLE, &name(&value)).await?;
        if value[0] != FORMAT_USER_NAMES {
            return Ok(existed);
        }
        // Version 0.1.12 stored every rule in the first format.
        value[0] = FORMAT;
        Ok(self.remove(TABLE, &name(&value)).await? || existed)
    }

    pub(super) async fn put_accounts(&self, accounts: &[MqttAccount]) -> Result<(), RuleChangeError> {
        let records = accounts.iter().map(|it| (accounts::record_name(it.user()), it.encode()));
        self.put(accounts::TABLE, records.collect()).await
    }

    pub(super) async fn remove_account(&self, user: &str) -> Result<bool, RuleChangeError> {
        self.remove(accounts::TABLE, &accounts::record_name(user)).await
    }

    pub(super) fn accounts(&self) -> Vec<MqttAccount> {
        let records = self.0.list(accounts::TABLE);
        let mut all: Vec<_> = records.iter().filter_map(|(_, it)| MqttAccount::decode(&it.value)).collect();
        all.shared_sort_by(|one, other| one.user().cmp(other.user()));
        all
    }

    /// Revokes a client or user, or lifts the revocation. Returns whether it was revoked before.
    pub(super) async fn set_revoked(&self, who: &Who, is_revoked: bool) -> Result<bool, RuleChangeError> {
        if !matches!(who, Who::Client(_) | Who::User(_)) {
            return Err(RuleChangeError("only a client or a user can be revoked".to_owned(), None));
        }
        let value = Bytes::from(postcard::to_vec(&encode_who(who)).expect("strings always encode"));
        let name = name(&value);
        if !is_revoked {
            return self.remove(REVOCATIONS, &name).await;
        }
        self.0.catch_up().await?;
        let was_revoked = self.0.get(REVOCATIONS, &name).is_some();
        self.put(REVOCATIONS, vec![(name, value)]).await.map(|()| was_revoked)
    }

    pub(super) fn revoked(&self) -> Vec<Who> {
        let decode =
            |value: &[u8]| postcard::from_bytes(value).ok().and_then(|(kind, who)| decode_who(kind, who));
        let mut all: Vec<_> =
            self.0.list(REVOCATIONS).iter().filter_map(|(_, it)| decode(&it.value)).collect();
        all.shared_sort();
        all
    }

    async fn put(&self, table: RecordTable, records: Vec<(String, Bytes)>) -> Result<(), RuleChangeError> {
        for chunk in records.chunks(WRITE_RECORDS_MAX) {
            let put = |write: Write, (name, value): &(String, Bytes)| write.put(table, name, value.clone());
            let write = chunk.iter().fold(Write::new(), put);
            self.0.commit(write).await?;
        }
        Ok(())
    }

    async fn remove(&self, table: RecordTable, name: &str) -> Result<bool, RuleChangeError> {
        let remove = || {
            let revision = self.0.get(table, name).map(|record| record.revision);
            Ok((Write::new().if_revision(table, name, revision).delete(table, name), revision.is_some()))
        };
        self.0.update(remove).await
    }

    fn compile(&self) -> Arc<Rules> {
        Arc::new(Rules::new(self.list()).with_revoked(self.revoked()))
    }

    /// Returns all rules in this node's copy, sorted. Rules written by a later version are skipped.
    pub(crate) fn list(&self) -> Vec<Rule> {
        let records = self.0.list(TABLE);
        let mut rules: Vec<Rule> = records.iter().filter_map(|(_, record)| decode(&record.value)).collect();
        rules.shared_sort();
        rules.dedup();
        rules
    }

    /// Waits until this node has tried to fetch the rules from the other control nodes.
    async fn wait_synced(&self, inbox: &Inbox) {
        inbox.wait_formed().await;
        self.0.wait_settled().await;
        self.0.refresh().await;
    }

    /// Sends every change of the rules to the service until the node stops.
    async fn forward_changes(self, inbox: Inbox, mut changes: watch::Receiver<()>, mut sent: Arc<Rules>) {
        while changes.changed().await.is_ok() {
            let rules = self.compile();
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
        let rules = table.compile();
        // Sending fails only if the node is stopping. It then has no clients that need the rules.
        if send_rules(inbox, &rules).await.is_ok() {
            let forwarding = table.forward_changes(inbox.clone(), changes, rules);
            inbox.context().spawn.spawn_topics(Box::pin(forwarding));
        }
    };
    inbox.rules_followed().get_or_init(begin).await;
}

async fn send_rules(inbox: &Inbox, rules: &Arc<Rules>) -> Result<(), Stopped> {
    inbox.send(Input::Rules(rules.clone()).into()).await
}

fn name(value: &[u8]) -> String {
    blake3::hash(value).to_hex().to_string()
}

fn encode_who(who: &Who) -> (u8, &str) {
    match who {
        Who::Client(client) => (1, client.as_str()),
        Who::User(user) => (2, user.as_str()),
        Who::AnyWorker => (3, ""),
        Who::Worker(worker) => (4, worker.as_str()),
        _ => (0, ""),
    }
}

fn decode_who(kind: u8, who: String) -> Option<Who> {
    Some(match kind {
        0 => Who::Anyone,
        1 => Who::Client(who),
        2 => Who::User(who),
        3 => Who::AnyWorker,
        4 => Who::Worker(who),
        _ => return None,
    })
}

fn encode(rule: &Rule) -> Bytes {
    let (kind, who) = encode_who(rule.who());
    let format = match rule.filter() {
        _ if rule.is_denial() => FORMAT_DENIAL,
        filter if filter.contains("%u") || filter.contains("%i") => FORMAT_USER_NAMES,
        _ => FORMAT,
    };
    let action = match rule.action() {
        Action::Publish => 0u8,
        Action::Subscribe => 1,
        Action::Both => 2,
    };
    let value = postcard::to_vec(&(format, kind, who, action, rule.filter()));
    value.expect("numbers and strings always encode").into()
}

fn decode(value: &[u8]) -> Option<Rule> {
    let (format, kind, who, action, filter): (u8, u8, String, u8, String) =
        postcard::from_bytes(value).ok()?;
    let action = match action {
        0 => Action::Publish,
        1 => Action::Subscribe,
        2 => Action::Both,
        _ => return None,
    };
    let rule = Rule::new(decode_who(kind, who)?, action, &filter).ok()?;
    match format {
        FORMAT | FORMAT_USER_NAMES => Some(rule),
        FORMAT_DENIAL => Some(rule.deny()),
        _ => None,
    }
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
        let named = Rule::new(Who::Anyone, Action::Both, "%u").unwrap();
        for (rule, format) in [(named.clone(), 2), (named.deny(), 3)] {
            assert_eq!(encode(&rule)[..], [format, 0, 0, 2, 2, b'%', b'u']);
            assert_eq!(decode(&encode(&rule)), Some(rule));
        }
        assert_eq!(decode(&[4, 0, 0, 0, 1, b'a']), None, "a later format must be skipped");
        assert_eq!(decode(&[1, 0, 0, 0, 2, b'a', b'#']), None);
    }
}
