//! Tests that publish and subscribe to topics on two control nodes, with the CLI and with MQTT clients.

use std::fs::{self, File};
use std::net::TcpListener;
use std::process::Stdio;
use std::thread;

use serde_json::{Value, json};

use crate::agents::{Agent, Place, eventually};

fn lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

/// Starts two control nodes, and waits until they see each other.
fn pair<'a>(place: &'a Place, arguments: &[&str]) -> [Agent<'a>; 2] {
    let first = place.agent("control-1", arguments);
    first.wait_until_ready();
    let second = place.agent("control-2", &[&["--discover", &first.listen()], arguments].concat());
    second.wait_until_ready();
    let agents = [first, second];
    eventually("the nodes see each other", || {
        let sees = |agent: &Agent<'_>| {
            let status = agent.status();
            let members = status["members"].as_array().unwrap();
            members.len() == 2 && members.iter().all(|member| member["liveness"] == "alive")
        };
        agents.iter().all(sees).then_some(())
    });
    agents
}

/// Returns the filters that have subscribers, according to this control node.
fn filters(agent: &Agent<'_>) -> Vec<String> {
    let listed = agent.ask(&["topic", "ls", "-o", "json"]).json();
    assert_eq!(listed["silent"], json!([]));
    let filters = listed["filters"].as_array().unwrap();
    filters.iter().map(|filter| filter["filter"].as_str().unwrap().to_owned()).collect()
}

/// Waits until `node` has this many routes to the other node's subscribers. From then on, they receive what
/// it publishes.
fn wait_for_routes(agent: &Agent<'_>, node: &str, routes: u64) {
    eventually("the node has routes to the other node's subscribers", || {
        let listed = agent.ask(&["topic", "ls", "-o", "json"]).json();
        let mut nodes = listed["nodes"].as_array().unwrap().iter();
        (nodes.find(|told| told["node"] == node)?["routes_of_others"] == routes).then_some(())
    });
}

#[test]
fn what_is_published_at_one_node_is_heard_at_another() {
    let place = Place::new();
    let [first, second] = pair(&place, &[]);
    let publish = |arguments: &[&str]| first.ask(&[&["topic", "pub"], arguments].concat()).ends_with(0);
    publish(&["plant/7/heat", "21.5", "--retain", "--expires", "1h"]);
    let subscribe = ["topic", "sub", "plant/+/heat", "plant/7/#", "-n", "4", "--socket", "control-2.sock"];
    let hears = place.start(&[&subscribe[..], &["-o", "json"]].concat(), Stdio::null());
    eventually("the other node lists the subscriber", || {
        (filters(&first) == ["plant/+/heat", "plant/7/#"]).then_some(())
    });
    wait_for_routes(&first, "control-1", 2);
    publish(&["plant/6/heat", "-5", "--qos", "2"]);
    publish(&["plant/7/heat", "22"]);
    fs::write(place.path("picture"), b"\xff\n").unwrap();
    let picture = ["topic", "pub", "plant/7/picture", "-", "--socket", "control-1.sock"];
    place.start(&picture, File::open(place.path("picture")).unwrap().into()).end().ends_with(0);
    let heard = lines(&hears.end().ends_with(0).out);
    let message = |topic: &str, payload: &str, retained: bool, qos: u8| json!({"topic": topic, "payload": payload, "payload_hex": null, "retained": retained, "qos": qos, "missed": 0});
    assert_eq!(
        heard[..3],
        [
            message("plant/7/heat", "21.5", true, 1),
            message("plant/6/heat", "-5", false, 2),
            message("plant/7/heat", "22", false, 1)
        ]
    );
    assert_eq!((&heard[3]["payload"], &heard[3]["payload_hex"]), (&Value::Null, &"ff0a".into()));
    eventually("the subscriber is gone", || filters(&second).is_empty().then_some(()));

    eventually("the other node has the retained message too", || {
        let retained = second.ask(&["topic", "retained"]);
        (retained.out == "plant/7/heat 21.5\n").then_some(())
    });
    publish(&["plant/7/heat", "", "--retain"]);
    eventually("an empty message removes the retained one", || {
        (second.ask(&["topic", "retained", "plant/7/heat"]).code == 3).then_some(())
    });
    assert_eq!(second.ask(&["topic", "retained", "plant/#"]).ends_with(0).out, "");
}

