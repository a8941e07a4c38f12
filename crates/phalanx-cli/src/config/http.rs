//! The settings of the HTTP API.

use std::net::SocketAddr;
use std::path::PathBuf;

use phalanx::{Role, WebOrigin};

use super::settings::Reader;

/// Settings of the HTTP API listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Http {
    pub(crate) listen: SocketAddr,
    /// The web origins that may send requests.
    pub(crate) origins: Vec<WebOrigin>,
    /// The files of the certificate chain and its private key, if the listener uses TLS.
    pub(crate) tls: Option<(PathBuf, PathBuf)>,
}

pub(super) fn read(reader: &mut Reader<'_>, role: Role) -> Option<Http> {
    let listen = reader.one::<SocketAddr>("http");
    let origins: Vec<WebOrigin> = reader.all("http-origins");
    let is_behind_proxy = reader.one_or("http-behind-proxy", false);
    let is_given = reader.layers.given("http").is_some();
    let (certificate, key) = (reader.one::<PathBuf>("http-certificate"), reader.one::<PathBuf>("http-key"));
    let wants_tls = certificate.is_some() || key.is_some();
    for (name, is_set, needs) in [
        ("http-origins", !origins.is_empty(), None),
        ("http-certificate", certificate.is_some(), key.is_none().then_some("its private key: set http-key")),
        ("http-key", key.is_some(), certificate.is_none().then_some("a certificate: set http-certificate")),
    ] {
        let needs = if is_given { needs } else { Some("the HTTP API: set http, such as 127.0.0.1:7070") };
        if let Some(needs) = needs.filter(|_| is_set) {
            reader.add_error(name, format!("{name}: requires {needs}"));
        }
    }
    if is_given && role != Role::Control {
        let message = "http: only control nodes serve the HTTP API: set it on a control node";
        reader.add_error("http", message.to_owned());
    }
    let listen = listen?;
    if !listen.ip().is_loopback() && !is_behind_proxy && !wants_tls {
        let message = "http: tokens would cross the network unencrypted: use 127.0.0.1:7070, or set \
             http-certificate and http-key, or set http-behind-proxy = true if the address is reachable only \
             through a TLS proxy";
        reader.add_error("http", message.to_owned());
    }
    Some(Http { listen, origins, tls: certificate.zip(key) })
}

#[cfg(test)]
mod tests {
    use super::super::key;
    use super::super::layers::{Layers, Origin};
    use super::*;

    fn read_as(role: Role, values: &[(&str, &str)]) -> Result<Option<Http>, String> {
        let mut layers = Layers::defaults();
        for (name, value) in values {
            layers.set(key::find(name).unwrap(), vec![(*value).to_owned()], Origin::Flag);
        }
        let mut reader = Reader { layers: &layers, errors: Vec::new() };
        let http = read(&mut reader, role);
        let errors: Vec<String> = reader.errors.iter().map(ToString::to_string).collect();
        if errors.is_empty() { Ok(http) } else { Err(errors.join("\n")) }
    }

    #[test]
    fn non_loopback_address_requires_tls_or_a_proxy() {
        let read = |values: &[(&str, &str)]| read_as(Role::Control, values);
        assert_eq!(read(&[]), Ok(None));
        assert!(read(&[("http", "127.0.0.1:7070")]).unwrap().is_some());
        assert!(read(&[("http", "[::1]:7070"), ("http-origins", "https://a.example")]).unwrap().is_some());
        let open = read(&[("http", "0.0.0.0:7070")]).unwrap_err();
        assert!(open.contains("http-behind-proxy = true"), "{open}");
        assert!(read(&[("http", "0.0.0.0:7070"), ("http-behind-proxy", "true")]).unwrap().is_some());
        assert!(read(&[("http-origins", "https://a.example")]).unwrap_err().contains("set http"));
        let tls = [("http", "0.0.0.0:7070"), ("http-certificate", "c.pem"), ("http-key", "k.pem")];
        assert!(read(&tls).unwrap().unwrap().tls.is_some());
        assert!(read(&tls[..2]).unwrap_err().contains("set http-key"));
        assert!(read(&tls[1..]).unwrap_err().contains("set http,"));
        let worker = read_as(Role::Worker, &[("http", "127.0.0.1:7070")]).unwrap_err();
        assert!(worker.contains("on a control node"), "{worker}");
    }
}
