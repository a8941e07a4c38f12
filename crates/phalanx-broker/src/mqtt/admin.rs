//! The API for managing MQTT listeners, clients, passwords and access rules.

use std::net::SocketAddr;
use std::time::Duration;

use phalanx_mqtt::{ClientInfo, Rule, Who};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::rules::{RuleChangeError, RuleTable};
use super::{Holder, Input, Mqtt, MqttAccount, MqttError, Passwords, listen};
use crate::Topics;

/// The maximum number of clients per page.
const PAGE_MAX: usize = 1_000;

/// How long a stopping node waits for its MQTT clients to move away. The clients are disconnected within 25
/// seconds, and their sessions then move as fast as other nodes accept them.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(40);

impl Topics {
    /// Starts a listener for MQTT 3.1, 3.1.1 and 5 clients that runs until this control node stops. Returns
    /// its local address. A node can have several listeners.
    ///
    /// If [access rules](Self::rules) apply, the listener first fetches them from the other control nodes,
    /// which takes at most five seconds.
    ///
    /// ```no_run
    /// # use phalanx_broker::{Mqtt, Topics};
    /// # async fn example(topics: Topics) -> Result<(), Box<dyn std::error::Error>> {
    /// let address = topics.listen_mqtt(Mqtt::tcp("127.0.0.1:1883".parse()?).open()).await?;
    /// println!("mosquitto_sub -h {} -p {} -t 'plant/+/heat'", address.ip(), address.port());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`MqttError`] if the settings are invalid or the address cannot be bound.
    pub async fn listen_mqtt(&self, mqtt: Mqtt) -> Result<SocketAddr, MqttError> {
        listen(self.0.context(), self.0.clone(), &mqtt).await
    }

    /// Like [`listen_mqtt`](Self::listen_mqtt), but accepts clients from `network`. For the simulator, whose
    /// nodes have no TCP. It is unsupported, and may change in any release.
    #[doc(hidden)]
    pub async fn listen_mqtt_on(
        &self,
        network: std::sync::Arc<dyn phalanx_transport::Network>,
        mqtt: Mqtt,
    ) -> Result<SocketAddr, MqttError> {
        let mut context = self.0.context().clone();
        context.environment.network = network;
        listen(&context, self.0.clone(), &mqtt).await
    }

    /// Returns whether this node has an MQTT listener and accepts new clients. It is unsupported, and may change
    /// in any release.
    #[doc(hidden)]
    pub async fn is_serving_mqtt(&self) -> bool {
        let has_listener = *self.0.context().has_listener.borrow();
        has_listener && self.query(Input::IsServing).await
    }

    /// Returns one page of this node's MQTT clients, sorted by ID and starting after `after`. An empty page
    /// marks the end.
    pub async fn mqtt_clients(&self, after: Option<&str>) -> Vec<ClientInfo> {
        let after = after.map(str::to_owned);
        self.query(|reply| Input::List { after, max: PAGE_MAX, reply }).await
    }

    /// Returns the MQTT client with this ID, if it is connected to this node or has a session here.
    pub async fn mqtt_client(&self, id: &str) -> Option<ClientInfo> {
        self.query(|reply| Input::Find(id.to_owned(), reply)).await
    }

    /// Disconnects an MQTT client of this node and discards its queued messages. Returns whether the client
    /// existed. The client can reconnect; [revoke](Self::revoke_mqtt) it to keep it out.
    pub async fn kick_mqtt_client(&self, id: &str) -> bool {
        self.query(|reply| Input::Kick(id.to_owned(), reply)).await
    }

    /// Returns the password for the MQTT client `id`. It is the same on all control nodes until the cluster's
    /// secret changes. It works for this ID only, with any user name. It does not authenticate the user name,
    /// so rules for [users](phalanx_mqtt::Who::User) do not apply.
    #[must_use]
    pub fn mqtt_password(&self, id: &str) -> String {
        Passwords::new(&*self.0.context().seal).derive(Holder::Client(id))
    }

    /// Returns the password for an MQTT user. It admits all of the user's clients, with the access that the
    /// rules for this [user](phalanx_mqtt::Who::User) allow. The cluster knows each under an ID that starts
    /// with the user name and a colon, as in `anna:phone`, and adds that prefix if it is missing. User names
    /// cannot contain a colon.
    #[must_use]
    pub fn mqtt_user_password(&self, user: &str) -> String {
        Passwords::new(&*self.0.context().seal).derive(Holder::User(user))
    }