#[test]
fn mistakes_about_topics_have_their_codes() {
    let place = Place::new();
    let control = place.agent("control-1", &[]);
    control.wait_until_ready();
    for wrong in
        [&["pub", "plant/+/heat", "1"][..], &["pub", "a", "1", "--qos", "3"], &["sub", "a#"], &["sub"]]
    {
        control.ask(&[&["topic"], wrong].concat()).ends_with(2);
    }
    fs::write(place.path("large"), vec![b'a'; 70_000]).unwrap();
    let large = ["topic", "pub", "a", "-", "--socket", "control-1.sock"];
    let large = place.start(&large, File::open(place.path("large")).unwrap().into()).end().ends_with(2);
    assert!(large.err.contains("is 68.4 KiB, but the limit is 60.0 KiB"), "{large:?}");
    let many: Vec<String> = (0..20).map(|number| format!("a/{number}")).collect();
    let many: Vec<&str> = ["topic", "sub"].into_iter().chain(many.iter().map(String::as_str)).collect();
    assert!(control.ask(&many).ends_with(1).err.contains("split them over several subscriptions"));

    let listen = control.listen();
    let told = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &listen];
    let worker = place.agent("worker-1", &told);
    worker.wait_until_ready();
    for command in [&["topic", "pub", "a", "1"][..], &["topic", "sub", "a"], &["topic", "ls"]] {
        let refused = worker.ask(command).ends_with(1);
        assert!(refused.err.contains("connect to a control node"), "{refused:?}");
    }
}

#[test]
fn rules_and_passwords_are_the_same_at_all_control_nodes() {
    let place = Place::new();
    let [first, second] = pair(&place, &["--mqtt", "127.0.0.1:0"]);
    let password = |agent: &Agent<'_>| agent.ask(&["mqtt", "password", "lamp-7"]).ends_with(0).out;
    assert_eq!(password(&first), password(&second));
    let told = first.ask(&["mqtt", "password", "lamp-7", "-o", "json"]).json();
    assert_eq!(told, json!({"client": "lamp-7", "password": password(&first).trim()}));
    let of_user = |agent: &Agent<'_>| agent.ask(&["mqtt", "password", "--user", "board"]).ends_with(0).out;
    assert_eq!(of_user(&first), of_user(&second));
    assert_ne!(of_user(&first), first.ask(&["mqtt", "password", "board"]).ends_with(0).out);
    first.ask(&["mqtt", "password"]).ends_with(2);

    let rules = ["topic", "rules"];
    assert_eq!(first.ask(&rules).ends_with(0).out, "SUBJECT  PERMISSIONS  TOPICS\n");
    first.ask(&["topic", "rules", "allow", "plant/%c/#", "--publish"]).ends_with(0);
    let allowed =
        first.ask(&["topic", "rules", "allow", "light/+", "--client", "lamp-7", "-o", "json"]).json();
    let rule = json!({
        "client": "lamp-7", "user": null, "worker": null, "workers": false,
        "publish": true, "subscribe": true, "filter": "light/+",
    });
    assert_eq!((&allowed["allowed"], &allowed["filter"]), (&true.into(), &rule["filter"]));
    let listed = eventually("the other node has both rules", || {
        let listed = second.ask(&["topic", "rules", "ls", "-o", "json"]).json();
        (listed.as_array().unwrap().len() == 2).then_some(listed)
    });
    assert_eq!(listed[1], rule);
    second.ask(&["topic", "rules", "revoke", "light/+", "--client", "lamp-7"]).ends_with(0);
    second.ask(&["topic", "rules", "revoke", "light/+", "--client", "lamp-7"]).ends_with(3);
    first.ask(&["topic", "rules", "allow", "a#"]).ends_with(2);

    assert_eq!(first.ask(&["mqtt", "ls", "-o", "json"]).json(), json!({"clients": [], "silent": []}));
    for absent in ["show", "kick"] {
        first.ask(&["mqtt", absent, "lamp-7"]).ends_with(3);
    }
}

