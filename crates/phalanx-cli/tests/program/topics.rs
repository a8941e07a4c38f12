//! Tests that publish and subscribe to topics on two control nodes, with the CLI and with MQTT clients.

use std::fs::{self, File};
use std::net::TcpListener;
use std::process::Stdio;
use std::thread;

use serde_json::{Value, json};
use test_kit::TimedCommand;

use crate::agents::{Agent, TestEnv, eventually};

fn lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

/// Starts two control nodes, and waits until they see each other.
fn pair(env: &TestEnv, arguments: &[&str]) -> [Agent; 2] {
    let first = env.agent("control-1", arguments);
    first.wait_until_ready();
    let second = env.agent("control-2", &[&["--discover", &first.listen()], arguments].concat());
    second.wait_until_ready();
    let agents = [first, second];
    eventually("the nodes see each other", || {
        let sees = |agent: &Agent| {
            let status = agent.status();
            let members = status["members"].as_array().unwrap();
            members.len() == 2 && members.iter().all(|member| member["liveness"] == "alive")
        };
        agents.iter().all(sees).then_some(())
    });
    agents
}

/// Returns the filters that have subscribers, according to this control node.
fn filters(agent: &Agent) -> Vec<String> {
    let listed = agent.cli(&["topic", "ls", "-o", "json"]).json();
    assert_eq!(listed["silent"], json!([]));
    let filters = listed["filters"].as_array().unwrap();
    filters.iter().map(|filter| filter["filter"].as_str().unwrap().to_owned()).collect()
}

/// Waits until `node` has this many routes to the other node's subscribers. From then on, they receive what
/// it publishes.
fn wait_for_routes(agent: &Agent, node: &str, routes: u64) {
    eventually("the node has routes to the other node's subscribers", || {
        let listed = agent.cli(&["topic", "ls", "-o", "json"]).json();
        let mut nodes = listed["nodes"].as_array().unwrap().iter();
        (nodes.find(|entry| entry["node"] == node)?["routes_of_others"] == routes).then_some(())
    });
}

#[test]
fn message_published_on_one_node_is_received_on_another() {
    let env = TestEnv::new();
    let [first, second] = pair(&env, &[]);
    let publish = |arguments: &[&str]| first.cli(&[&["topic", "pub"], arguments].concat()).exits_with(0);
    publish(&["plant/7/heat", "21.5", "--retain", "--expires", "1h"]);
    let subscribe = ["topic", "sub", "plant/+/heat", "plant/7/#", "-n", "4", "--socket", "control-2.sock"];
    let subscriber = env.start(&[&subscribe[..], &["-o", "json"]].concat(), Stdio::null());
    eventually("the other node lists the subscriber", || {
        (filters(&first) == ["plant/+/heat", "plant/7/#"]).then_some(())
    });
    wait_for_routes(&first, "control-1", 2);
    publish(&["plant/6/heat", "-5", "--qos", "2"]);
    publish(&["plant/7/heat", "22"]);
    fs::write(env.path("picture"), b"\xff\n").unwrap();
    let picture = ["topic", "pub", "plant/7/picture", "-", "--socket", "control-1.sock"];
    env.start(&picture, File::open(env.path("picture")).unwrap().into()).wait().exits_with(0);
    let received = lines(&subscriber.wait().exits_with(0).out);
    let message = |topic: &str, payload: &str, retained: bool, qos: u8| json!({"topic": topic, "payload": payload, "payload_hex": null, "retained": retained, "qos": qos, "missed": 0});
    assert_eq!(
        received[..3],
        [
            message("plant/7/heat", "21.5", true, 1),
            message("plant/6/heat", "-5", false, 2),
            message("plant/7/heat", "22", false, 1)
        ]
    );
    assert_eq!((&received[3]["payload"], &received[3]["payload_hex"]), (&Value::Null, &"ff0a".into()));
    eventually("the subscriber is gone", || filters(&second).is_empty().then_some(()));

    eventually("the other node has the retained message too", || {
        let retained = second.cli(&["topic", "retained"]);
        (retained.out == "plant/7/heat 21.5\n").then_some(())
    });
    publish(&["plant/7/heat", "", "--retain"]);
    eventually("an empty message removes the retained one", || {
        (second.cli(&["topic", "retained", "plant/7/heat"]).code == 3).then_some(())
    });
    assert_eq!(second.cli(&["topic", "retained", "plant/#"]).exits_with(0).out, "");
}

