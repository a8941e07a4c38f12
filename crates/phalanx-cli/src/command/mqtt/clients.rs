//! Formats MQTT clients as tables and text.

use phalanx_operator::api::mqtt::{MqttClientView, MqttConnectionView, MqttSessionView};

use crate::output::{Table, escape, plural};
use crate::size::Size;

pub(super) fn table(clients: &[MqttClientView]) -> Table {
    let columns = [
        "CLIENT",
        "NODE",
        "ADDRESS",
        "MQTT",
        "CONNECTED SINCE",
        "SUBSCRIPTIONS",
        "QUEUED",
        "LOST",
        "DURABLE",
    ];
    let is_persistent = |it: &MqttSessionView| it.session_expiry_seconds > 0 && it.durable.is_some();
    let count = columns.len() - usize::from(!clients.iter().any(|view| is_persistent(&view.session)));
    let mut table = Table::new(&columns[..count]).key_columns(&["CLIENT", "NODE"]);
    for MqttClientView { client, session } in clients.iter().cloned() {
        let connection = session.connection.map(|it| (it.address, it.version, it.since));
        let (address, version, since) = connection.unwrap_or_default();
        let [subscriptions, queued, lost] =
            [session.subscriptions, session.queued, session.lost].map(|count| count.to_string());
        let queued = queued + hold(session.held);
        let durable = durability(session.durable).to_owned();
        let row = [client, session.node, address, version, since, subscriptions, queued, lost, durable];
        table.row(row.into_iter().take(count));
    }
    table
}

fn hold(held: Option<bool>) -> &'static str {
    if held == Some(true) { " (held)" } else { "" }
}

fn durability(durable: Option<bool>) -> &'static str {
    durable.map_or("-", |is_durable| if is_durable { "yes" } else { "no" })
}

pub(super) fn description(client: &str, session: &MqttSessionView) -> String {
    let connection = match &session.connection {
        Some(MqttConnectionView { address, version, since }) => {
            format!("{address}, MQTT {version}, since {since}")
        }
        None => "disconnected".to_owned(),
    };
    let lines = [
        ("client", client.to_owned()),
        ("node", session.node.clone()),
        ("user", session.user.clone().unwrap_or_else(|| "-".to_owned())),
        ("connection", connection),
        ("expiry", format!("{} s after disconnecting", session.session_expiry_seconds)),
        ("durable", durability(session.durable).to_owned()),
        ("subscriptions", session.subscriptions.to_string()),
        (
            "queued",
            format!("{}, {}", plural(session.queued, "message"), Size(session.queued_bytes))
                + hold(session.held),
        ),
        ("in flight", plural(session.in_flight, "message")),
        ("lost", plural(session.lost, "message")),
    ];
    escape::lines(lines.map(|(name, value)| format!("{name:<13}  {value}")))
}

#[cfg(test)]
mod tests {
    use phalanx_operator::{MqttClient, MqttConnection};
    use serde_json::json;

    use super::*;
    use crate::output::samples::{id, received};

    #[test]
    fn clients_are_shown() {
        let mut lamp = MqttClient::new("lamp-7".into());
        lamp.connection = Some(MqttConnection::new("10.0.0.7:4711".parse().unwrap(), "3.1.1".into(), 1_000));
        (lamp.user, lamp.subscriptions, lamp.in_flight) = (Some("home".into()), 2, 1);
        let mut offline = MqttClient::new("a\u{1b}[2J".into());
        (offline.session_expiry_seconds, offline.queued, offline.queued_bytes, offline.lost) =
            (3_600, 1_000, 65_536, 7);
        let node = id("control-1");
        let found = [lamp, offline].map(|client| received(&MqttClientView::new(&node, client)));
        let descriptions = found.each_ref().map(|view| description(&view.client, &view.session));
        let views = json!(found);
        insta::assert_snapshot!(format!(
            "{}\n{}\n{views:#}",
            table(&found).render(false),
            descriptions.join("\n")
        ));
        insta::assert_snapshot!(table(&found).at_widths());
    }
}
