//! Formats MQTT clients as tables, text and JSON.

use phalanx::NodeId;
use phalanx_operator::{MqttClient, MqttConnection};
use serde_json::{Value, json};

use crate::output::{Table, escape, json as forms};
use crate::size::Size;

/// An MQTT client, and the control node that holds its session.
pub(super) type HostedClient<'a> = (&'a MqttClient, &'a NodeId);

/// Returns the JSON view of a client for `mqtt ls`.
pub(super) fn view(found: &HostedClient<'_>) -> Value {
    let mut view = json!({"client": found.0.id});
    forms::add(&mut view, session(found));
    view
}

/// Returns the JSON view of a client's session on one control node.
pub(super) fn session((client, node): &HostedClient<'_>) -> Value {
    let connection = |connection: &MqttConnection| {
        json!({
            "address": connection.address.to_string(),
            "version": connection.version,
            "since": forms::time(connection.since_unix_ms),
        })
    };
    json!({
        "node": node.as_str(),
        "user": client.user,
        "connection": client.connection.as_ref().map(connection),
        "session_expiry_seconds": client.session_expiry_seconds,
        "subscriptions": client.subscriptions,
        "queued": client.queued,
        "queued_bytes": client.queued_bytes,
        "in_flight": client.in_flight,
        "lost": client.lost,
    })
}

pub(super) fn table(found: &[HostedClient<'_>]) -> Table {
    let mut table = Table::new(&[
        "CLIENT",
        "NODE",
        "ADDRESS",
        "MQTT",
        "CONNECTED SINCE",
        "SUBSCRIPTIONS",
        "QUEUED",
        "LOST",
    ])
    .key_columns(&["CLIENT", "NODE"]);
    for (client, node) in found {
        let connection_cell = |format: fn(&MqttConnection) -> String| {
            client.connection.as_ref().map(format).unwrap_or_default()
        };
        table.row([
            client.id.clone(),
            node.to_string(),
            connection_cell(|connection| connection.address.to_string()),
            connection_cell(|connection| connection.version.clone()),
            connection_cell(|connection| forms::time(connection.since_unix_ms)),
            client.subscriptions.to_string(),
            client.queued.to_string(),
            client.lost.to_string(),
        ]);
    }
    table
}

pub(super) fn description((client, node): &HostedClient<'_>) -> String {
    let connection = match &client.connection {
        Some(MqttConnection { address, version, since_unix_ms, .. }) => {
            format!("{address}, MQTT {version}, since {}", forms::time(*since_unix_ms))
        }
        None => "disconnected".to_owned(),
    };
    let lines = [
        ("client", client.id.clone()),
        ("node", node.to_string()),
        ("user", client.user.clone().unwrap_or_else(|| "-".to_owned())),
        ("connection", connection),
        ("expiry", format!("{} s after disconnecting", client.session_expiry_seconds)),
        ("subscriptions", client.subscriptions.to_string()),
        (
            "queued",
            format!("{}, {}", crate::output::plural(client.queued, "message"), Size(client.queued_bytes)),
        ),
        ("in flight", crate::output::plural(client.in_flight, "message")),
        ("lost", crate::output::plural(client.lost, "message")),
    ];
    escape::lines(lines.map(|(name, value)| format!("{name:<13}  {value}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::samples::id;

    #[test]
    fn clients_are_shown() {
        let mut lamp = MqttClient::new("lamp-7".into());
        lamp.connection = Some(MqttConnection::new("10.0.0.7:4711".parse().unwrap(), "3.1.1".into(), 1_000));
        (lamp.user, lamp.subscriptions, lamp.in_flight) = (Some("home".into()), 2, 1);
        let mut offline = MqttClient::new("a\u{1b}[2J".into());
        (offline.session_expiry_seconds, offline.queued, offline.queued_bytes, offline.lost) =
            (3_600, 1_000, 65_536, 7);
        let node = id("control-1");
        let found = [(&lamp, &node), (&offline, &node)];
        let descriptions: Vec<String> = found.iter().map(description).collect();
        let views: Value = found.iter().map(view).collect();
        insta::assert_snapshot!(format!(
            "{}\n{}\n{views:#}",
            table(&found).render(false),
            descriptions.join("\n")
        ));
        insta::assert_snapshot!(table(&found).at_widths());
    }
}