#[test]
fn topic_errors_have_the_right_exit_codes() {
    let env = TestEnv::new();
    let control = env.agent("control-1", &[]);
    control.wait_until_ready();
    for wrong in
        [&["pub", "plant/+/heat", "1"][..], &["pub", "a", "1", "--qos", "3"], &["sub", "a#"], &["sub"]]
    {
        control.cli(&[&["topic"], wrong].concat()).exits_with(2);
    }
    fs::write(env.path("large"), vec![b'a'; 70_000]).unwrap();
    let large = ["topic", "pub", "a", "-", "--socket", "control-1.sock"];
    let large = env.start(&large, File::open(env.path("large")).unwrap().into()).wait().exits_with(2);
    assert!(large.err.contains("is 68.4 KiB, but the limit is 60.0 KiB"), "{large:?}");
    let many: Vec<String> = (0..20).map(|number| format!("a/{number}")).collect();
    let many: Vec<&str> = ["topic", "sub"].into_iter().chain(many.iter().map(String::as_str)).collect();
    assert!(control.cli(&many).exits_with(1).err.contains("split them over several subscriptions"));

    let listen = control.listen();
    let role = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &listen];
    let worker = env.agent("worker-1", &role);
    worker.wait_until_ready();
    for command in [&["topic", "pub", "a", "1"][..], &["topic", "sub", "a"], &["topic", "ls"]] {
        let refused = worker.cli(command).exits_with(1);
        assert!(refused.err.contains("connect to a control node"), "{refused:?}");
    }
}

#[test]
fn rules_and_passwords_are_the_same_on_all_control_nodes() {
    let env = TestEnv::new();
    let [first, second] = pair(&env, &["--mqtt", "127.0.0.1:0"]);
    let password = |agent: &Agent| agent.cli(&["mqtt", "password", "lamp-7"]).exits_with(0).out;
    assert_eq!(password(&first), password(&second));
    let printed = first.cli(&["mqtt", "password", "lamp-7", "-o", "json"]).json();
    assert_eq!(printed, json!({"client": "lamp-7", "password": password(&first).trim()}));
    let user_password = |agent: &Agent| agent.cli(&["mqtt", "password", "--user", "board"]).exits_with(0).out;
    assert_eq!(user_password(&first), user_password(&second));
    assert_ne!(user_password(&first), first.cli(&["mqtt", "password", "board"]).exits_with(0).out);
    first.cli(&["mqtt", "password"]).exits_with(2);

    let rules = ["topic", "rules"];
    assert_eq!(first.cli(&rules).exits_with(0).out, "SUBJECT  PERMISSIONS  TOPICS\n");
    first.cli(&["topic", "rules", "allow", "plant/%c/#", "--publish"]).exits_with(0);
    let allowed =
        first.cli(&["topic", "rules", "allow", "light/+", "--client", "lamp-7", "-o", "json"]).json();
    let rule = json!({
        "client": "lamp-7", "user": null, "worker": null, "workers": false,
        "publish": true, "subscribe": true, "filter": "light/+",
    });
    assert_eq!((&allowed["allowed"], &allowed["filter"]), (&true.into(), &rule["filter"]));
    let listed = eventually("the other node has both rules", || {
        let listed = second.cli(&["topic", "rules", "ls", "-o", "json"]).json();
        (listed.as_array().unwrap().len() == 2).then_some(listed)
    });
    assert_eq!(listed[1], rule);
    second.cli(&["topic", "rules", "revoke", "light/+", "--client", "lamp-7"]).exits_with(0);
    second.cli(&["topic", "rules", "revoke", "light/+", "--client", "lamp-7"]).exits_with(3);
    first.cli(&["topic", "rules", "allow", "a#"]).exits_with(2);

    assert_eq!(first.cli(&["mqtt", "ls", "-o", "json"]).json(), json!({"clients": [], "silent": []}));
    for absent in ["show", "kick"] {
        first.cli(&["mqtt", absent, "lamp-7"]).exits_with(3);
    }
}

