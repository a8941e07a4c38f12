//! Operations on a worker's key-value store.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use phalanx::OperatorRole::Run;
use phalanx::{CallError, NodeId};
use phalanx_drivers::kv::{Condition, KvClient, KvError, Listed, VALUE_BYTES_CEILING, Version};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ApiOperation, Context, Entry, Method, Notice, Spec, Text};
use crate::forms::{ApiError, Code, Size, hex};

pub(super) const OPERATIONS: &[Entry] =
    &[Entry::of::<ListKeys>(), Entry::of::<GetKey>(), Entry::of::<PutKey>(), Entry::of::<RemoveKey>()];

/// A key's version, formatted in full so that it can be parsed again. `Version` itself is abbreviated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyVersion(pub Version);

impl fmt::Display for KeyVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}.{}", self.0.life, self.0.number)
    }
}

impl FromStr for KeyVersion {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = "invalid version: copy it from `phalanx kv get -o json`";
        let (life, number) = text.split_once('.').ok_or(invalid)?;
        let life = u64::from_str_radix(life, 16).map_err(|_| invalid)?;
        Ok(Self(Version { life, number: number.parse().map_err(|_| invalid)? }))
    }
}

/// List the keys in a worker's key-value store, in order.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListKeys {
    /// The name of the worker.
    pub node: Text<NodeId>,
    /// Only keys with this prefix.
    #[serde(default)]
    pub prefix: String,
    /// The pagination cursor: only keys that sort after this one.
    pub after: Option<String>,
    /// The number of rows per page. Defaults to 100, and is at most 1000.
    pub limit: Option<usize>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct KeyView {
    pub key: String,
    pub version: Text<KeyVersion>,
    pub value_bytes: u64,
}

impl From<Listed> for KeyView {
    fn from(listed: Listed) -> Self {
        Self { key: listed.key, version: Text(KeyVersion(listed.version)), value_bytes: listed.value_bytes }
    }
}

impl ApiOperation for ListKeys {
    const SPEC: Spec = Spec::new("list_keys", Method::Get, "kv/keys", Run).in_caller();
    type Response = Vec<KeyView>;

    async fn run(self, cx: &Context) -> Result<Vec<KeyView>, ApiError> {
        let (client, limit) = (client(cx, &self.node).await?, self.limit.unwrap_or(usize::MAX));
        let (mut keys, mut has_more) = (Vec::<KeyView>::new(), true);
        while has_more && keys.len() < limit {
            let after = keys.last().map(|last| last.key.as_str()).or(self.after.as_deref());
            let page = client.list(&self.prefix, after).await?;
            has_more = page.more && !page.keys.is_empty();
            keys.extend(page.keys.into_iter().map(KeyView::from));
        }
        has_more |= keys.len() > limit;
        keys.truncate(limit);
        cx.notify(Notice::Page {
            total: None,
            next: keys.last().filter(|_| has_more).map(|last| last.key.clone()),
        });
        Ok(keys)
    }
}

/// Get the value of a key.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetKey {
    /// The name of the worker.
    pub node: Text<NodeId>,
    /// The key to read.
    pub key: String,
}

/// A key's `value` if that is valid UTF-8, and otherwise `value_hex`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct KeyValue {
    pub key: String,
    pub version: Text<KeyVersion>,
    pub value: Option<String>,
    pub value_hex: Option<String>,
    #[serde(skip)]
    pub raw: Bytes,
}

impl ApiOperation for GetKey {
    const SPEC: Spec = Spec::new("get_key", Method::Get, "kv/key", Run).in_caller();
    type Response = KeyValue;

    async fn run(self, cx: &Context) -> Result<KeyValue, ApiError> {
        let found = client(cx, &self.node).await?.get(&self.key).await?;
        let found = found.ok_or_else(|| key_not_found(&self.node, &self.key))?;
        Ok(KeyValue {
            key: self.key,
            version: Text(KeyVersion(found.version)),
            value: String::from_utf8(found.value.to_vec()).ok(),
            value_hex: hex(&found.value),
            raw: found.value,
        })
    }
}

/// Set the value of a key to the request body.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PutKey {
    /// The name of the worker.
    pub node: Text<NodeId>,
    /// The key to set.
    pub key: String,
    /// Only set the key if it does not exist.
    #[serde(default)]
    pub if_absent: bool,
    /// Only set the key if it has this version.
    pub if_version: Option<Text<KeyVersion>>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StoredKey {
    pub key: String,
    pub version: Text<KeyVersion>,
}

