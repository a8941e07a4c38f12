//! Tests of the export and import of retained messages.

use std::fs;

use serde_json::{Value, json};

use crate::agents::{Agent, TestEnv};

fn export(agent: &Agent) -> Vec<Value> {
    let out = agent.cli(&["topic", "export"]).exits_with(0).out;
    out.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn retained_messages_are_imported_and_exported_unchanged() {
    let env = TestEnv::new();
    let control = env.agent("control-1", &[]);
    control.wait_until_ready();
    let records = [
        json!({"topic": "a b/\"c\"", "payload_hex": "610062ff0a", "qos": 0}),
        json!({"topic": "large/1", "payload": "x".repeat(400_000), "qos": 1}),
        json!({"topic": "large/2", "payload_hex": "ff".repeat(1_000_000), "qos": 1}),
        json!({
            "topic": "p", "payload": "two\nlines", "qos": 2, "is_text": true, "content_type": "text/plain",
            "response_topic": "r", "correlation_hex": "00ff", "user_properties": [["k", "v"], ["k", "w"]],
        }),
    ];
    let lines: String = records.iter().map(|record| format!("{record}\r\n")).collect();
    let expired = r#"{"topic": "old", "payload": "x", "expires_unix_ms": 1}"#;
    fs::write(env.path("bad.jsonl"), format!("{lines}{{\"topic\": \"t\"}}\n")).unwrap();
    let refused = control.cli(&["topic", "import", "bad.jsonl"]).exits_with(2).err;
    assert!(refused.contains("line 5: give exactly one of payload and payload_hex"), "{refused}");
    assert!(export(&control).is_empty());
    fs::write(env.path("good.jsonl"), format!("\u{feff}{lines}\r\n{expired}")).unwrap();
    let imported = control.cli(&["topic", "import", "good.jsonl", "-o", "json"]).json();
    assert_eq!(imported, json!({"imported": 4, "skipped": 1}));
    assert!(export(&control) == records);
    let listed = control.cli(&["topic", "retained", "large/#", "-o", "json"]).exits_with(0).out;
    assert_eq!(listed.lines().count(), 2);
}

/// The lines are those of `mosquitto_sub -V 5 -F '%x %j'`.
#[test]
fn output_of_mosquitto_is_imported() {
    let env = TestEnv::new();
    let control = env.agent("control-1", &[]);
    control.wait_until_ready();
    let lines: [&[u8]; 4] = [
        b"ff0062 {\"tst\":\"\",\"topic\":\"a b\",\"qos\":1,\"retain\":1,\"payloadlen\":3,\"payload\":\"\xff\"}",
        br#"31 {"tst":"","topic":"live","qos":0,"retain":0,"payloadlen":1,"payload":"1"}"#,
        br#" {"tst":"","topic":"live","qos":0,"retain":0,"payloadlen":0,"payload":null}"#,
        br#"7b7d {"tst":"","topic":"p","qos":2,"retain":1,"payloadlen":2,"mid":2,"properties":{"user-properties":
            {"k":"v","k":"w"},"correlation-data":"xyz","message-expiry-interval":3600},"payload":"{}"}"#,
    ];
    let lines = lines.map(|line| line.iter().copied().filter(|byte| *byte != b'\n').collect::<Vec<u8>>());
    fs::write(env.path("mosquitto.txt"), lines.join(&b'\n')).unwrap();
    control.cli(&["topic", "import", "mosquitto.txt"]).exits_with(0);
    let mut exported = export(&control);
    assert!(exported[1].as_object_mut().unwrap().remove("expires_unix_ms").is_some());
    let user_properties = [["k", "v"], ["k", "w"]];
    assert_eq!(
        exported,
        [
            json!({"topic": "a b", "payload_hex": "ff0062", "qos": 1}),
            json!({"topic": "p", "payload": "{}", "qos": 2, "correlation_hex": "78797a",
                "user_properties": user_properties}),
        ]
    );
}
