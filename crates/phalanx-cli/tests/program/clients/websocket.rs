//! Tests a real MQTT client over WebSocket, and the errors for other protocols on that port.

use std::fs;
use std::io::{Read, Write};
use std::process::Command;

use rcgen::{CertificateParams, KeyPair};
use test_kit::TimedCommand;

use super::PYTHON;
use crate::agents::{TestEnv, connect_tcp};

/// Runs a WebSocket client that publishes to its own subscription, and returns its output.
fn client(port: &str, credentials: &[&str]) -> String {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/program/clients/websocket.py");
    let output = Command::new(PYTHON).args([script, port]).args(credentials).timed_output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "needs: paho, mosquitto_sub"]
fn client_connects_over_websocket_with_and_without_tls() {
    let env = TestEnv::new();
    let key = KeyPair::generate().unwrap();
    let certificate =
        CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap().self_signed(&key).unwrap();
    fs::write(env.path("certificate.pem"), certificate.pem()).unwrap();
    fs::write(env.path("key.pem"), key.serialize_pem()).unwrap();
    let plain = ["--mqtt-websocket", "127.0.0.1:0", "--mqtt-open", "--mqtt-websocket-tls", "127.0.0.1:0"];
    let tls = ["--mqtt-certificate", "certificate.pem", "--mqtt-key", "key.pem"];
    let control = env.agent("control-1", &[&plain[..], &tls].concat());
    control.wait_until_ready();

    let expected = "[0, 1, 125, 126, 65535, 65536, 300000]\n";
    let open = control.mqtt_port("mqtt-websocket");
    assert_eq!(client(&open, &[]), expected);
    let password = control.cli(&["mqtt", "password", "lamp-7"]).exits_with(0).out;
    let authority = env.path("certificate.pem");
    let credentials = [authority.to_str().unwrap(), password.trim()];
    assert_eq!(client(&control.mqtt_port("mqtt-websocket-tls"), &credentials), expected);

    let mut page = connect_tcp(format!("127.0.0.1:{open}"));
    page.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    let mut read = String::new();
    page.read_to_string(&mut read).unwrap();
    assert!(read.ends_with("this port is for MQTT clients that connect over WebSocket.\n"), "{read}");
    let without =
        Command::new("mosquitto_pub").args(["-p", &open, "-t", "a", "-m", "1"]).timed_output().unwrap();
    assert!(String::from_utf8_lossy(&without.stderr).contains("unavailable"), "{without:?}");
    control.wait_until_logged("it speaks MQTT without WebSocket; point it at the `mqtt` port");
}