#[test]
fn mqtt_startup_errors_name_the_setting() {
    let env = TestEnv::new();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    fs::write(env.path("half.pem"), "-----BEGIN CERTIFICATE-----\n").unwrap();
    let tls = ["--mqtt-tls", "127.0.0.1:0", "--mqtt-certificate", "half.pem", "--mqtt-key"];
    for (arguments, code, expected) in [
        (&["--mqtt", &taken][..], 1, format!("mqtt: cannot listen on {taken}")),
        (&[&tls[..], &["absent.pem"]].concat(), 2, "mqtt-key: absent.pem: ".to_owned()),
        (&[&tls[..], &["secret"]].concat(), 2, "mqtt-key: secret: not a PEM file".to_owned()),
        (
            &[&tls[..], &["half.pem"]].concat(),
            2,
            "mqtt-tls: the MQTT server certificate is invalid".to_owned(),
        ),
        (&tls[..2], 2, "set mqtt-certificate".to_owned()),
        (&["--mqtt", "0.0.0.0:0", "--mqtt-open"], 2, "must use a loopback address".to_owned()),
        (&["--mqtt", "127.0.0.1:0", "--role", "worker"], 2, "set it on a control node".to_owned()),
    ] {
        let mut agent = env.agent("control-1", arguments);
        agent.exits_with(code);
        assert!(agent.log().contains(&expected), "{expected}: {}", agent.log());
    }
}

/// Tests with the Mosquitto clients. Skipped if they are not installed.
mod mosquitto {
    use std::process::Command;

    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

    use super::*;

