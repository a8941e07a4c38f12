//! Tests of MQTT clients on real sockets. The protocol logic is tested in `phalanx-mqtt`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_mqtt::{Action as TopicAction, Rule as TopicRule, Who};
use phalanx_transport::{ByteStream, Secret, SystemEntropy};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::auth::AuthMethod;
use super::connection::Acceptor;
use super::slots::ConnectionSlots;
use crate::tests::{Control, cluster, setup};
use crate::{Mqtt, MqttAccount, MqttError, Topic};

/// A timeout that is long enough for any step on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

const ACCEPTED: u8 = 0;
const BAD_CREDENTIALS: u8 = 4;
const NOT_AUTHORIZED: u8 = 5;

pub(super) async fn control() -> Control {
    let secret = Secret::generate(&SystemEntropy::new());
    Control::start(setup(&secret, "c"), &[], 1).await
}

pub(super) fn loopback() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

/// A minimal MQTT 3.1.1 client that reads and writes raw bytes.
struct Device(Box<dyn ByteStream>);

fn text(text: &str) -> Vec<u8> {
    [&[0, u8::try_from(text.len()).unwrap()], text.as_bytes()].concat()
}

fn packet(first: u8, body: &[u8]) -> Vec<u8> {
    [&[first, u8::try_from(body.len()).unwrap()], body].concat()
}

impl Device {
    async fn tcp(address: SocketAddr) -> Self {
        Self(Box::new(TcpStream::connect(address).await.unwrap()))
    }

    /// Sends CONNECT and returns the CONNACK code.
    async fn connect(&mut self, id: &str, password: Option<&str>) -> u8 {
        let flags = if password.is_some() { 0b1100_0010 } else { 0b10 };
        let mut body = [&text("MQTT")[..], &[4, flags, 0, 60], &text(id)].concat();
        if let Some(password) = password {
            body.extend([text("anna"), text(password)].concat());
        }
        self.0.write_all(&packet(0x10, &body)).await.unwrap();
        let [0x20, 2, _, code] = *self.read(4).await else { panic!("no CONNACK") };
        code
    }

    /// Sends CONNECT with a will, and asserts that it is accepted.
    async fn connect_with_will(&mut self, id: &str, topic: &str, payload: &str) {
        let body = [&text("MQTT")[..], &[4, 0b110, 0, 60], &text(id), &text(topic), &text(payload)].concat();
        self.0.write_all(&packet(0x10, &body)).await.unwrap();
        assert_eq!(self.read(4).await, [0x20, 2, 0, ACCEPTED]);
    }

    async fn read(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        timeout(TIMEOUT, self.0.read_exact(&mut bytes)).await.expect("a response should arrive").unwrap();
        bytes
    }

    /// Subscribes and returns the SUBACK code.
    async fn subscribe(&mut self, filter: &str) -> u8 {
        self.0.write_all(&packet(0x82, &[&[0, 1][..], &text(filter), &[0]].concat())).await.unwrap();
        let [0x90, 3, 0, 1, code] = *self.read(5).await else { panic!("no SUBACK") };
        code
    }

    async fn publish(&mut self, topic: &str, payload: &str) {
        self.0.write_all(&packet(0x30, &[&text(topic), payload.as_bytes()].concat())).await.unwrap();
    }

    /// Asserts that the next packet is the given QoS 0 message.
    async fn expect_message(&mut self, topic: &str, payload: &str) {
        let expected = packet(0x30, &[&text(topic), payload.as_bytes()].concat());
        assert_eq!(self.read(expected.len()).await, expected);
    }
}

