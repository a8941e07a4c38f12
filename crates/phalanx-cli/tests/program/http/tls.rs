//! Tests of HTTPS: the certificate's names, origins, and reloading.

use std::fs;
use std::io::{Read, Write};
use std::sync::Arc;

use phalanx::TlsProvider;
use rcgen::{CertificateParams, KeyPair};
use rustix::process::Signal;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::client::Site;
use super::protection::agent_with;
use crate::agents::{TestEnv, connect_tcp, eventually};
use crate::cluster::probe_address;

const NAME: &str = "cluster.test";

/// Writes a new self-signed certificate and its key, and returns the configuration of a client that trusts it.
fn write_certificate(env: &TestEnv) -> Arc<ClientConfig> {
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new(vec![NAME.to_owned()]).unwrap().self_signed(&key).unwrap();
    fs::write(env.path("c.pem"), format!("\u{feff}{}", certificate.pem().replace('\n', "\r\n"))).unwrap();
    fs::write(env.path("k.pem"), key.serialize_pem()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(certificate.der().clone()).unwrap();
    let builder = ClientConfig::builder_with_provider(TlsProvider::ring().provider());
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    // A resumed session would not check the certificate.
    config.resumption = rustls::client::Resumption::disabled();
    Arc::new(config)
}

/// Returns the status of a request, or `None` if the handshake fails.
fn status(site: &Site, client: &Arc<ClientConfig>, host: &str, origin: &str) -> Option<u16> {
    let connection = ClientConnection::new(client.clone(), NAME.try_into().unwrap()).unwrap();
    let (mut stream, token) = (StreamOwned::new(connection, site.connect()), &site.token);
    let headers = format!("Host: {host}\r\nOrigin: {origin}\r\nAuthorization: Bearer {token}\r\n");
    let mut response = String::new();
    write!(stream, "GET /v1/status HTTP/1.1\r\nConnection: close\r\n{headers}\r\n").ok()?;
    stream.read_to_string(&mut response).ok()?;
    response.split(' ').nth(1)?.parse().ok()
}

#[test]
fn https_accepts_the_names_of_its_certificate_and_reloads_it() {
    let env = TestEnv::new();
    let first = write_certificate(&env);
    let (agent, site) = agent_with(&env, &["--http-certificate", "c.pem", "--http-key", "k.pem"]);
    let own = |client| status(&site, client, "cluster.test:7070", "https://cluster.test:7070");
    assert_eq!(own(&first), Some(200));
    assert_eq!(status(&site, &first, NAME, "http://cluster.test"), Some(403));
    assert_eq!(status(&site, &first, "other.test", "https://other.test"), Some(403));
    assert!(site.get("v1/status").json_with(400)["error"].to_string().contains("https://"));

    fs::write(env.path("k.pem"), KeyPair::generate().unwrap().serialize_pem()).unwrap();
    agent.signal(Signal::HUP);
    agent.wait_until_logged("the private key does not belong to the certificate");
    assert_eq!(own(&first), Some(200));
    let second = write_certificate(&env);
    agent.signal(Signal::HUP);
    agent.wait_until_logged("reloaded the HTTP certificate");
    assert_eq!([own(&first), own(&second)], [None, Some(200)]);
}

#[test]
fn expired_certificate_is_refused_at_reload_and_expiry_is_a_metric() {
    let env = TestEnv::new();
    let write = |year| {
        let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        fs::write(env.path("c.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(env.path("k.pem"), key.serialize_pem()).unwrap();
    };
    let flags = "--probe 127.0.0.1:0 --http 127.0.0.1:0 --http-certificate c.pem --http-key k.pem \
                 --mqtt-tls 127.0.0.1:0 --mqtt-certificate c.pem --mqtt-key k.pem";
    let flags: Vec<_> = flags.split_whitespace().collect();
    write(2001);
    let check = ["config", "check", "--cluster", "media", "--secret-file", "secret"];
    let checked = env.run(&[&check[..], &flags].concat()).exits_with(2);
    assert!(checked.err.contains("expired at 2001-01-01T00:00:00Z"), "{checked:?}");
    let agent = env.agent("control-1", &flags);
    agent.wait_until_logged("expired at 2001");
    let wait_for_expiry = |unix_seconds: &str| {
        eventually("both listeners export the expiry", || {
            let mut stream = connect_tcp(probe_address(&agent));
            let mut metrics = String::new();
            write!(stream, "GET /metrics HTTP/1.0\r\n\r\n").unwrap();
            stream.read_to_string(&mut metrics).unwrap();
            let lines = metrics.lines().filter(|line| line.starts_with("phalanx_tls_certificate_expiry"));
            (lines.filter(|line| line.ends_with(unix_seconds)).count() == 2).then_some(())
        });
    };
    wait_for_expiry(" 978307200");
    write(2100);
    agent.signal(Signal::HUP);
    wait_for_expiry(" 4102444800");
    write(2002);
    agent.signal(Signal::HUP);
    agent.wait_until_logged("cannot reload the MQTT certificate");
    agent.wait_until_logged("cannot reload the HTTP certificate");
    wait_for_expiry(" 4102444800");
}
