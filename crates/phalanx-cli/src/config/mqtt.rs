//! The settings of the MQTT listeners.

use std::net::SocketAddr;
use std::path::PathBuf;

use phalanx::{MqttLimits, Role, TrustedProxy, WebOrigin};

use super::settings::Reader;
use crate::size::Size;

/// The keys that define listeners.
const LISTENERS: [&str; 4] = ["mqtt", "mqtt-tls", "mqtt-websocket", "mqtt-websocket-tls"];

/// The MQTT configuration keys that are not valid on a worker.
const KEYS: [&str; 11] = [
    "mqtt",
    "mqtt-open",
    "mqtt-tls",
    "mqtt-websocket",
    "mqtt-websocket-tls",
    "mqtt-websocket-origins",
    "mqtt-certificate",
    "mqtt-key",
    "mqtt-client-authorities",
    "mqtt-proxy-listeners",
    "mqtt-proxy-addresses",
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
    /// The keys of the listeners that accept the PROXY protocol from `proxies`.
    pub(crate) proxy_listeners: Vec<String>,
    pub(crate) proxies: Vec<TrustedProxy>,
    pub(crate) limits: MqttLimits,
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
    /// Whether the common name in a client's certificate is its user name.
    pub(crate) has_certificate_users: bool,
}

pub(super) fn read(reader: &mut Reader<'_>, role: Role) -> Mqtt {
    let mqtt = Mqtt {
        plain: Listen { tcp: reader.one("mqtt"), websocket: reader.one("mqtt-websocket") },
        is_open: reader.one_or("mqtt-open", false),
        tls: tls(reader),
        origins: reader.all("mqtt-websocket-origins"),
        proxy_listeners: reader.all("mqtt-proxy-listeners"),
        proxies: reader.all("mqtt-proxy-addresses"),
        limits: limits(reader),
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
    check_proxies(reader, &mqtt);
    if reader.one_or("mqtt-certificate-users", false)
        && reader.layers.given("mqtt-client-authorities").is_none()
    {
        let message = "mqtt-certificate-users: requires client certificates: set mqtt-client-authorities";
        reader.add_error("mqtt-certificate-users", message.to_owned());
    }
    mqtt
}

fn check_proxies(reader: &mut Reader<'_>, mqtt: &Mqtt) {
    let keys = ["mqtt-proxy-listeners", "mqtt-proxy-addresses"];
    for [key, other] in [keys, [keys[1], keys[0]]] {
        if reader.layers.given(key).is_some() && reader.layers.given(other).is_none() {
            reader.add_error(
                key,
                format!("{key}: the PROXY protocol needs listeners and addresses: set {other}"),
            );
        }
    }
    for name in &mqtt.proxy_listeners {
        if !LISTENERS.contains(&name.as_str()) || reader.layers.given(name).is_none() {
            let names = LISTENERS.join(", ");
            reader.add_error(
                keys[0],
                format!("{}: {name:?} is not a configured listener among {names}", keys[0]),
            );
        }
    }
}

fn limits(reader: &mut Reader<'_>) -> MqttLimits {
    let mut limits = MqttLimits::default();
    let mut window = usize::from(limits.window);
    let (packet_bytes_max, levels_max) = (limits.packet_bytes_max, limits.levels_max);
    for (key, limit, range) in [
        ("mqtt-subscriptions-max", &mut limits.subscriptions_max, 1..=1_000_000),
        ("mqtt-wildcard-patterns-max", &mut limits.shapes_max, 0..=1_024),
        ("mqtt-queue-messages-max", &mut limits.queue_messages_max, 1..=100_000_000),
        ("mqtt-queue-bytes-max", &mut limits.queue_bytes_max, 1_024..=2 << 30),
        ("mqtt-packet-bytes-max", &mut limits.packet_bytes_max, 128..=packet_bytes_max),
        ("mqtt-levels-max", &mut limits.levels_max, 1..=levels_max),
        ("mqtt-in-flight-max", &mut window, 1..=16_384),
    ] {
        let value =
            if key.contains("bytes") { reader.one(key).map(|Size(bytes)| bytes) } else { reader.one(key) };
        match value.map(|value| usize::try_from(value).unwrap_or(usize::MAX)) {
            Some(value) if range.contains(&value) => *limit = value,
            Some(_) => {
                reader.add_error(key, format!("{key}: use a value from {} to {}", range.start(), range.end()))
            }
            None => {}
        }
    }
    limits.window = u16::try_from(window).unwrap_or(u16::MAX);
    limits.session_expiry_max = reader.duration("mqtt-session-expiry-max");
    limits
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
        has_certificate_users: reader.one_or("mqtt-certificate-users", false),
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
        assert_eq!(none.limits, MqttLimits::default());
        let limits = read(&[("mqtt-queue-bytes-max", "1MiB"), ("mqtt-in-flight-max", "100")]).unwrap().limits;
        assert_eq!((limits.queue_bytes_max, limits.window), (1 << 20, 100));
        let limits = read(&[("mqtt-session-expiry-max", "30d")]).unwrap().limits;
        assert_eq!(limits.session_expiry_max.as_secs(), 30 * 86_400);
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
            (&[("mqtt-levels-max", "33")], "mqtt-levels-max: use a value from 1 to 32"),
            (&[("mqtt-proxy-addresses", "10.0.0.0/8")], "set mqtt-proxy-listeners"),
            (&[("mqtt-proxy-listeners", "mqtt-tls")], "is not a configured listener"),
            (&[("mqtt-certificate-users", "true")], "set mqtt-client-authorities"),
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
