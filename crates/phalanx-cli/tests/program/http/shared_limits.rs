//! Fills each limit that users share as one user, and checks that the others can still work.

use std::any::Any;
use std::io::{Read, Write};

use phalanx::Login;
use phalanx_operator::Client;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::client::Site;
use super::protection::{agent_with, create_token};
use crate::agents::{Agent, TestEnv, eventually};

struct User {
    name: &'static str,
    site: Site,
    login: Login,
    runtime: Runtime,
}

/// A part of a limit. A connection is held until this is dropped.
type Part = Box<dyn Any>;

struct Limit {
    /// The words by which `doctor` describes the limit.
    subject: &'static str,
    flags: &'static [&'static str],
    /// Takes one more part under a new name, or returns `None` if the user is refused.
    take: fn(&User, &str) -> Option<Part>,
}

const LIMITS: [Limit; 8] = [
    Limit { subject: "on operator connections", flags: &[], take: operator_connections },
    Limit { subject: "on HTTP connections", flags: &[], take: |user, _| begin_body(user, 1) },
    Limit {
        subject: "on HTTP streams",
        flags: &[],
        take: |user, _| hold(user, "GET /v1/watch?list=nodes", "", "200"),
    },
    Limit { subject: "on memory for HTTP", flags: &[], take: |user, _| begin_body(user, 1 << 20) },
    Limit { subject: "of the cluster state", flags: &["--state-quota", "2MiB"], take: batches },
    Limit { subject: "on jobs", flags: &[], take: job },
    Limit { subject: "on schedules", flags: &[], take: schedule },
    Limit { subject: "on batches", flags: &[], take: batches },
];

/// Opens up to 32 connections, which one link carries.
fn operator_connections(user: &User, _: &str) -> Option<Part> {
    user.runtime.block_on(async {
        let client = Client::connect_as(&user.login, &[]).await.unwrap();
        let mut clients = Vec::new();
        for _ in 0..32 {
            let mut another = client.another().await.unwrap();
            if another.notices().await.is_ok() {
                clients.push(another);
            }
        }
        (!clients.is_empty()).then(|| Box::new(clients) as Part)
    })
}

/// Sends the head of a request, and keeps the connection if the response has the `expected` status.
fn hold(user: &User, request: &str, headers: &str, expected: &str) -> Option<Part> {
    let Site { address, token } = &user.site;
    let mut stream = user.site.connect();
    write!(stream, "{request} HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\n{headers}\r\n")
        .unwrap();

    let mut line = [0; 12];
    stream.read_exact(&mut line).unwrap();
    let status = String::from_utf8_lossy(&line[9..]);
    assert!(status == expected || status == "429", "{request}: {status}");
    (status == expected).then(|| Box::new(stream) as Part)
}

fn begin_body(user: &User, bytes: usize) -> Option<Part> {
    hold(user, "POST /v1/batch", &format!("Content-Length: {bytes}\r\nExpect: 100-continue\r\n"), "100")
}

fn create(user: &User, method: &str, path: &str, body: &str) -> Option<Part> {
    let response = user.site.request(method, path, &[], body);
    let is_refused = response.body.contains(&format!(", and {} has ", user.name));
    assert!(response.status == 200 || is_refused, "{response:?}");
    (!is_refused).then(|| Box::new(()) as Part)
}

/// Submits a pipeline of 64 batches that ends at once, or else one batch.
fn batches(user: &User, name: &str) -> Option<Part> {
    let mut steps = json!({"first": {"command": ["false"]}});
    for step in 1..64 {
        steps[format!("s{step}")] = json!({"after": ["first"], "command": ["true"]});
    }

    let submit = |body: Value| create(user, "POST", "v1/batch", &body.to_string());
    submit(json!({"name": name, "steps": steps}))
        .or_else(|| submit(json!({"name": format!("{name}-single"), "range": "1..1", "command": ["true"]})))
}

fn schedule(user: &User, name: &str) -> Option<Part> {
    create(
        user,
        "PUT",
        "v1/schedule",
        &json!({"name": name, "every": "@yearly", "command": ["true"]}).to_string(),
    )
}

fn job(user: &User, name: &str) -> Option<Part> {
    create(user, "PUT", "v1/job", &format!("name = '{name}'\ncount = 0\n[process]\nprogram = 'true'\n"))
}

fn log_in(agent: &Agent, admin: &Site, name: &'static str, role: &str) -> User {
    let invited = agent.cli(&["invite", "operator", name, "--role", role, "--out", "-"]).exits_with(0);
    let invitation: Login = invited.out.trim().parse().unwrap();

    let runtime = Runtime::new().unwrap();
    let login = runtime.block_on(async {
        let addresses = vec![agent.listen().parse().unwrap()];
        let mut client = Client::connect_as(&invitation, &addresses).await.unwrap();
        client.enrol(&invitation).await.unwrap().reached_at(addresses)
    });
    let site = Site { token: create_token(agent, &[name, "--role", role]), ..admin.clone() };
    User { name, site, login, runtime }
}

fn check(Limit { subject, flags, take }: &Limit) {
    let env = TestEnv::new();
    let root = env.path("work").display().to_string();
    std::fs::create_dir(&root).unwrap();
    let driver = [
        "--drivers.process.programs",
        "true",
        "--drivers.process.programs",
        "false",
        "--drivers.process.roots",
        &root,
    ];
    let (agent, site) = agent_with(&env, &[&driver[..], flags].concat());
    let [greedy, colleague, admin] = [("greta", "run"), ("carl", "run"), ("ada", "admin")]
        .map(|(name, role)| log_in(&agent, &site, name, role));
    agent.cli(&["batch", "run", "--range", "1..1", "--", "true"]).exits_with(0);
    schedule(&colleague, "nightly").unwrap();

    let parts = Vec::from_iter((0..).map_while(|number| take(&greedy, &format!("greedy-{number}"))));
    assert!(parts.len() > 1, "{subject}");

    assert!(take(&colleague, "colleague").is_some(), "{subject}");

    let run = colleague.site.post("v1/schedule/run?name=nightly").json_with(200);
    eventually("the colleague's schedule has run", || {
        let batch = colleague.site.get(&format!("v1/batch?name={}", run["batch"].as_str().unwrap()));
        (batch.json()["state"] == "succeeded").then_some(())
    });

    assert!(take(&admin, "admin").is_some(), "{subject}");

    schedule(&admin, "backup").unwrap();
    admin.site.post("v1/schedule/run?name=backup").json_with(200);

    let findings: Value =
        serde_json::from_str(&agent.cli(&["doctor", "-o", "json"]).exits_with(1).out).unwrap();
    let mut texts = findings.as_array().unwrap().iter().map(|finding| finding["text"].as_str().unwrap());
    assert!(
        texts.any(|text| text.contains(subject) && text.contains("user is greta")),
        "{subject}: {findings}"
    );
    agent.cli(&["revoke", "greta"]).exits_with(0);
}

#[test]
#[ignore = "slow: creates 10,000 batches"]
fn user_who_fills_a_limit_locks_nobody_out() {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();

    for limit in &LIMITS {
        check(limit);
    }
}