#[tokio::test]
async fn mqtt_clients_and_applications_exchange_messages() {
    let control = control().await;
    let topics = control.topics();
    let address = topics.listen_mqtt(Mqtt::tcp(loopback()).open()).await.unwrap();
    let mut device = Device::tcp(address).await;
    assert_eq!(device.connect("device", None).await, ACCEPTED);
    assert_eq!(device.subscribe("plant/+/fan").await, 0);
    let raw = Topic::bytes("plant/#");
    let mut subscriber = topics.subscribe(&raw).await.unwrap();
    device.publish("plant/7/heat", "31").await;
    let message = timeout(TIMEOUT, subscriber.next()).await.unwrap().unwrap();
    assert_eq!((message.topic().as_str(), message.value().unwrap().as_ref()), ("plant/7/heat", &b"31"[..]));
    topics.publish("plant/7/fan", &raw, &Bytes::from_static(b"on")).await.unwrap();
    device.expect_message("plant/7/fan", "on").await;
    let clients = topics.mqtt_clients(None).await;
    assert_eq!((clients.len(), clients[0].id.as_str(), clients[0].subscriptions), (1, "device", 1));
    assert!(topics.mqtt_clients(Some("device")).await.is_empty());
    assert!(topics.kick_mqtt_client("device").await && !topics.kick_mqtt_client("other").await);
    assert_eq!(
        timeout(TIMEOUT, device.0.read(&mut [0; 8])).await.unwrap().unwrap(),
        0,
        "the connection must be closed"
    );
}

/// Serves a connection whose client has already sent `packets` and closed its side, as a node finds it after
/// a pause. Returns the response.
async fn serve_closed(control: &Control, packets: &[u8]) -> Vec<u8> {
    let (ours, mut theirs) = tokio::io::duplex(1_024);
    theirs.write_all(packets).await.unwrap();
    theirs.shutdown().await.unwrap();
    let (inbox, slots) = (control.topics().0.clone(), ConnectionSlots::global());
    let (connection, slot) = (inbox.next_connection(), slots.begin_handshake().await);
    let acceptor =
        Acceptor { proxies: Vec::new(), tls: None, web: None, auth: AuthMethod::None, slots, inbox };
    timeout(TIMEOUT, Arc::new(acceptor).serve(connection, Box::new(ours), loopback(), slot)).await.unwrap();
    let mut response = Vec::new();
    timeout(TIMEOUT, theirs.read_to_end(&mut response)).await.unwrap().unwrap();
    response
}

#[tokio::test]
async fn closed_connection_has_no_effect_unless_it_publishes() {
    let control = control().await;
    let address = control.topics().listen_mqtt(Mqtt::tcp(loopback()).open()).await.unwrap();
    let mut device = Device::tcp(address).await;
    assert_eq!(device.connect("device", None).await, ACCEPTED);
    assert_eq!(device.subscribe("t").await, 0);

    let connect = |id, flags| {
        packet(0x10, &[&text("MQTT")[..], &[4, flags, 0, 60], &text(id), &text("t"), &text("will")].concat())
    };
    let (persistent, clean) = (0b100, 0b110);
    assert!(serve_closed(&control, &connect("device", persistent)).await.is_empty());
    assert_eq!(serve_closed(&control, &connect("device", clean)).await, [0x20, 2, 0, ACCEPTED]);
    let publish = packet(0x30, &[&text("t")[..], b"21"].concat());
    serve_closed(&control, &[connect("sensor", clean), publish].concat()).await;
    // The device is still connected, and no will has preceded the message.
    device.expect_message("t", "21").await;
}

