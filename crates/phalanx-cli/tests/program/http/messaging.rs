//! Tests the routes for topics, MQTT clients, invitations, tokens and the audit log.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};

use super::client::Site;
use super::protection::agent_with;
use crate::agents::{TestEnv, eventually};

/// Follows a list's `Link` headers, and returns the field `column` of all rows. `pointer` locates the rows.
fn all_pages(site: &Site, path: &str, query: &str, pointer: &str, column: &str) -> Vec<Value> {
    let (mut values, mut next) = (Vec::new(), Some(query.to_owned()));
    while let Some(query) = next {
        let response = site.get(&format!("{path}{query}"));
        let page = response.json_with(200);
        values
            .extend(page.pointer(pointer).unwrap().as_array().unwrap().iter().map(|row| row[column].clone()));
        next = response.header("link").map(|link| link.split(['<', '>']).nth(1).unwrap().to_owned());
    }
    values
}

fn create_token(admin: &Site, query: &str) -> Site {
    let created = admin.post(&format!("v1/token/create?{query}")).json_with(200);
    Site { token: created["token"].as_str().unwrap().to_owned(), ..admin.clone() }
}

/// Connects an MQTT 3.1.1 client with a clean session.
fn connect_mqtt(port: &str, id: &str, password: &str) -> TcpStream {
    let mut body = b"\0\x04MQTT\x04\xc2\0\0".to_vec();
    for field in [id, id, password] {
        body.extend([0, u8::try_from(field.len()).unwrap()].into_iter().chain(field.bytes()));
    }
    let mut stream = TcpStream::connect(format!("127.0.0.1:{port}")).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    assert!(body.len() < 128, "the length must fit one byte");
    stream.write_all(&[&[0x10, body.len() as u8], &body[..]].concat()).unwrap();
    let mut acknowledgement = [0; 4];
    stream.read_exact(&mut acknowledgement).unwrap();
    assert_eq!(acknowledgement, [0x20, 2, 0, 0]);
    stream
}

#[test]
fn topics_and_mqtt_clients_are_managed() {
    let env = TestEnv::new();
    let (agent, site) = agent_with(&env, &["--mqtt", "127.0.0.1:0"]);
    for topic in ["a/1", "a/2"] {
        site.request("POST", &format!("v1/topics/publish?topic={topic}&retain=true"), &[], topic)
            .json_with(200);
    }
    assert_eq!(
        all_pages(&site, "v1/topics/retained", "?filter=a/%23&limit=1", "", "payload"),
        ["a/1", "a/2"]
    );
    site.get("v1/topics/retained?filter=a/3").json_with(404);
    assert_eq!(site.stream("v1/topics/messages?filter=a/2&filter=b").next().unwrap().1["payload"], "a/2");

    let rule = "v1/topics/rule?filter=a/%23&user=board&subscribe=true";
    assert_eq!(site.request("PUT", rule, &[], "").json_with(200)["allowed"], true);
    site.request("PUT", &format!("{rule}&workers=true"), &[], "").json_with(400);
    let rules = site.get("v1/topics/rules").json_with(200);
    assert_eq!((&rules[0]["user"], &rules[0]["publish"]), (&json!("board"), &json!(false)));
    assert_eq!(site.request("DELETE", rule, &[], "").json_with(200)["revoked"], true);
    site.request("DELETE", rule, &[], "").json_with(404);

    let printed = agent.cli(&["mqtt", "password", "--user", "board", "-o", "json"]).json();
    assert_eq!(site.post("v1/mqtt/user/password?user=board").json_with(200), printed);
    site.post("v1/mqtt/user/password?user=a:b").json_with(400);
    let _clients = ["door", "lamp"].map(|id| {
        let credentials = site.post(&format!("v1/mqtt/client/password?client={id}")).json_with(200);
        connect_mqtt(&agent.mqtt_port("mqtt"), id, credentials["password"].as_str().unwrap())
    });
    assert_eq!(all_pages(&site, "v1/mqtt/clients", "?limit=1", "/clients", "client"), ["door", "lamp"]);

    let reader = create_token(&site, "name=board&role=read");
    assert_eq!(reader.get("v1/mqtt/client?client=lamp").json_with(200)["sessions"][0]["node"], "control-1");
    for (method, path) in [
        ("GET", "v1/topics/retained?filter=a/1"),
        ("PUT", rule),
        ("POST", "v1/mqtt/client/kick?client=lamp"),
        ("POST", "v1/mqtt/client/password?client=lamp"),
        ("POST", "v1/mqtt/user/password?user=board"),
    ] {
        reader.request(method, path, &[], "").json_with(403);
    }
    assert_eq!(site.post("v1/mqtt/client/kick?client=lamp").json_with(200)["nodes"], json!(["control-1"]));
    eventually("the client is gone", || (site.get("v1/mqtt/client?client=lamp").status == 404).then_some(()));
    let actions = all_pages(&site, "v1/audit", "?who=anna", "/entries", "action");
    for action in ["allow_topics", "show_user_password", "kick_client"] {
        assert!(actions.contains(&action.into()), "{actions:?}");
    }
}

#[test]
fn only_admins_grant_and_revoke_access() {
    let env = TestEnv::new();
    let (agent, site) = agent_with(&env, &[]);
    let invited = site.post("v1/operator/invite?name=night&role=run&classes=process").json_with(200);
    fs::write(env.path("invitation"), invited["invitation"].as_str().unwrap()).unwrap();
    env.run(&["login", "invitation"]).exits_with(0);
    let certificates = site.get("v1/certificates").json_with(200);
    assert_eq!(
        (&certificates[0]["name"], &certificates[0]["classes"]),
        (&json!("night"), &json!(["process"]))
    );
    assert_eq!(site.post("v1/worker/invite?name=camera").json_with(200)["may"], Value::Null);
    site.post("v1/worker/invite?name=camera&within=2d").json_with(400);

    let runner = create_token(&site, "name=script&role=run&within=1h");
    site.post("v1/token/create").json_with(400);
    for (method, path) in [
        ("POST", "v1/token/create?name=script&role=read"),
        ("POST", "v1/operator/invite?name=script&role=read"),
        ("POST", "v1/worker/invite?name=camera"),
        ("POST", "v1/certificate/revoke?name=night"),
        ("POST", "v1/token/revoke?id=0123456789abcdef"),
        ("GET", "v1/tokens"),
        ("GET", "v1/certificates"),
        ("GET", "v1/audit"),
    ] {
        runner.request(method, path, &[], "").json_with(403);
    }
    assert_eq!(site.post("v1/certificate/revoke?name=script").json_with(200)["revoked"], true);
    runner.get("v1/status").json_with(401);
    let board = create_token(&site, "name=board&role=read");
    assert_eq!(board.get("v1/whoami").json_with(200)["name"], "board");
    let tokens = site.get("v1/tokens").json_with(200);
    assert!(!tokens.to_string().contains(&board.token));
    let listed = tokens.as_array().unwrap().iter().find(|token| token["name"] == "board").unwrap();
    assert_eq!(listed["issuer"], "anna");
    agent.cli(&["token", "revoke", listed["id"].as_str().unwrap()]).exits_with(0);
    board.get("v1/status").json_with(401);
    agent.cli(&["token", "revoke", "0123456789abcdef"]).exits_with(3);

    let objects = all_pages(&site, "v1/audit", "?who=anna&since=1h&limit=1", "/entries", "object");
    assert_eq!(objects, ["night run process", "camera worker", "script run", "script", "board read"]);
}
