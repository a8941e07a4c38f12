//! Authentication of MQTT clients. Access rules apply only to the authenticated identity.

use std::sync::Arc;

use phalanx_base::ClusterSeal;
use phalanx_mqtt::{Connect, Identity, Refused, WorkerClient};

use super::accounts::{Login, USER_BYTES_MAX};
use super::certificate::Names;
use super::passwords::{Holder, Passwords};
use crate::ServiceContext;

/// The code for a refused client, and the reason for the log.
pub(super) type Denial = (Refused, &'static str);

const WRONG_PASSWORD: Denial =
    (Refused::BadCredentials, "refused a client with a wrong user name or password");
const WRONG_ID: Denial = (
    Refused::BadCredentials,
    "refused a client whose ID is not a name in its certificate; change the ID, or set \
     mqtt-certificate-users",
);
const NO_COMMON_NAME: Denial =
    (Refused::BadCredentials, "refused a client whose certificate has no single, readable common name");
const RESERVED: Denial = (Refused::NotAuthorized, "refused a client whose ID is reserved for workers");
const NOT_SYNCED: Denial =
    (Refused::Unavailable, "refused a client because this node has not yet received the stored accounts");

/// The method by which a listener authenticates MQTT clients.
#[derive(Clone)]
pub(super) enum AuthMethod {
    /// No authentication.
    None,
    /// A password that is derived from the cluster's current secrets, or that of a stored account.
    Password(Arc<dyn ClusterSeal>),
    /// A client certificate that TLS has verified, and that names the client ID.
    Certificate,
    /// A client certificate that TLS has verified, and whose common name is the user name.
    CertificateUser,
    /// The client runs on a worker, and is authenticated by that worker's link.
    Worker(WorkerClient),
}

impl AuthMethod {
    /// Authenticates a client, and [qualifies](qualify) its ID if it authenticates as a user.
    pub(super) async fn authenticate(
        &self,
        context: &ServiceContext,
        connect: &mut Connect,
        names: &Names,
    ) -> Result<(Identity, Option<Login>), Denial> {
        let (identity, login) = match (self.identity(connect, names), &connect.user) {
            (Err(WRONG_PASSWORD), Some(user)) => {
                let (password, entropy) = (connect.password.clone(), &*context.environment.entropy);
                let accounts = &context.mqtt_accounts;
                let login =
                    accounts.verify(user, password.unwrap_or_default(), &*context.spawn, entropy).await;
                let status = *context.records.status().borrow();
                let denial = if status.has_settled { WRONG_PASSWORD } else { NOT_SYNCED };
                (Identity { user: Some(user.clone()), is_open: false }, Some(login.ok_or(denial)?))
            }
            (identity, _) => (identity?, None),
        };
        if let Identity { user: Some(user), is_open: false } = &identity {
            qualify(user, &mut connect.client_id)?;
        }
        Ok((identity, login))
    }

    /// Authenticates a client without the stored accounts. The user name that it claims becomes part of the
    /// identity only if it is authenticated.
    fn identity(&self, connect: &Connect, names: &Names) -> Result<Identity, Denial> {
        let (id, user) = (&*connect.client_id, connect.user.as_deref().unwrap_or_default());
        let password = connect.password.as_deref().unwrap_or_default();
        let client_only = Identity { user: None, is_open: false };
        let as_user = |user: &str| Identity { user: Some(user.to_owned()), is_open: false };
        match self {
            Self::Worker(client) if client.id() == id => Ok(client_only),
            _ if WorkerClient::is_reserved(id) => Err(RESERVED),
            Self::Worker(_) => Err(RESERVED),
            // Access rules do not apply on an open listener.
            Self::None => Ok(Identity { user: connect.user.clone(), is_open: true }),
            Self::Certificate if names.has_client(id) => Ok(client_only),
            Self::Certificate => Err(WRONG_ID),
            Self::CertificateUser => {
                let name = names.common.as_deref().filter(|name| name.len() <= USER_BYTES_MAX);
                name.map(as_user).ok_or(NO_COMMON_NAME)
            }
            Self::Password(seal) => {
                let passwords = Passwords::new(&**seal);
                let is_name = !user.is_empty() && !user.contains(':');
                if !id.is_empty() && passwords.verify(Holder::Client(id), password) {
                    Ok(client_only)
                } else if is_name && passwords.verify(Holder::User(user), password) {
                    Ok(as_user(user))
                } else {
                    Err(WRONG_PASSWORD)
                }
            }
        }
    }
}

/// Prefixes a client ID with the user name and a colon, unless it has that prefix or is to be assigned. A
/// user can choose any ID, and could otherwise take over the connections, sessions and topics of other
/// clients.
fn qualify(user: &str, id: &mut String) -> Result<(), Denial> {
    let prefix = format!("{user}:");
    if !id.is_empty() && !id.starts_with(&prefix) {
        id.insert_str(0, &prefix);
    }
    if WorkerClient::is_reserved(&prefix) { Err(RESERVED) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use phalanx_mqtt::{Decoder, Packet};

    use super::super::passwords::tests::FakeSeal;
    use super::*;

    fn connect(id: &str, user: &str, password: &str) -> Connect {
        let text = |text: &str| [&[0, u8::try_from(text.len()).unwrap()], text.as_bytes()].concat();
        let body =
            [&text("MQTT")[..], &[4, 0b1100_0010, 0, 60], &text(id), &text(user), &text(password)].concat();
        let packet = [&[0x10, u8::try_from(body.len()).unwrap()], &body[..]].concat();
        let decoded = Decoder::new().decode(&mut BytesMut::from(&packet[..]));
        let Ok(Some(Packet::Connect(connect))) = decoded else { panic!("{decoded:?}") };
        assert_eq!(connect.password, Some(Bytes::copy_from_slice(password.as_bytes())));
        *connect
    }

    fn names(dns: &[&str], common: &str) -> Names {
        Names { dns: dns.iter().map(|name| (*name).to_owned()).collect(), common: Some(common.to_owned()) }
    }

    #[test]
    fn user_name_counts_only_when_authenticated() {
        let passwords = Passwords::new(&FakeSeal(1));
        let (device, anna) =
            (passwords.derive(Holder::Client("device")), passwords.derive(Holder::User("anna")));
        let auth = AuthMethod::Password(Arc::new(FakeSeal(1)));
        let user = |id, user, password: &str| {
            auth.identity(&connect(id, user, password), &Names::default()).map(|identity| identity.user)
        };
        assert_eq!(user("device", "anna", &device), Ok(None));
        assert_eq!(user("device", "anna", &anna), Ok(Some("anna".to_owned())));
        assert_eq!(
            [user("admin:a", "admin", &anna), user("", "", &anna)],
            [const { Err(WRONG_PASSWORD) }; 2]
        );
    }

    #[test]
    fn certificate_names_the_client_or_its_user() {
        let user =
            |auth: AuthMethod, id, names| auth.identity(&connect(id, "anna", ""), &names).map(|it| it.user);
        assert_eq!(user(AuthMethod::Certificate, "a", names(&["a"], "b")), Ok(None));
        assert_eq!(user(AuthMethod::Certificate, "b", names(&["a"], "b")), Err(WRONG_ID));
        assert_eq!(user(AuthMethod::Certificate, "b", names(&[], "b")), Ok(None));
        assert_eq!(user(AuthMethod::CertificateUser, "c", names(&["a"], "b")), Ok(Some("b".to_owned())));
        assert_eq!(user(AuthMethod::CertificateUser, "c", Names::default()), Err(NO_COMMON_NAME));
    }

    #[test]
    fn ids_of_a_user_stay_in_its_namespace() {
        for (id, qualified) in [("", ""), ("a", "anna:a"), ("anna:a", "anna:a"), ("bob:a", "anna:bob:a")] {
            let mut id = id.to_owned();
            assert_eq!((qualify("anna", &mut id), &*id), (Ok(()), qualified));
        }
        assert_eq!(qualify("$workers/w", &mut String::new()), Err(RESERVED));
    }

    #[test]
    fn worker_client_ids_are_reserved() {
        let client = WorkerClient::new("w", 3).unwrap();
        let password = Passwords::new(&FakeSeal(1)).derive(Holder::Client(&client.id()));
        let (worker, names) = (AuthMethod::Worker(client.clone()), names(&[], &client.id()));
        for auth in [AuthMethod::None, AuthMethod::Certificate, AuthMethod::Password(Arc::new(FakeSeal(1)))] {
            assert_eq!(auth.identity(&connect(&client.id(), "w", &password), &names), Err(RESERVED));
        }
        assert_eq!(worker.identity(&connect(&client.id(), "w", ""), &names), Ok(Identity::default()));
        for id in ["$workers/w/4", "$workers/v/3", "w", ""] {
            assert!(worker.identity(&connect(id, "w", ""), &names).is_err(), "{id}");
        }
    }
}