#[tokio::test]
async fn password_grants_own_topics_and_rules_grant_others() {
    let control = control().await;
    let topics = control.topics();
    let address = topics.listen_mqtt(Mqtt::tcp(loopback())).await.unwrap();
    let password = topics.mqtt_password("device");
    for (id, password) in [("device", None), ("other", Some(&*password)), ("device", Some("p1-")), ("", None)]
    {
        assert_eq!(Device::tcp(address).await.connect(id, password).await, BAD_CREDENTIALS, "{id}");
    }
    let mut device = Device::tcp(address).await;
    assert_eq!(device.connect("device", Some(&password)).await, ACCEPTED);
    assert_eq!(device.subscribe("clients/device/#").await, 0);
    device.publish("clients/device/a", "its own").await;
    device.expect_message("clients/device/a", "its own").await;
    assert_eq!(device.subscribe("plant/heat").await, 0x80);

    let rule = TopicRule::new(Who::Client("device".to_owned()), TopicAction::Both, "plant/#").unwrap();
    topics.allow(&rule).await.unwrap();
    assert_eq!(topics.rules().await, std::slice::from_ref(&rule));
    // Retry, because the rule reaches the service asynchronously.
    let allowed = async { while device.subscribe("plant/heat").await != 0 {} };
    timeout(TIMEOUT, allowed).await.unwrap();
    device.publish("plant/heat", "21").await;
    device.expect_message("plant/heat", "21").await;
    assert!(topics.revoke(&rule).await.unwrap() && !topics.revoke(&rule).await.unwrap());
}

#[tokio::test]
async fn user_rules_apply_only_to_authenticated_users() {
    let control = control().await;
    let topics = control.topics();
    let rule = TopicRule::new(Who::User("anna".to_owned()), TopicAction::Both, "plant/#").unwrap();
    topics.allow(&rule).await.unwrap();
    let address = topics.listen_mqtt(Mqtt::tcp(loopback())).await.unwrap();
    let (device, anna) = (topics.mqtt_password("device"), topics.mqtt_user_password("anna"));
    // Each client sends the user name `anna`, but only those with Anna's password get her permissions.
    for (id, password, code) in [("device", &device, 0x80), ("anna:phone", &anna, 0), ("", &anna, 0)] {
        let mut client = Device::tcp(address).await;
        assert_eq!(client.connect(id, Some(password)).await, ACCEPTED);
        assert_eq!(client.subscribe("plant/heat").await, code, "{id}");
    }
    // A user cannot take over the ID or the topics of another client.
    let (mut real, mut namesake) = (Device::tcp(address).await, Device::tcp(address).await);
    assert_eq!(real.connect("device", Some(&device)).await, ACCEPTED);
    assert_eq!(namesake.connect("device", Some(&anna)).await, ACCEPTED);
    assert_eq!(namesake.subscribe("clients/device/#").await, 0x80);
    assert_eq!(namesake.subscribe("clients/anna:device/#").await, 0);
    assert_eq!(real.subscribe("clients/device/#").await, 0);
}

#[tokio::test]
async fn stored_account_admits_clients_until_it_is_removed_or_revoked() {
    let control = control().await;
    let topics = control.topics();
    let address = topics.listen_mqtt(Mqtt::tcp(loopback())).await.unwrap();
    let connected = async || {
        let mut device = Device::tcp(address).await;
        assert_eq!(device.connect("phone", Some("secret")).await, ACCEPTED);
        device
    };
    let is_closed = async |mut device: Device| {
        timeout(TIMEOUT, device.0.read(&mut [0; 8])).await.unwrap().unwrap_or(0) == 0
    };
    let accounts = [MqttAccount::new("anna", super::hash::tests::HASHES[2]).unwrap()];
    topics.put_mqtt_accounts(&accounts).await.unwrap();
    assert_eq!(Device::tcp(address).await.connect("phone", Some("wrong")).await, BAD_CREDENTIALS);
    let mut device = connected().await;
    topics.put_mqtt_accounts(&accounts).await.unwrap();
    assert_eq!(device.subscribe("clients/anna:phone").await, 0, "a repeated import keeps the client");
    assert!(topics.remove_mqtt_account("anna").await.unwrap() && is_closed(device).await);
    assert_eq!(Device::tcp(address).await.connect("phone", Some("secret")).await, BAD_CREDENTIALS);

    topics.put_mqtt_accounts(&accounts).await.unwrap();
    let device = connected().await;
    topics.revoke_mqtt(&Who::User("anna".to_owned())).await.unwrap();
    assert!(is_closed(device).await);
    assert_eq!(Device::tcp(address).await.connect("tablet", Some("secret")).await, NOT_AUTHORIZED);
}

