//! Authentication of MQTT clients. Access rules apply only to the authenticated identity.

use std::sync::Arc;

use phalanx_base::ClusterSeal;
use phalanx_mqtt::{Connect, Identity, Refused, WorkerClient};

use super::passwords::{Holder, Passwords};

/// The method by which a listener authenticates MQTT clients.
#[derive(Clone)]
pub(super) enum AuthMethod {
    /// No authentication.
    None,
    /// A password derived from the cluster's current secrets.
    Password(Arc<dyn ClusterSeal>),
    /// A client certificate that TLS has verified.
    Certificate,
    /// The client runs on a worker, and is authenticated by that worker's link.
    Worker(WorkerClient),
}

impl AuthMethod {
    /// Authenticates a client from its CONNECT packet and the names in its certificate. The user name that it
    /// claims becomes part of the identity only if it is authenticated.
    pub(super) fn identity(&self, connect: &Connect, names: &[String]) -> Result<Identity, Refused> {
        let (id, user) = (&*connect.client_id, connect.user.as_deref().unwrap_or_default());
        let password = connect.password.as_deref().unwrap_or_default();
        let client_only = Identity { user: None, is_open: false };
        match self {
            Self::Worker(client) if client.id() == id => Ok(client_only),
            _ if WorkerClient::is_reserved(id) => Err(Refused::NotAuthorized),
            // Access rules do not apply on an open listener.
            Self::None => Ok(Identity { user: connect.user.clone(), is_open: true }),
            Self::Certificate if names.iter().any(|name| name == id) => Ok(client_only),
            Self::Password(seal) => {
                let passwords = Passwords::new(&**seal);
                if !id.is_empty() && passwords.verify(Holder::Client(id), password) {
                    Ok(client_only)
                } else if may_use_id(user, id) && passwords.verify(Holder::User(user), password) {
                    Ok(Identity { user: Some(user.to_owned()), is_open: false })
                } else {
                    Err(Refused::BadCredentials)
                }
            }
            Self::Certificate | Self::Worker(_) => Err(Refused::BadCredentials),
        }
    }
}

/// Returns whether a user's client may use this ID: it must be empty or start with the user name and a colon.
/// Otherwise users could take over other clients' connections and topics.
fn may_use_id(user: &str, id: &str) -> bool {
    !user.is_empty() && (id.is_empty() || id.split_once(':').is_some_and(|(owner, _)| owner == user))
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

    #[test]
    fn user_name_counts_only_when_authenticated() {
        let passwords = Passwords::new(&FakeSeal(1));
        let (device, anna) =
            (passwords.derive(Holder::Client("device")), passwords.derive(Holder::User("anna")));
        let identity = |auth: &AuthMethod, id, user, password: &str| {
            auth.identity(&connect(id, user, password), &["device".to_owned()]).map(|identity| identity.user)
        };
        let auth = AuthMethod::Password(Arc::new(FakeSeal(1)));
        assert_eq!(
            identity(&auth, "device", "anna", &device),
            Ok(None),
            "a client's password must not authenticate the user name"
        );
        assert_eq!(identity(&AuthMethod::Certificate, "device", "anna", ""), Ok(None));
        assert_eq!(identity(&AuthMethod::Certificate, "other", "anna", ""), Err(Refused::BadCredentials));
        for id in ["", "anna:", "anna:phone", "anna:a:b"] {
            assert_eq!(identity(&auth, id, "anna", &anna), Ok(Some("anna".to_owned())), "{id}");
        }
        for (id, user) in
            [("device", "anna"), ("anna", "anna"), ("admin:a", "anna"), ("admin:a", "admin"), ("", "")]
        {
            assert_eq!(
                identity(&auth, id, user, &anna),
                Err(Refused::BadCredentials),
                "client {id}, user {user}"
            );
        }
    }

    #[test]
    fn worker_client_ids_are_reserved() {
        let client = WorkerClient::new("w", 3).unwrap();
        let passwords = Passwords::new(&FakeSeal(1));
        let password = passwords.derive(Holder::Client(&client.id()));
        let worker = AuthMethod::Worker(client.clone());
        for auth in [AuthMethod::None, AuthMethod::Certificate, AuthMethod::Password(Arc::new(FakeSeal(1)))] {
            let identity = auth.identity(&connect(&client.id(), "w", &password), &[client.id()]);
            assert_eq!(identity, Err(Refused::NotAuthorized));
        }
        assert_eq!(worker.identity(&connect(&client.id(), "w", ""), &[]), Ok(Identity::default()));
        for id in ["$workers/w/4", "$workers/v/3", "w", ""] {
            assert!(worker.identity(&connect(id, "w", ""), &[]).is_err(), "{id}");
        }
    }
}
