//! Operations on stored MQTT accounts and revocations, and the import of mosquitto's files.

use phalanx::OperatorRole::Admin;
use phalanx::{MqttAccount, Who};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::files::{parse_acl, parse_passwords};
use crate::api::topics::controls::Responses;
use crate::api::topics::{RuleParameters, TopicRuleView};
use crate::api::{ApiOperation, Context, Method, Spec};
use crate::forms::{ApiError, Code};

/// The maximum size of an imported file in bytes.
pub const MQTT_FILE_BYTES_MAX: usize = 16 << 20;

/// The size in JSON at which a part of an import is complete. It leaves space in a request for one more item.
const PART_BYTES: usize = 40 << 10;

/// Sends `items` to the node in parts that each fit into a request.
async fn write_in_parts<T: Serialize, O: ApiOperation>(
    cx: &Context,
    items: Vec<T>,
    write: fn(Vec<T>) -> O,
) -> Result<(), ApiError> {
    let (total, mut items) = (items.len(), items.into_iter());
    while items.len() > 0 {
        let (done, mut part, mut bytes) = (total - items.len(), Vec::new(), 0);
        while bytes < PART_BYTES
            && let Some(item) = items.next()
        {
            bytes += serde_json::to_vec(&item).map_err(ApiError::failed)?.len() + 1;
            part.push(item);
        }
        if let Err(error) = cx.invoke(write(part)).await {
            if done > 0 {
                cx.warn(format!("only {done} of {total} entries were imported: repeat the import"));
            }
            return Err(error);
        }
    }
    Ok(())
}

/// A stored account, without its password hash.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MqttAccountView {
    pub user: String,
    /// The hash function, such as sha512-pbkdf2 or argon2id.
    pub algorithm: String,
}

/// List the stored MQTT accounts, sorted by user name.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListMqttAccounts {}

impl ApiOperation for ListMqttAccounts {
    const SPEC: Spec = Spec::get("list_mqtt_accounts", "mqtt/accounts");
    type Response = Vec<MqttAccountView>;

    async fn run(self, cx: &Context) -> Result<Vec<MqttAccountView>, ApiError> {
        let view =
            |it: &MqttAccount| MqttAccountView { user: it.user().into(), algorithm: it.algorithm().into() };
        Ok(cx.control()?.topics().mqtt_accounts().iter().map(view).collect())
    }
}

/// Add or replace stored MQTT accounts. The request body is a mosquitto password file.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportMqttAccounts {}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ImportedMqttAccounts {
    /// The names of the users in the file.
    pub users: Vec<String>,
}

impl ApiOperation for ImportMqttAccounts {
    const SPEC: Spec = Spec::post("import_mqtt_accounts", "mqtt/accounts/import", Admin)
        .with_body(MQTT_FILE_BYTES_MAX)
        .credential();
    type Response = ImportedMqttAccounts;

    async fn run(self, cx: &Context) -> Result<ImportedMqttAccounts, ApiError> {
        let accounts = parse_passwords(&cx.body())?;
        let users = accounts.iter().map(|(user, _)| user.clone()).collect();
        write_in_parts(cx, accounts, |accounts| WriteMqttAccounts { accounts }).await?;
        Ok(ImportedMqttAccounts { users })
    }
}

/// Store one part of an import of accounts.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::api) struct WriteMqttAccounts {
    /// The user names and password hashes.
    accounts: Vec<(String, String)>,
}

impl ApiOperation for WriteMqttAccounts {
    const SPEC: Spec =
        Spec::post("write_mqtt_accounts", "mqtt/accounts", Admin).audited_as("import_mqtt_accounts");
    type Response = ();

    fn subject(&self) -> String {
        match &self.accounts[..] {
            [(user, _)] => user.clone(),
            accounts => format!("{} accounts", accounts.len()),
        }
    }

    async fn run(self, cx: &Context) -> Result<(), ApiError> {
        let accounts = self.accounts.iter().map(|(user, hash)| MqttAccount::new(user, hash));
        let accounts: Vec<_> = accounts.collect::<Result<_, _>>().map_err(ApiError::usage)?;
        cx.control()?.topics().put_mqtt_accounts(&accounts).await.map_err(ApiError::from)
    }
}

/// Remove a stored MQTT account, and disconnect the clients that used it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveMqttAccount {
    /// The user name.
    pub user: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RemovedMqttAccount {
    pub user: String,
    pub removed: bool,
}

impl ApiOperation for RemoveMqttAccount {
    const SPEC: Spec = Spec::new("remove_mqtt_account", Method::Delete, "mqtt/account", Admin).about("user");
    type Response = RemovedMqttAccount;

    async fn run(self, cx: &Context) -> Result<RemovedMqttAccount, ApiError> {
        if cx.control()?.topics().remove_mqtt_account(&self.user).await? {
            return Ok(RemovedMqttAccount { user: self.user, removed: true });
        }
        let message =
            format!("no account {:?}: run `phalanx mqtt account ls` to list the accounts", self.user);
        Err(ApiError::new(Code::NotFound, message))
    }
}

/// Add topic access rules. The request body is a mosquitto ACL file.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportTopicRules {}

impl ApiOperation for ImportTopicRules {
    const SPEC: Spec =
        Spec::post("import_topic_rules", "topics/rules/import", Admin).with_body(MQTT_FILE_BYTES_MAX);
    type Response = Vec<TopicRuleView>;

