//! Operations on MQTT clients.

mod access;
mod files;

use phalanx::NodeId;
use phalanx::OperatorRole::Admin;
use phalanx_base::sorted::SharedSort;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::access::{
    ImportMqttAccounts, ImportTopicRules, ImportedMqttAccounts, ListMqttAccounts, ListMqttRevocations,
    MQTT_FILE_BYTES_MAX, MqttAccountView, MqttRevocation, MqttSubject, ReinstateMqtt, RemoveMqttAccount,
    RemovedMqttAccount, RevokeMqtt,
};
pub(super) use self::access::{WriteMqttAccounts, WriteTopicRules};
use super::topics::controls::{Responses, check_complete, sort_and_limit};
use super::{ApiOperation, Context, Entry, Notice, Spec};
use crate::calls::unexpected;
use crate::forms::{ApiError, Code, time};
use crate::mqtt::{MqttReply, MqttRequest};
use crate::{Calls, Failure, MqttClient};

pub(super) const OPERATIONS: &[Entry] = &[
    Entry::of::<ListMqttClients>(),
    Entry::of::<DescribeMqttClient>(),
    Entry::of::<KickMqttClient>(),
    Entry::of::<ShowMqttPassword>(),
    Entry::of::<ShowMqttUserPassword>(),
    Entry::of::<ListMqttAccounts>(),
    Entry::of::<ImportMqttAccounts>(),
    Entry::of::<RemoveMqttAccount>(),
    Entry::of::<ImportTopicRules>(),
    Entry::of::<ListMqttRevocations>(),
    Entry::of::<RevokeMqtt>(),
    Entry::of::<ReinstateMqtt>(),
];

/// A client's session on one control node.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MqttSessionView {
    pub node: String,
    pub user: Option<String>,
    /// Null while the client is disconnected.
    pub connection: Option<MqttConnectionView>,
    pub session_expiry_seconds: u32,
    /// Whether the session survives a crash or restart of the control nodes. Null before version 0.1.13.
    pub durable: Option<bool>,
    /// Whether messages for the session are refused, because its queue has outgrown its share. Null if unknown.
    pub held: Option<bool>,
    pub subscriptions: u64,
    pub queued: u64,
    pub queued_bytes: u64,
    /// The number of messages that were sent to the client and not yet acknowledged.
    pub in_flight: u64,
    /// The number of messages that were dropped because the client's queue was full.
    pub lost: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MqttConnectionView {
    pub address: String,
    /// The MQTT protocol version: 3.1.1 or 5.
    pub version: String,
    pub since: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MqttClientView {
    pub client: String,
    #[serde(flatten)]
    pub session: MqttSessionView,
}

impl MqttClientView {
    /// Returns the view of a client whose session is on the control node `node`.
    #[must_use]
    pub fn new(node: &NodeId, client: MqttClient) -> Self {
        let session = MqttSessionView {
            node: node.to_string(),
            user: client.user,
            connection: client.connection.map(|connection| MqttConnectionView {
                address: connection.address.to_string(),
                version: connection.version,
                since: time(connection.since_unix_ms),
            }),
            session_expiry_seconds: client.session_expiry_seconds,
            durable: None,
            held: None,
            subscriptions: client.subscriptions,
            queued: client.queued,
            queued_bytes: client.queued_bytes,
            in_flight: client.in_flight,
            lost: client.lost,
        };
        Self { client: client.id, session }
    }
}

/// List the MQTT clients of all control nodes, sorted by ID.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListMqttClients {
    /// The pagination cursor: only clients whose IDs sort after this one.
    pub after: Option<String>,
    /// The number of rows per page, which never splits a client's sessions. Defaults to 100, and is at most 1000.
    pub limit: Option<usize>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MqttClientList {
    pub clients: Vec<MqttClientView>,
    /// The control nodes that are down or did not respond, so that their clients are not listed.
    pub silent: Vec<String>,
}

impl ApiOperation for ListMqttClients {
    // The CLI's list is not paged, and its size is not bounded.
    const SPEC: Spec = Spec::get("list_mqtt_clients", "mqtt/clients").in_caller();
    type Response = MqttClientList;

    async fn run(self, cx: &Context) -> Result<MqttClientList, ApiError> {
        let responses = Responses::query(cx, |calls, node| self.fetch(calls, node)).await?;
        let responses = responses.skip_unsupported(|text| cx.warn(text))?;
        let silent = responses.unreachable(cx).await?;
        let mut clients: Vec<_> = responses.received.into_iter().flat_map(|(_, clients)| clients).collect();
        clients.shared_sort_by(|one, other| one.session.node.cmp(&other.session.node));
        let has_more = sort_and_limit(&mut clients, self.limit, |view| &view.client);
        let next = clients.last().filter(|_| has_more).map(|last| last.client.clone());
        cx.notify(Notice::Page { total: None, next });
        Ok(MqttClientList { clients, silent })
    }
}

impl ListMqttClients {
    /// Fetches one node's clients, until there are more than fit the page.
    async fn fetch(&self, calls: Calls, node: NodeId) -> Result<Vec<MqttClientView>, Failure> {
        let mut clients: Vec<MqttClientView> = Vec::new();
        while self.limit.is_none_or(|limit| clients.len() <= limit) {
            let after = clients.last().map(|last| &last.client).or(self.after.as_ref()).cloned();
            let page = fetch_page(&calls, &node, None, after).await?;
            if page.is_empty() {
                break;
            }
            clients.extend(page);
        }
        Ok(clients)
    }
}

/// Fetches one page of a node's clients, or `only` one of them.
async fn fetch_page(
    calls: &Calls,
    node: &NodeId,
    only: Option<String>,
    after: Option<String>,
) -> Result<Vec<MqttClientView>, Failure> {
    let fetch = async |request| match calls.request_mqtt(node, request).await? {
        MqttReply::Sessions(page) => Ok(page),
        _ => Err(unexpected()),
    };
    let page = fetch(MqttRequest::Sessions { only: only.clone(), after: after.clone() }).await?;
    let held = match page.iter().any(|(client, durable)| *durable && client.queued > 0) {
        true => fetch(MqttRequest::Held { only, after }).await.ok(),
        false => Some(Vec::new()),
    };
    let view = |(client, durable)| {
        let mut view = MqttClientView::new(node, client);
        view.session.durable = Some(durable);
        view.session.held = held.as_ref().map(|held| held.iter().any(|it| it.0.id == view.client));
        view
    };
    Ok(page.into_iter().map(view).collect())
}

fn not_found(client: &str) -> ApiError {
    let message =
        format!("no control node has an MQTT client {client:?}: run `phalanx mqtt ls` to list the clients");
    ApiError::new(Code::NotFound, message)
}

/// Get an MQTT client's sessions.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DescribeMqttClient {
    /// The MQTT client ID.
    pub client: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MqttClientDescription {
    pub client: String,
    pub sessions: Vec<MqttSessionView>,
    /// The control nodes that are down or did not respond, and may have further sessions.
    pub silent: Vec<String>,
}

impl ApiOperation for DescribeMqttClient {
    const SPEC: Spec = Spec::get("describe_mqtt_client", "mqtt/client");
    type Response = MqttClientDescription;

    async fn run(self, cx: &Context) -> Result<MqttClientDescription, ApiError> {
        let id = self.client.as_str();
        let responses = Responses::query(cx, |calls, node| async move {
            fetch_page(&calls, &node, Some(id.to_owned()), None).await
        });
        let responses = responses.await?.skip_unsupported(|text| cx.warn(text))?;
        let (silent, received) = (responses.unreachable(cx).await?, responses.received.into_iter());
        let sessions: Vec<_> = received.flat_map(|(_, page)| page).map(|view| view.session).collect();
        if sessions.is_empty() {
            check_complete(&silent)?;
            return Err(not_found(id));
        }
        Ok(MqttClientDescription { client: self.client, sessions, silent })
    }
}

/// Disconnect an MQTT client, or delete its session if it is not connected.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KickMqttClient {
    /// The MQTT client ID.
    pub client: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct KickedMqttClient {
    pub client: String,
    pub kicked: bool,
    /// The control nodes that had a session of the client.
    pub nodes: Vec<String>,
}

impl ApiOperation for KickMqttClient {
    const SPEC: Spec =
        Spec::post("kick_mqtt_client", "mqtt/client/kick", Admin).audited_as("kick_client").about("client");
    type Response = KickedMqttClient;

    async fn run(self, cx: &Context) -> Result<KickedMqttClient, ApiError> {
        let id = self.client.as_str();
        let responses =
            Responses::query(cx, |calls, node| async move { calls.kick_mqtt_client_of(&node, id).await });
        let responses = responses.await?.skip_unsupported(|text| cx.warn(text))?;
        check_complete(&responses.silent())?;
        let found = responses.received.iter().filter(|(_, was_found)| *was_found);
        let nodes: Vec<String> = found.map(|(node, _)| node.to_string()).collect();
        if nodes.is_empty() {
            return Err(not_found(id));
        }
        Ok(KickedMqttClient { client: self.client, kicked: true, nodes })
    }
}

/// The password of a `client` or of a `user`. It is the same on every control node.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct MqttCredentials {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    pub password: String,
}

