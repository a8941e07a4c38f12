//! Tests that the HTTP API returns the same results as the CLI, and serves only authorized clients.

mod batches;
mod client;
mod conformance;
mod data;
mod drivers;
mod front_ends;
mod generated_client;
mod jobs;
mod messaging;
mod objects;
mod protection;
mod schedules;
mod shared_limits;
mod tasks;
mod tls;
#[cfg(feature = "process")]
mod vault;

use std::fs;
use std::io::BufRead;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::agents::{Running, TestEnv, eventually};
use crate::workers::{Cluster, via_control};
use client::Site;

/// A `phalanx ui` process, which is killed on drop.
struct Ui {
    site: Site,
    _running: Running,
}

impl Ui {
    fn start(env: &TestEnv) -> Self {
        let mut running = env.start(&via_control(&["ui", "--no-open"], &[]), Stdio::null());
        let mut link = String::new();
        running.child().take_stdout().read_line(&mut link).unwrap();
        Self { site: Site::from_link(&link), _running: running }
    }
}

/// Removes the JSON fields that change over time.
fn without_volatile(mut value: Value) -> Value {
    match &mut value {
        Value::Object(fields) => {
            ["usage", "running_ms", "ended_ms_ago", "fence"].iter().for_each(|key| drop(fields.remove(*key)));
            fields.values_mut().for_each(|field| *field = without_volatile(field.take()));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| *item = without_volatile(item.take())),
        _ => {}
    }
    value
}

const JOB: &str = "name = \"web\"\ncount = 1\nupdate.healthy-after = '0s'\n\
    where = \"core\"\n[process]\nprogram = \"sleep\"\narguments = [\"600\"]\n";

#[test]
fn responses_match_the_cli_json_output() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let ui = Ui::start(&env);
    let site = &ui.site;
    let task = env.run(&via_control(&["task", "run", "worker-1"], &["sleep", "600"])).exits_with(0).out;
    let task = task.trim();
    let applied = site.request("PUT", "v1/job", &[], JOB).json_with(200);
    assert_eq!((&applied["name"], &applied["version"]), (&"web".into(), &1.into()));
    eventually("the job is running", || {
        (site.get("v1/job?name=web").json()["status"] == "placed").then_some(())
    });
    let escaped = task.replace('#', "%23");
    for (path, command) in [
        ("status", &["status"][..]),
        ("state", &["state"]),
        ("state/conflicts", &["state", "conflicts"]),
        ("nodes", &["node", "ls"]),
        ("node?name=worker-1", &["node", "describe", "worker-1"]),
        ("tasks", &["task", "ls"]),
        ("tasks?node=worker-1&all=true", &["task", "ls", "--node", "worker-1", "--all"]),
        (&format!("task?task={escaped}"), &["task", "describe", task]),
        ("jobs", &["job", "ls"]),
        ("job?name=web", &["job", "describe", "web"]),
        ("explain?where=core", &["task", "explain", "--where", "core"]),
        ("topics", &["topic", "ls"]),
        ("data", &["data", "ls"]),
    ] {
        eventually(&format!("{path} matches `phalanx {}`", command.join(" ")), || {
            let printed = cluster.cli(&[command, &["-o", "json"]].concat()).json();
            (without_volatile(site.get(&format!("v1/{path}")).json_with(200)) == without_volatile(printed))
                .then_some(())
        });
    }
    let wrong = site.get("v1/node?name=worker-9");
    let output = cluster.cli(&["node", "describe", "worker-9"]);
    let error = output.err.trim().trim_start_matches("phalanx: ");
    let expected = json!({"error": error, "code": output.code, "kind": "not-found"});
    assert_eq!(wrong.json_with(404), expected);
    for (path, text) in [
        ("v1/nodes?wehre=a", "takes after, limit, owner, status, where"),
        ("v1/nodes?where=(", "where: "),
        ("v1/nothing", "openapi.json"),
        ("v1/node", "?name="),
    ] {
        let response = site.get(path);
        assert!((400..405).contains(&response.status) && response.body.contains(text), "{response:?}");
    }
    for path in [
        "token/create",
        "token/join",
        "operator/invite",
        "worker/invite",
        "mqtt/client/password",
        "mqtt/user/password",
    ] {
        assert!(
            site.post(&format!("v1/{path}")).json_with(403)["error"].to_string().contains("outlive"),
            "{path}"
        );
    }
    let history = site.get("v1/metrics?node=worker-1").json_with(200);
    assert!(history["series"]["tasks"].as_array().unwrap().iter().any(Value::is_u64), "{history}");
    assert!(site.get("v1/openapi.json").json_with(200)["paths"]["/nodes"]["get"].is_object());
}