    async fn run(self, cx: &Context) -> Result<Vec<TopicRuleView>, ApiError> {
        let views: Vec<_> = parse_acl(&cx.body())?.iter().map(TopicRuleView::from).collect();
        let parameters =
            views.iter().cloned().map(|TopicRuleView { user, publish, subscribe, deny, filter, .. }| {
                RuleParameters {
                    filter,
                    client: None,
                    user,
                    worker: None,
                    workers: false,
                    publish,
                    subscribe,
                    deny,
                }
            });
        write_in_parts(cx, parameters.collect(), |rules| WriteTopicRules { rules }).await?;
        if views.iter().any(|view| view.filter.contains("%i")) {
            cx.warn(
                "%c was imported as %i, the ID that a client sends; as in mosquitto, a user can send any ID",
            );
        }
        Ok(views)
    }
}

/// Store one part of an import of rules.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::api) struct WriteTopicRules {
    rules: Vec<RuleParameters>,
}

impl ApiOperation for WriteTopicRules {
    const SPEC: Spec =
        Spec::post("write_topic_rules", "topics/rules", Admin).audited_as("import_topic_rules");
    type Response = ();

    fn subject(&self) -> String {
        format!("{} rules", self.rules.len())
    }

    async fn run(self, cx: &Context) -> Result<(), ApiError> {
        let rules: Vec<_> = self.rules.iter().map(RuleParameters::rule).collect::<Result<_, _>>()?;
        cx.control()?.topics().add_rules(&rules).await.map_err(ApiError::from)
    }
}

/// An MQTT client or an MQTT user.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MqttSubject {
    /// The client ID, as it is listed. The ID of a user's client starts with the user name and a colon.
    pub client: Option<String>,
    /// The user name, for all clients of the user.
    pub user: Option<String>,
}

impl MqttSubject {
    fn who(&self) -> Result<Who, ApiError> {
        match (self.client.clone(), self.user.clone()) {
            (Some(name), None) | (None, Some(name)) if !(1..=1_024).contains(&name.len()) => {
                Err(ApiError::usage("a client ID or user name needs 1 to 1024 bytes"))
            }
            (Some(id), None) => Ok(Who::Client(id)),
            (None, Some(name)) => Ok(Who::User(name)),
            _ => Err(ApiError::usage("give either client or user")),
        }
    }

    fn describe(&self) -> String {
        let user = || format!("user {}", self.user.as_deref().unwrap_or_default());
        self.client.as_ref().map_or_else(user, |id| format!("client {id}"))
    }
}

/// An MQTT client or user, and whether it is revoked.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MqttRevocation {
    pub client: Option<String>,
    pub user: Option<String>,
    pub revoked: bool,
}

/// List the revoked MQTT clients and users.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListMqttRevocations {}

impl ApiOperation for ListMqttRevocations {
    const SPEC: Spec = Spec::get("list_mqtt_revocations", "mqtt/revocations");
    type Response = Vec<MqttRevocation>;

    async fn run(self, cx: &Context) -> Result<Vec<MqttRevocation>, ApiError> {
        let view = |who| match who {
            Who::Client(id) => Some(MqttRevocation { client: Some(id), user: None, revoked: true }),
            Who::User(name) => Some(MqttRevocation { client: None, user: Some(name), revoked: true }),
            _ => None,
        };
        Ok(cx.control()?.topics().mqtt_revocations().into_iter().filter_map(view).collect())
    }
}

/// Disconnect an MQTT client or user, delete its sessions, and refuse it from now on.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct RevokeMqtt(pub MqttSubject);

impl ApiOperation for RevokeMqtt {
    const SPEC: Spec = Spec::new("revoke_mqtt", Method::Put, "mqtt/revocation", Admin);
    type Response = MqttRevocation;

    fn subject(&self) -> String {
        self.0.describe()
    }

    async fn run(self, cx: &Context) -> Result<MqttRevocation, ApiError> {
        let (who, topics) = (self.0.who()?, cx.control()?.topics());
        let id = self.0.client.as_deref().unwrap_or_default();
        let sessions =
            Responses::query(cx, |calls, node| async move { calls.mqtt_client_of(&node, id).await }).await?;
        topics.revoke_mqtt(&who).await?;
        for node in sessions.unreachable(cx).await.unwrap_or_default() {
            cx.warn(format!("{node} is unreachable, and applies the revocation only when it is back"));
        }
        if !id.is_empty() && sessions.received.iter().all(|(_, session)| session.is_none()) {
            cx.warn(format!(
                "revoked {id:?}, but no such client was found: the ID of a user's client is USER:ID, as \
                 `phalanx mqtt ls` shows it"
            ));
        }
        Ok(MqttRevocation { client: self.0.client, user: self.0.user, revoked: true })
    }
}

/// Lift the revocation of an MQTT client or user, whose credentials then work again.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReinstateMqtt(pub MqttSubject);

impl ApiOperation for ReinstateMqtt {
    const SPEC: Spec = Spec::new("reinstate_mqtt", Method::Delete, "mqtt/revocation", Admin);
    type Response = MqttRevocation;

    fn subject(&self) -> String {
        self.0.describe()
    }

    async fn run(self, cx: &Context) -> Result<MqttRevocation, ApiError> {
        if cx.control()?.topics().reinstate_mqtt(&self.0.who()?).await? {
            return Ok(MqttRevocation { client: self.0.client, user: self.0.user, revoked: false });
        }
        let message = format!("{} is not revoked: run `phalanx mqtt revocations`", self.0.describe());
        Err(ApiError::new(Code::NotFound, message))
    }
}