phalanx_base::opaque_debug!(MqttCredentials);

/// Get the password for an MQTT client ID.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ShowMqttPassword {
    /// The MQTT client ID.
    pub client: String,
}

impl ApiOperation for ShowMqttPassword {
    const SPEC: Spec = Spec::post("show_mqtt_password", "mqtt/client/password", Admin)
        .audited_as("show_password")
        .credential()
        .about("client");
    type Response = MqttCredentials;

    async fn run(self, cx: &Context) -> Result<MqttCredentials, ApiError> {
        let password = cx.mqtt_password(&self.client).await?;
        Ok(MqttCredentials { client: Some(self.client), user: None, password })
    }
}

/// Get the password for an MQTT user.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ShowMqttUserPassword {
    /// The user's name, without a colon.
    pub user: String,
}

/// Validates the name of an MQTT user.
///
/// # Errors
/// Fails if the name is empty or has a colon, which separates it from the rest of a client ID.
pub fn user_name(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.contains(':') {
        Err("use a name without a colon")
    } else {
        Ok(text.to_owned())
    }
}

impl ApiOperation for ShowMqttUserPassword {
    const SPEC: Spec = Spec::post("show_mqtt_user_password", "mqtt/user/password", Admin)
        .audited_as("show_user_password")
        .credential()
        .about("user");
    type Response = MqttCredentials;

    async fn run(self, cx: &Context) -> Result<MqttCredentials, ApiError> {
        let user = user_name(&self.user).map_err(|error| ApiError::usage(format!("user: {error}")))?;
        let password = cx.mqtt_user_password(&user).await?;
        Ok(MqttCredentials { client: None, user: Some(user), password })
    }
}