impl ApiOperation for PutKey {
    const SPEC: Spec = Spec::new("put_key", Method::Put, "kv/key", Run).with_body(VALUE_BYTES_CEILING);
    type Response = StoredKey;

    async fn run(self, cx: &Context) -> Result<StoredKey, ApiError> {
        let condition = match (self.if_version, self.if_absent) {
            (None, false) => Condition::Always,
            (None, true) => Condition::Absent,
            (Some(Text(KeyVersion(version))), false) => Condition::Is(version),
            (Some(_), true) => {
                return Err(ApiError::usage("if_absent and if_version conflict: use only one"));
            }
        };
        let version = client(cx, &self.node).await?.put_if(&self.key, cx.body(), condition).await?;
        Ok(StoredKey { key: self.key, version: Text(KeyVersion(version)) })
    }
}

/// Remove a key.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveKey {
    /// The name of the worker.
    pub node: Text<NodeId>,
    /// The key to remove.
    pub key: String,
    /// Only remove the key if it has this version.
    pub if_version: Option<Text<KeyVersion>>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RemovedKey {
    pub key: String,
    pub removed: bool,
}

impl ApiOperation for RemoveKey {
    const SPEC: Spec = Spec::new("remove_key", Method::Delete, "kv/key", Run).in_caller();
    type Response = RemovedKey;

    async fn run(self, cx: &Context) -> Result<RemovedKey, ApiError> {
        let condition = self.if_version.map_or(Condition::Always, |Text(version)| Condition::Is(version.0));
        if !client(cx, &self.node).await?.delete(&self.key, condition).await? {
            return Err(key_not_found(&self.node, &self.key));
        }
        Ok(RemovedKey { key: self.key, removed: true })
    }
}

async fn client(cx: &Context, node: &NodeId) -> Result<KvClient, ApiError> {
    Ok(KvClient::new(cx.calls().await?.worker(node)))
}

fn key_not_found(node: &NodeId, key: &str) -> ApiError {
    ApiError::new(
        Code::NotFound,
        format!("{node} has no key {key:?}: run `phalanx kv ls {node}` to list its keys"),
    )
}

impl From<CallError<KvError>> for ApiError {
    fn from(error: CallError<KvError>) -> Self {
        match &error {
            CallError::Failed(error @ KvError::Key { .. }) => Self::new(Code::Invalid, message(error)),
            CallError::Failed(error @ KvError::Value { .. }) => Self::new(Code::TooLarge, message(error)),
            _ => Self::of_driver_call(&error, "drivers.kv.enabled", message),
        }
    }
}

/// Returns an error's message, with the configuration key of the limit that was exceeded.
fn message(error: &KvError) -> String {
    let raise = |key: &str| format!("raise drivers.kv.{key} in the worker's configuration");
    let full =
        |limit, key| format!("the key-value store is full ({limit}): remove some keys, or {}", raise(key));
    match error {
        KvError::Value { bytes, bytes_max } => format!(
            "the value is {}, but the worker's limit is {}: send it as a file, or {}",
            Size(*bytes),
            Size(*bytes_max),
            raise("value-bytes-max")
        ),
        KvError::BytesFull { bytes_max } => full(Size(*bytes_max).to_string(), "bytes-max"),
        KvError::KeysFull { keys_max } => full(format!("{keys_max} keys"), "keys-max"),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use phalanx::Reason;

    use super::*;

    #[test]
    fn printed_version_parses_back() {
        let version = KeyVersion(Version { life: 0xfeed_0000_0000_0001, number: 12 });
        assert_eq!(version.to_string().parse(), Ok(version));
        for wrong in ["", "12", "x.1", "1.x", "1.2.3"] {
            assert!(wrong.parse::<KeyVersion>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn limit_errors_name_the_configuration_key() {
        let disabled = ApiError::from(CallError::<KvError>::NotExecuted(Reason::NoSuchClass));
        assert!(disabled.message.contains("drivers.kv.enabled"), "{disabled}");
        for (error, fragments) in [
            (
                KvError::Value { bytes: 10 << 20, bytes_max: 64 << 10 },
                ["10.0 MiB", "drivers.kv.value-bytes-max"],
            ),
            (KvError::BytesFull { bytes_max: 16 << 20 }, ["16.0 MiB", "drivers.kv.bytes-max"]),
            (KvError::KeysFull { keys_max: 7 }, ["7 keys", "drivers.kv.keys-max"]),
        ] {
            let message = message(&error);
            assert!(
                fragments.iter().all(|fragment| message.contains(fragment)) && !message.contains('_'),
                "{message}"
            );
        }
    }
}