    /// Runs a Mosquitto client to completion, and returns whether it succeeded and its combined output.
    fn run(program: &str, port: &str, arguments: &[&str]) -> (bool, String) {
        let mut command = Command::new(program);
        let output = command.args(["-h", "127.0.0.1", "-p", port]).args(arguments).timed_output().unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    #[test]
    #[ignore = "needs: mosquitto_sub"]
    fn mqtt_clients_and_cli_commands_exchange_messages_across_nodes() {
        let env = TestEnv::new();
        let [first, second] = pair(&env, &["--mqtt", "127.0.0.1:0", "--mqtt-open"]);
        let ports = [first.mqtt_port("mqtt"), second.mqtt_port("mqtt")];
        let port = ports[0].clone();
        let lamp = thread::spawn(move || {
            run("mosquitto_sub", &port, &["-i", "lamp-7", "-t", "plant/#", "-v", "-C", "2"])
        });
        let client = eventually("the other node lists the client", || {
            let listed = second.cli(&["mqtt", "ls", "-o", "json"]).json();
            listed["clients"].as_array().unwrap().iter().find(|client| client["subscriptions"] == 1).cloned()
        });
        let version = &client["connection"]["version"];
        assert_eq!(
            (&client["client"], &client["node"], version),
            (&"lamp-7".into(), &"control-1".into(), &"3.1.1".into())
        );
        assert_eq!(client["durable"], false);
        let shown = second.cli(&["mqtt", "show", "lamp-7"]).exits_with(0).out;
        assert!(shown.contains("control-1") && shown.contains("MQTT 3.1.1"), "{shown}");
        eventually("the client's filter is listed", || (filters(&second) == ["plant/#"]).then_some(()));
        wait_for_routes(&second, "control-2", 1);

        second.cli(&["topic", "pub", "plant/7/heat", "21.5"]).exits_with(0);
        let published =
            run("mosquitto_pub", &ports[1], &["-V", "5", "-t", "plant/8/heat", "-m", "22", "-q", "2", "-r"]);
        assert!(published.0, "{published:?}");
        assert_eq!(lamp.join().unwrap(), (true, "plant/7/heat 21.5\nplant/8/heat 22\n".to_owned()));
        let retained = ["topic", "sub", "plant/+/heat", "-n", "1"];
        assert_eq!(first.cli(&retained).exits_with(0).out, "plant/8/heat 22\n");

        let away = ["-i", "door", "-c", "-q", "1", "-t", "a", "-E"];
        assert!(run("mosquitto_sub", &ports[0], &away).0);
        let kicked = second.cli(&["mqtt", "kick", "door", "-o", "json"]).json();
        assert_eq!(kicked, json!({"client": "door", "kicked": true, "nodes": ["control-1"]}));
        second.cli(&["mqtt", "kick", "door"]).exits_with(3);
    }

    #[test]
    #[ignore = "needs: mosquitto_sub"]
    fn clients_authenticate_and_are_limited_by_rules() {
        let env = TestEnv::new();
        let control = env.agent("control-1", &["--mqtt", "127.0.0.1:0"]);
        control.wait_until_ready();
        let port = control.mqtt_port("mqtt");
        let password = control.cli(&["mqtt", "password", "lamp-7"]).exits_with(0).out;
        let publish = |topic: &str, password: &str| {
            let who = ["-V", "5", "-i", "lamp-7", "-u", "lamp-7", "-P", password];
            run("mosquitto_pub", &port, &[&who[..], &["-q", "1", "-r", "-t", topic, "-m", "on"]].concat())
        };
        assert!(!publish("clients/lamp-7/state", "wrong").0);
        assert!(publish("clients/lamp-7/state", password.trim()).0);
        publish("plant/lamp-7", password.trim());
        assert_eq!(control.cli(&["topic", "retained"]).exits_with(0).out, "clients/lamp-7/state on\n");
        control.cli(&["topic", "rules", "allow", "plant/%c", "--publish"]).exits_with(0);
        eventually("the rule takes effect", || {
            publish("plant/lamp-7", password.trim());
            (control.cli(&["topic", "retained", "plant/lamp-7"]).code == 0).then_some(())
        });
    }

    #[test]
    #[ignore = "needs: mosquitto_sub"]
    fn clients_authenticate_with_tls_certificates() {
        let env = TestEnv::new();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "an authority of a test");
        let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        fs::write(env.path("authority.pem"), authority.pem()).unwrap();
        for name in ["127.0.0.1", "lamp-7"] {
            let key = KeyPair::generate().unwrap();
            let certificate = CertificateParams::new(vec![name.to_owned()]).unwrap();
            let certificate = certificate.signed_by(&key, &authority).unwrap().pem();
            fs::write(env.path(&format!("{name}.pem")), certificate).unwrap();
            fs::write(env.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
        }
        let tls = [
            "--mqtt-tls",
            "127.0.0.1:0",
            "--mqtt-certificate",
            "127.0.0.1.pem",
            "--mqtt-key",
            "127.0.0.1.key",
        ];
        let authorities = ["--mqtt-client-authorities", "authority.pem"];
        let control = env.agent("control-1", &[&tls[..], &authorities].concat());
        control.wait_until_ready();
        let port = control.mqtt_port("mqtt-tls");
        let [authority, certificate, key] = ["authority.pem", "lamp-7.pem", "lamp-7.key"]
            .map(|file| env.path(file).to_str().unwrap().to_owned());
        let publish = |id: &str, credentials: &[&str]| {
            let message =
                ["-i", id, "-t", "clients/lamp-7/state", "-m", "on", "-q", "1", "-r", "--cafile", &authority];
            run("mosquitto_pub", &port, &[&message[..], credentials].concat())
        };
        let credentials = ["--cert", &certificate, "--key", &key];
        assert!(!publish("lamp-7", &[]).0 && !publish("door", &credentials).0);
        let published = publish("lamp-7", &credentials);
        assert!(published.0, "{published:?}");
        assert_eq!(control.cli(&["topic", "retained"]).exits_with(0).out, "clients/lamp-7/state on\n");
    }
}