#[test]
fn an_agent_that_cannot_let_clients_in_says_which_key_is_wrong() {
    let place = Place::new();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    fs::write(place.path("half.pem"), "-----BEGIN CERTIFICATE-----\n").unwrap();
    let tls = ["--mqtt-tls", "127.0.0.1:0", "--mqtt-certificate", "half.pem", "--mqtt-key"];
    for (arguments, code, words) in [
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
        let mut agent = place.agent("control-1", arguments);
        agent.ends_with(code);
        assert!(agent.log().contains(&words), "{words}: {}", agent.log());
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
        let output = command.args(["-h", "127.0.0.1", "-p", port]).args(arguments).output().unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    #[test]
    fn clients_of_one_node_and_commands_at_another_hear_each_other() {
        let place = Place::new();
        let [first, second] = pair(&place, &["--mqtt", "127.0.0.1:0", "--mqtt-open"]);
        let ports = [first.mqtt_port("mqtt"), second.mqtt_port("mqtt")];
        let port = ports[0].clone();
        let lamp = thread::spawn(move || {
            run("mosquitto_sub", &port, &["-i", "lamp-7", "-t", "plant/#", "-v", "-C", "2"])
        });
        let client = eventually("the other node lists the client", || {
            let listed = second.ask(&["mqtt", "ls", "-o", "json"]).json();
            listed["clients"].as_array().unwrap().iter().find(|client| client["subscriptions"] == 1).cloned()
        });
        let version = &client["connection"]["version"];
        assert_eq!(
            (&client["client"], &client["node"], version),
            (&"lamp-7".into(), &"control-1".into(), &"3.1.1".into())
        );
        let shown = second.ask(&["mqtt", "show", "lamp-7"]).ends_with(0).out;
        assert!(shown.contains("control-1") && shown.contains("MQTT 3.1.1"), "{shown}");
        eventually("the client's filter is listed", || (filters(&second) == ["plant/#"]).then_some(()));
        wait_for_routes(&second, "control-2", 1);

        second.ask(&["topic", "pub", "plant/7/heat", "21.5"]).ends_with(0);
        let published =
            run("mosquitto_pub", &ports[1], &["-V", "5", "-t", "plant/8/heat", "-m", "22", "-q", "2", "-r"]);
        assert!(published.0, "{published:?}");
        assert_eq!(lamp.join().unwrap(), (true, "plant/7/heat 21.5\nplant/8/heat 22\n".to_owned()));
        let retained = ["topic", "sub", "plant/+/heat", "-n", "1"];
        assert_eq!(first.ask(&retained).ends_with(0).out, "plant/8/heat 22\n");

        let away = ["-i", "door", "-c", "-q", "1", "-t", "a", "-E"];
        assert!(run("mosquitto_sub", &ports[0], &away).0);
        let kicked = second.ask(&["mqtt", "kick", "door", "-o", "json"]).json();
        assert_eq!(kicked, json!({"client": "door", "kicked": true, "nodes": ["control-1"]}));
        second.ask(&["mqtt", "kick", "door"]).ends_with(3);
    }

    #[test]
    fn clients_prove_who_they_are_and_do_what_rules_allow() {
        let place = Place::new();
        let control = place.agent("control-1", &["--mqtt", "127.0.0.1:0"]);
        control.wait_until_ready();
        let port = control.mqtt_port("mqtt");
        let password = control.ask(&["mqtt", "password", "lamp-7"]).ends_with(0).out;
        let publish = |topic: &str, password: &str| {
            let who = ["-V", "5", "-i", "lamp-7", "-u", "lamp-7", "-P", password];
            run("mosquitto_pub", &port, &[&who[..], &["-q", "1", "-r", "-t", topic, "-m", "on"]].concat())
        };
        assert!(!publish("clients/lamp-7/state", "wrong").0);
        assert!(publish("clients/lamp-7/state", password.trim()).0);
        publish("plant/lamp-7", password.trim());
        assert_eq!(control.ask(&["topic", "retained"]).ends_with(0).out, "clients/lamp-7/state on\n");
        control.ask(&["topic", "rules", "allow", "plant/%c", "--publish"]).ends_with(0);
        eventually("the rule takes effect", || {
            publish("plant/lamp-7", password.trim());
            (control.ask(&["topic", "retained", "plant/lamp-7"]).code == 0).then_some(())
        });
    }

    #[test]
    fn clients_come_over_tls_with_certificates_that_name_them() {
        let place = Place::new();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "an authority of a test");
        let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        fs::write(place.path("authority.pem"), authority.pem()).unwrap();
        for name in ["127.0.0.1", "lamp-7"] {
            let key = KeyPair::generate().unwrap();
            let certificate = CertificateParams::new(vec![name.to_owned()]).unwrap();
            let certificate = certificate.signed_by(&key, &authority).unwrap().pem();
            fs::write(place.path(&format!("{name}.pem")), certificate).unwrap();
            fs::write(place.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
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
        let control = place.agent("control-1", &[&tls[..], &authorities].concat());
        control.wait_until_ready();
        let port = control.mqtt_port("mqtt-tls");
        let [authority, certificate, key] = ["authority.pem", "lamp-7.pem", "lamp-7.key"]
            .map(|file| place.path(file).to_str().unwrap().to_owned());
        let publish = |id: &str, proof: &[&str]| {
            let message =
                ["-i", id, "-t", "clients/lamp-7/state", "-m", "on", "-q", "1", "-r", "--cafile", &authority];
            run("mosquitto_pub", &port, &[&message[..], proof].concat())
        };
        let proof = ["--cert", &certificate, "--key", &key];
        assert!(!publish("lamp-7", &[]).0 && !publish("door", &proof).0);
        let published = publish("lamp-7", &proof);
        assert!(published.0, "{published:?}");
        assert_eq!(control.ask(&["topic", "retained"]).ends_with(0).out, "clients/lamp-7/state on\n");
    }
}
