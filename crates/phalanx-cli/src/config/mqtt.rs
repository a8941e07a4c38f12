//! The settings of the MQTT listeners.

use std::net::SocketAddr;
use std::path::PathBuf;

use phalanx::{Role, WebOrigin};

use super::settings::Reader;

/// The MQTT configuration keys, none of which is valid on a worker.
const KEYS: [&str; 9] = [
    "mqtt",
    "mqtt-open",
    "mqtt-tls",
    "mqtt-websocket",
    "mqtt-websocket-tls",
    "mqtt-websocket-origins",
    "mqtt-certificate",
    "mqtt-key",
    "mqtt-client-authorities",
];

/// Settings of the MQTT listeners. By default there are none.
#[derive(Debug, Default)]
pub(crate) struct Mqtt {
    /// The listeners without TLS.
    pub(crate) plain: Listen,
    /// Whether clients of the listeners without TLS can connect without a password.
    pub(crate) is_open: bool,
    pub(crate) tls: Option<MqttTls>,
    /// The web origins that may connect over WebSocket.
    pub(crate) origins: Vec<WebOrigin>,
}

/// The addresses of a TCP listener and a WebSocket listener for MQTT.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Listen {
    pub(crate) tcp: Option<SocketAddr>,
    pub(crate) websocket: Option<SocketAddr>,
}

/// Settings of the MQTT listeners that use TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MqttTls {
    pub(crate) listen: Listen,
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
    /// The file with the certificate authorities for client certificates, if those are used.
    pub(crate) client_authorities: Option<PathBuf>,
}

pub(super) fn read(reader: &mut Reader<'_>, role: Role) -> Mqtt {
    let mqtt = Mqtt {
        plain: Listen { tcp: reader.one("mqtt"), websocket: reader.one("mqtt-websocket") },
        is_open: reader.one_or("mqtt-open", false),
        tls: tls(reader),
        origins: reader.all("mqtt-websocket-origins"),
    };
    if role != Role::Control {
        let is_given =
            |key: &&str| reader.layers.given(key).is_some() && (*key != "mqtt-open" || mqtt.is_open);
        if let Some(key) = KEYS.into_iter().find(is_given) {
            let message = format!("{key}: only control nodes accept MQTT clients: set it on a control node");
            reader.add_error(key, message);
        }
        return Mqtt::default();
    }
    let is_external =
        |address: Option<SocketAddr>| address.is_some_and(|address| !address.ip().is_loopback());
    if mqtt.is_open
        && (is_external(mqtt.plain.websocket)
            || is_external(mqtt.plain.tcp)
            || mqtt.plain == Listen::default())
    {
        let listen = if is_external(mqtt.plain.websocket) {
            "mqtt-websocket = \"127.0.0.1:8083\""
        } else {
            "mqtt = \"127.0.0.1:1883\""
        };
        let message =
            format!("mqtt-open: a listener without passwords must use a loopback address: set {listen}");
        reader.add_error("mqtt-open", message);
    }
    let has_websocket =
        ["mqtt-websocket", "mqtt-websocket-tls"].iter().any(|key| reader.layers.given(key).is_some());
    if !mqtt.origins.is_empty() && !has_websocket {
        let message =
            "mqtt-websocket-origins: requires a WebSocket listener: set mqtt-websocket, such as 0.0.0.0:8083";
        reader.add_error("mqtt-websocket-origins", message.to_owned());
    }
    mqtt
}

fn tls(reader: &mut Reader<'_>) -> Option<MqttTls> {
    let listen = Listen { tcp: reader.one("mqtt-tls"), websocket: reader.one("mqtt-websocket-tls") };
    let [certificate, key, client_authorities] = ["mqtt-certificate", "mqtt-key", "mqtt-client-authorities"]
        .map(|name| (name, reader.one::<PathBuf>(name)));
    let given = ["mqtt-tls", "mqtt-websocket-tls"].into_iter().find(|key| reader.layers.given(key).is_some());
    let Some(given) = given else {
        let unused = [&certificate, &key, &client_authorities].into_iter().find(|(_, path)| path.is_some());
        if let Some((name, _)) = unused {
            let message = format!("{name}: requires a TLS listener: set mqtt-tls, such as 0.0.0.0:8883");
            reader.add_error(name, message);
        }
        return None;
    };
    let mut needed = |(name, path): (&str, Option<PathBuf>), what: &str| {
        if path.is_none() {
            reader.add_error(given, format!("{given}: TLS needs {what}: set {name}"));
        }
        path.unwrap_or_default()
    };
    Some(MqttTls {
        listen,
        certificate: needed(certificate, "a certificate"),
        key: needed(key, "the private key of its certificate"),
        client_authorities: client_authorities.1,
    })
}