#[tokio::test]
async fn only_trusted_proxies_give_the_address() {
    let control = control().await;
    let topics = control.topics();
    for (proxy, is_trusted) in [("127.0.0.0/8", true), ("10.0.0.1", false)] {
        let mqtt = Mqtt::tcp(loopback()).trust_proxy(proxy.parse().unwrap());
        let mut device = Device::tcp(topics.listen_mqtt(mqtt).await.unwrap()).await;
        device.0.write_all(b"PROXY TCP4 10.0.0.7 10.0.0.1 4711 1883\r\n").await.unwrap();
        if is_trusted {
            assert_eq!(device.connect("a", Some(&topics.mqtt_password("a"))).await, ACCEPTED);
            let (address, _) = topics.mqtt_client("a").await.unwrap().connection.unwrap();
            assert_eq!(address.to_string(), "10.0.0.7:4711");
        } else {
            assert_eq!(timeout(TIMEOUT, device.0.read(&mut [0; 8])).await.unwrap().unwrap_or(0), 0);
        }
    }
}

#[test]
fn common_name_is_read_from_the_subject() {
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::OrganizationName, "o".repeat(300));
    params.distinguished_name.push(rcgen::DnType::CommonName, "Küche 7");
    let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
    assert!(super::certificate::Names::of(certificate.der()).has_client("Küche 7"));
}

#[tokio::test]
async fn new_node_loads_rules_before_accepting_clients() {
    let secret = Secret::generate(&SystemEntropy::new());
    let start =
        async |id, peers: Vec<SocketAddr>| Control::start(setup(&secret, id), &peers, peers.len() + 1).await;
    let first = start("c0", Vec::new()).await;
    let rule = TopicRule::new(Who::Anyone, TopicAction::Both, "plant/#").unwrap();
    first.topics().allow(&rule).await.unwrap();
    let fresh = start("c1", vec![first.local_addr()]).await;
    let topics = fresh.topics();
    let address = topics.listen_mqtt(Mqtt::tcp(loopback())).await.unwrap();
    let mut device = Device::tcp(address).await;
    assert_eq!(device.connect("device", Some(&topics.mqtt_password("device"))).await, ACCEPTED);
    assert_eq!(device.subscribe("plant/heat").await, 0);
}

#[tokio::test]
async fn stopping_node_publishes_its_clients_wills() {
    let [stays, ends] = cluster().await;
    let mut wills = stays.topics().subscribe(&Topic::bytes("wills/#")).await.unwrap();
    let address = ends.topics().listen_mqtt(Mqtt::tcp(loopback()).open()).await.unwrap();
    let mut device = Device::tcp(address).await;
    device.connect_with_will("device", "wills/device", "gone").await;
    ends.shutdown().await;
    let will = timeout(TIMEOUT, wills.next()).await.unwrap().unwrap();
    assert_eq!((will.topic().as_str(), &will.payload()[..]), ("wills/device", &b"gone"[..]));
    assert_eq!(
        timeout(TIMEOUT, device.0.read(&mut [0; 8])).await.unwrap().unwrap(),
        0,
        "the connection must be closed"
    );
}

/// Returns a certificate for `name` that `authority` has signed, and its key.
fn signed(authority: &rcgen::Issuer<'_, rcgen::KeyPair>, name: &str) -> (rcgen::Certificate, rcgen::KeyPair) {
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = rcgen::CertificateParams::new(vec![name.to_owned()]).unwrap();
    (certificate.signed_by(&key, authority).unwrap(), key)
}