#[test]
fn lists_are_paginated_and_can_be_watched() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    let ui = Ui::start(&env);
    let site = &ui.site;
    let first = site.get("v1/nodes?limit=1&status=ready");
    assert_eq!(first.header("total-count"), Some("2"));
    assert_eq!(first.json_with(200)["nodes"].as_array().unwrap().len(), 1);
    let next = first.header("link").unwrap().split(['<', '>']).nth(1).unwrap();
    let second = site.get(&format!("v1/nodes{next}"));
    assert_eq!(second.json_with(200)["nodes"][0]["node"], "worker-1");
    assert_eq!(second.header("link"), None);

    let mut watch = site.stream("v1/watch?list=nodes&where=core");
    let (event, rows) = watch.next().unwrap();
    assert_eq!((event.as_str(), &rows[0]["node"]), ("rows", &"worker-1".into()));
    assert_eq!(site.post("v1/node/standby?name=worker-1").json_with(200)["status"], "standby");
    let changed = watch.find(|(event, rows)| event == "rows" && rows[0]["state"] == "standby");
    assert!(changed.is_some());
    assert_eq!(site.post("v1/node/ready?name=worker-1").json_with(200)["status"], "ready");
    let labels = site.post("v1/node/label?name=worker-1&change=core-&change=edge").json_with(200);
    assert_eq!(labels["labels"], "edge");
    assert!(watch.any(|(event, keys)| event == "gone" && keys == json!(["worker-1"])));
}

#[test]
fn events_and_task_logs_are_streamed() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let ui = Ui::start(&env);
    let site = &ui.site;
    cluster.cli(&["publish", "before", "1"]).exits_with(0);
    let mut events = site.stream("v1/events?since=10m");
    let mut receive = |name: &str| events.find(|(_, event)| event["name"] == name).unwrap().1;
    assert_eq!(receive("before")["told_by"], "control-1");
    let sent = site.request("POST", "v1/cluster/publish?name=after", &[], "<b>2</b>").json_with(200);
    assert_eq!(sent, json!({"name": "after", "payload_bytes": 8}));
    assert_eq!(receive("after")["payload"], "<b>2</b>", "text stays text");
    let known: Vec<_> = site.stream("v1/events?since=10m&follow=false").collect();
    assert!(
        known.iter().any(|(_, event)| event["name"] == "before"),
        "the stream must end after the past events"
    );

    let program = ["sh", "-c", "echo one; read line; echo $line"];
    let task = env.run(&via_control(&["task", "run", "worker-1", "--stdin"], &program)).exits_with(0).out;
    let task = task.trim().replace('#', "%23");
    let mut log = site.stream(&format!("v1/task/log?task={task}&follow=true"));
    assert_eq!(log.next().unwrap().1["text"], "one\n");
    let ended = site.post(&format!("v1/task/stop?task={task}")).json_with(200);
    assert_eq!(ended["state"], "killed", "{ended}");
    assert!(log.last().unwrap().1["exit"].is_object());
}

#[test]
fn workers_are_drained_and_jobs_changed() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let ui = Ui::start(&env);
    let site = &ui.site;
    fs::write(env.path("web.toml"), JOB).unwrap();
    cluster.cli(&["job", "apply", "web.toml", "--wait=30s"]).exits_with(0);
    assert_eq!(site.post("v1/job/scale?name=web&to=2").json_with(200)["version"], 2);
    eventually("the second instance is running", || {
        (site.get("v1/job?name=web").json()["instances"][1]["state"] == "running").then_some(())
    });
    let begun = site.post("v1/node/drain?name=worker-1&deadline=1s").json_with(200);
    assert!(begun["blocking"].is_array(), "{begun}");
    let progress = eventually("the drain's deadline has passed", || {
        let progress = site.get("v1/node/progress?name=worker-1").json_with(200);
        progress["error"].is_string().then_some(progress)
    });
    assert!(progress["blocking"][0]["why"].as_str().unwrap().contains("no other worker"), "{progress}");
    assert_eq!(site.post("v1/node/ready?name=worker-1").json_with(200)["status"], "ready");
    assert_eq!(site.request("DELETE", "v1/job?name=web", &[], "").json_with(200)["gone"], false);
    eventually("the job is removed", || (site.get("v1/job?name=web").status == 404).then_some(()));
}