    /// Disconnects all clients in batches, while other control nodes can still take over their sessions and
    /// wills. Does not wait for clients that are not reading.
    pub(crate) async fn disconnect_clients(&self) {
        let _ = timeout(DISCONNECT_TIMEOUT, self.query(Input::Stop)).await;
    }

    /// Returns this node's copy of the access rules for MQTT clients. In addition, every client may use the
    /// topics under `clients/<its ID>/`.
    pub async fn rules(&self) -> Vec<Rule> {
        self.rule_table().list()
    }

    /// Adds an access rule on all control nodes. Returns once it is committed to the cluster state.
    ///
    /// # Errors
    /// Returns [`RuleChangeError`] if the rule cannot be committed, for example without a quorum.
    pub async fn allow(&self, rule: &Rule) -> Result<(), RuleChangeError> {
        self.add_rules(std::slice::from_ref(rule)).await
    }

    /// Adds several access rules, the [denials](Rule::deny) first.
    ///
    /// # Errors
    /// Returns [`RuleChangeError`] without a quorum. Some rules may have been added, and the call can be repeated.
    pub async fn add_rules(&self, rules: &[Rule]) -> Result<(), RuleChangeError> {
        self.rule_table().add(rules).await
    }

    /// Removes a rule identical to one added with [`allow`](Self::allow), and returns whether it existed.
    /// This also affects messages that are already queued.
    ///
    /// # Errors
    /// Returns [`RuleChangeError`] if the removal cannot be committed, for example without a quorum.
    pub async fn revoke(&self, rule: &Rule) -> Result<bool, RuleChangeError> {
        self.rule_table().revoke(rule).await
    }

    /// Stores accounts, with which MQTT clients authenticate as users. An account replaces that of the same
    /// user. If its hash differs, the clients that used the old one are disconnected.
    ///
    /// # Errors
    /// Returns [`RuleChangeError`] without a quorum. Some accounts may have been stored, and the call can be repeated.
    pub async fn put_mqtt_accounts(&self, accounts: &[MqttAccount]) -> Result<(), RuleChangeError> {
        self.rule_table().put_accounts(accounts).await
    }

    /// Returns this node's copy of the stored accounts, sorted by user name.
    #[must_use]
    pub fn mqtt_accounts(&self) -> Vec<MqttAccount> {
        self.rule_table().accounts()
    }

    /// Removes a stored account, and disconnects the clients that used it. Returns whether it existed.
    ///
    /// # Errors
    /// Returns [`RuleChangeError`] if the removal cannot be committed, for example without a quorum.
    pub async fn remove_mqtt_account(&self, user: &str) -> Result<bool, RuleChangeError> {
        self.rule_table().remove_account(user).await
    }

    /// Revokes a [client](Who::Client) or a [user](Who::User), whatever credential it has. All control nodes
    /// disconnect it, discard its sessions and wills, and refuse it from now on.
    ///
    /// # Errors
    /// Returns [`RuleChangeError`] for another [`Who`], or without a quorum.
    pub async fn revoke_mqtt(&self, who: &Who) -> Result<(), RuleChangeError> {
        self.rule_table().set_revoked(who, true).await.map(drop)
    }

    /// Lifts a [revocation](Self::revoke_mqtt). Returns whether it existed.
    ///
    /// # Errors
    /// Returns [`RuleChangeError`] if the change cannot be committed, for example without a quorum.
    pub async fn reinstate_mqtt(&self, who: &Who) -> Result<bool, RuleChangeError> {
        self.rule_table().set_revoked(who, false).await
    }

    /// Returns this node's copy of the revoked clients and users, sorted.
    #[must_use]
    pub fn mqtt_revocations(&self) -> Vec<Who> {
        self.rule_table().revoked()
    }

    fn rule_table(&self) -> RuleTable {
        RuleTable::new(self.0.context().records.clone())
    }

    /// Sends a request to the broker. Returns the default value if the service is not running.
    async fn query<T: Default>(&self, request: impl FnOnce(oneshot::Sender<T>) -> Input) -> T {
        let (reply, response) = oneshot::channel();
        if self.0.is_in_use() && self.0.send(request(reply).into()).await.is_ok() {
            return response.await.unwrap_or_default();
        }
        T::default()
    }
}