#[cfg(test)]
mod tests {
    use super::super::key;
    use super::super::layers::{Layers, Origin};
    use super::*;

    fn read_as(role: Role, values: &[(&str, &str)]) -> Result<Mqtt, String> {
        let mut layers = Layers::defaults();
        for (name, value) in values {
            layers.set(key::find(name).unwrap(), vec![(*value).to_owned()], Origin::Flag);
        }
        let mut reader = Reader { layers: &layers, errors: Vec::new() };
        let mqtt = read(&mut reader, role);
        let errors: Vec<String> = reader.errors.iter().map(ToString::to_string).collect();
        if errors.is_empty() { Ok(mqtt) } else { Err(errors.join("\n")) }
    }

    #[test]
    fn listeners_exist_only_if_configured() {
        let read = |values: &[(&str, &str)]| read_as(Role::Control, values);
        let none = read(&[]).unwrap();
        assert!(none.plain == Listen::default() && none.tls.is_none() && !none.is_open);
        for key in ["mqtt", "mqtt-websocket"] {
            let open = read(&[(key, "127.0.0.1:1883"), ("mqtt-open", "true")]).unwrap();
            assert!(open.is_open && open.plain.tcp.xor(open.plain.websocket).is_some());
        }
        let tls = [("mqtt-tls", "0.0.0.0:8883"), ("mqtt-certificate", "c.pem"), ("mqtt-key", "k.pem")];
        let tls = read(&tls).unwrap().tls.unwrap();
        assert_eq!(
            (tls.certificate, tls.key, tls.client_authorities),
            ("c.pem".into(), "k.pem".into(), None)
        );
        let web = [
            ("mqtt-websocket-tls", "0.0.0.0:8084"),
            ("mqtt-websocket-origins", "https://a.example/"),
            ("mqtt-certificate", "c.pem"),
            ("mqtt-key", "k.pem"),
        ];
        let web = read(&web).unwrap();
        assert_eq!(web.origins[0].to_string(), "https://a.example");
        assert!(web.tls.is_some_and(|tls| tls.listen.tcp.is_none() && tls.listen.websocket.is_some()));
    }

    #[test]
    fn missing_settings_are_reported_with_their_key() {
        for (values, message) in [
            (&[("mqtt-open", "true")][..], "set mqtt = \"127.0.0.1:1883\""),
            (&[("mqtt", "0.0.0.0:1883"), ("mqtt-open", "true")], "must use a loopback address"),
            (&[("mqtt-key", "k.pem")], "mqtt-key: requires a TLS listener: set mqtt-tls"),
            (
                &[("mqtt-tls", "0.0.0.0:8883"), ("mqtt-key", "k.pem")],
                "TLS needs a certificate: set mqtt-certificate",
            ),
            (&[("mqtt-tls", "0.0.0.0:8883"), ("mqtt-certificate", "c.pem")], "set mqtt-key"),
            (&[("mqtt", "1883")], "mqtt = \"1883\": "),
            (
                &[("mqtt", "127.0.0.1:1"), ("mqtt-websocket", "0.0.0.0:1"), ("mqtt-open", "true")],
                "set mqtt-websocket = \"127.0.0.1:8083\"",
            ),
            (
                &[("mqtt-websocket-tls", "0.0.0.0:8084"), ("mqtt-key", "k.pem")],
                "mqtt-websocket-tls: TLS needs a",
            ),
            (
                &[("mqtt-websocket-origins", "https://a.example")],
                "requires a WebSocket listener: set mqtt-websocket",
            ),
            (&[("mqtt-websocket-origins", "a.example")], "mqtt-websocket-origins = \"a.example\": "),
        ] {
            let errors = read_as(Role::Control, values).unwrap_err();
            assert!(errors.contains(message), "{values:?}: {errors}");
        }
        let worker = read_as(Role::Worker, &[("mqtt", "127.0.0.1:1883")]).unwrap_err();
        assert_eq!(worker, "flag: mqtt: only control nodes accept MQTT clients: set it on a control node");
        assert!(
            read_as(Role::Worker, &[("mqtt-open", "false")]).is_ok(),
            "the default value is allowed on a worker"
        );
    }
}