#[tokio::test]
async fn client_certificate_determines_client_id() {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut authority = rcgen::CertificateParams::new(Vec::<String>::new()).unwrap();
    authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let root = authority.self_signed(&key).unwrap();
    let issuer = rcgen::Issuer::new(authority, key);
    let ((server, server_key), (client, client_key)) =
        (signed(&issuer, "localhost"), signed(&issuer, "device"));

    let control = control().await;
    // An invalid CA certificate does not affect the valid ones.
    let damaged = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    let authorities = format!("{damaged}{}", root.pem());
    let mqtt =
        Mqtt::tls(loopback(), server.pem(), server_key.serialize_pem()).client_authorities(authorities);
    let address = control.topics().listen_mqtt(mqtt).await.unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(root.der().clone()).unwrap();
    let provider = Arc::new(phalanx_base::crypto::provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let key = rustls::pki_types::PrivateKeyDer::Pkcs8(client_key.serialize_der().into());
    let config =
        config.with_root_certificates(roots).with_client_auth_cert(vec![client.der().clone()], key).unwrap();
    let connector = TlsConnector::from(Arc::new(config));
    for (id, code) in [("other", BAD_CREDENTIALS), ("device", ACCEPTED)] {
        let stream = TcpStream::connect(address).await.unwrap();
        let name = ServerName::try_from("localhost").unwrap();
        let mut device = Device(Box::new(connector.connect(name, stream).await.unwrap()));
        assert_eq!(device.connect(id, None).await, code);
    }
}

/// Connects and returns the node's certificate, or `None` if `authority` did not sign it.
async fn server_certificate(authority: &rcgen::Certificate, address: SocketAddr) -> Option<Vec<u8>> {
    let mut roots = RootCertStore::empty();
    roots.add(authority.der().clone()).unwrap();
    let provider = Arc::new(phalanx_base::crypto::provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let connector = TlsConnector::from(Arc::new(config.with_root_certificates(roots).with_no_client_auth()));
    let stream = TcpStream::connect(address).await.unwrap();
    let stream = connector.connect(ServerName::try_from("localhost").unwrap(), stream).await.ok()?;
    Some(stream.get_ref().1.peer_certificates()?[0].to_vec())
}

#[tokio::test]
async fn certificate_is_renewed_while_listening() {
    let own = || {
        let key = rcgen::KeyPair::generate().unwrap();
        (rcgen::CertificateParams::new(vec!["localhost".into()]).unwrap().self_signed(&key).unwrap(), key)
    };
    let ((former, former_key), (next, next_key)) = (own(), own());
    let control = control().await;
    let mqtt = Mqtt::tls(loopback(), former.pem(), former_key.serialize_pem());
    let certificate = mqtt.certificate().unwrap();
    let address = control.topics().listen_mqtt(mqtt).await.unwrap();
    assert_eq!(server_certificate(&former, address).await.unwrap(), former.der().to_vec());
    let foreign = certificate.renew(next.pem(), former_key.serialize_pem());
    assert!(matches!(foreign, Err(MqttError::Certificate { .. })), "{foreign:?}");
    assert!(
        server_certificate(&former, address).await.is_some(),
        "a mismatched key must not change the certificate"
    );
    certificate.renew(next.pem(), next_key.serialize_pem()).unwrap();
    assert_eq!(server_certificate(&next, address).await.unwrap(), next.der().to_vec());
    assert_eq!(server_certificate(&former, address).await, None);
}

#[tokio::test]
async fn invalid_listener_settings_are_reported() {
    let control = control().await;
    let topics = control.topics();
    let open = topics.listen_mqtt(Mqtt::tcp("0.0.0.0:0".parse().unwrap()).open()).await;
    assert!(matches!(open, Err(MqttError::OpenToOthers { .. })), "{open:?}");
    let address = topics.listen_mqtt(Mqtt::tcp(loopback())).await.unwrap();
    let taken = topics.listen_mqtt(Mqtt::tcp(address)).await;
    assert!(matches!(taken, Err(MqttError::Listen { .. })), "{taken:?}");
    let nonsense = topics.listen_mqtt(Mqtt::tls(loopback(), "no certificate", "no key")).await;
    assert!(matches!(nonsense, Err(MqttError::Certificate { .. })), "{nonsense:?}");
}
