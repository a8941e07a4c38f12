//! The settings of the HTTP API.

use std::net::SocketAddr;

use phalanx::{Role, WebOrigin};

use super::settings::Reader;

/// Settings of the HTTP API listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Http {
    pub(crate) listen: SocketAddr,
    /// The web origins that may send requests.
    pub(crate) origins: Vec<WebOrigin>,
}

pub(super) fn read(reader: &mut Reader<'_>, role: Role) -> Option<Http> {
    let listen = reader.one::<SocketAddr>("http");
    let origins: Vec<WebOrigin> = reader.all("http-origins");
    let is_behind_proxy = reader.one_or("http-behind-proxy", false);
    let is_given = reader.layers.given("http").is_some();
    if !is_given && !origins.is_empty() {
        let message = "http-origins: requires the HTTP API: set http, such as 127.0.0.1:7070";
        reader.add_error("http-origins", message.to_owned());
    }
    if is_given && role != Role::Control {
        let message = "http: only control nodes serve the HTTP API: set it on a control node";
        reader.add_error("http", message.to_owned());
    }
    let listen = listen?;
    if !listen.ip().is_loopback() && !is_behind_proxy {
        let message = "http: tokens would cross the network unencrypted: use 127.0.0.1:7070, or set \
             http-behind-proxy = true if the address is reachable only through a TLS proxy";
        reader.add_error("http", message.to_owned());
    }
    Some(Http { listen, origins })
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
    fn non_loopback_address_requires_a_proxy() {
        let read = |values: &[(&str, &str)]| read_as(Role::Control, values);
        assert_eq!(read(&[]), Ok(None));
        assert!(read(&[("http", "127.0.0.1:7070")]).unwrap().is_some());
        assert!(read(&[("http", "[::1]:7070"), ("http-origins", "https://a.example")]).unwrap().is_some());
        let open = read(&[("http", "0.0.0.0:7070")]).unwrap_err();
        assert!(open.contains("http-behind-proxy = true"), "{open}");
        assert!(read(&[("http", "0.0.0.0:7070"), ("http-behind-proxy", "true")]).unwrap().is_some());
        assert!(read(&[("http-origins", "https://a.example")]).unwrap_err().contains("set http"));
        let worker = read_as(Role::Worker, &[("http", "127.0.0.1:7070")]).unwrap_err();
        assert!(worker.contains("on a control node"), "{worker}");
    }
}
