//! Tests of cluster-wide views: the merged events of all control nodes, and the list of missing workers.

use std::fs::{self, File};
use std::process::Stdio;

use rustix::process::Signal;
use serde_json::Value;

use crate::agents::{Agent, CommandOutput, TestEnv, eventually};
use crate::workers::{Cluster, start_worker, via_control};

fn lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

/// Returns the name and the reporting node of each user event, in order.
fn published(events: &[Value]) -> Vec<(&str, &str)> {
    let user = events.iter().filter(|event| event["event"] == "user");
    user.map(|event| (event["name"].as_str().unwrap(), event["told_by"].as_str().unwrap())).collect()
}

/// Starts or restarts a control node that joins `other`.
fn control(env: &TestEnv, node: &str, other: &Agent) -> Agent {
    let agent = env.agent(node, &["--discover", &other.listen()]);
    agent.wait_until_ready();
    agent
}

/// Waits until each of the two control nodes sees the other as alive.
fn see_each_other(agents: [&Agent; 2]) {
    eventually("the nodes see each other", || {
        let sees = |agent: &Agent| {
            let status = agent.status();
            let members = status["members"].as_array().unwrap();
            members.len() == 2 && members.iter().all(|member| member["liveness"] == "alive")
        };
        agents.iter().all(|agent| sees(agent)).then_some(())
    });
}

#[test]
fn events_of_all_control_nodes_are_merged() {
    let env = TestEnv::new();
    let first = env.agent("control-1", &[]);
    first.wait_until_ready();
    let mut second = control(&env, "control-2", &first);
    see_each_other([&first, &second]);
    for name in ["a", "b", "c"] {
        first.cli(&["publish", name, ""]).exits_with(0);
    }
    let events =
        |arguments: &[&str]| first.cli(&[&["events", "-o", "json"], arguments].concat()).exits_with(0);

    let all = eventually("both nodes report all events", || {
        let output = events(&["--all", "--since", "10m"]);
        let all = lines(&output.out);
        (published(&all).len() == 6).then_some(all)
    });
    assert!(all.iter().all(|event| event["node"].is_string() || event["event"] == "job"), "{all:#?}");
    for reporter in ["control-1", "control-2"] {
        let numbers = all.iter().filter(|event| event["told_by"] == reporter);
        assert!(
            numbers.map(|event| event["number"].as_u64()).is_sorted(),
            "the events of {reporter} must stay in order"
        );
    }
    let once = lines(&events(&[]).out);
    let names: Vec<&str> = published(&once).into_iter().map(|(name, _)| name).collect();
    assert_eq!(names, ["a", "b", "c"], "an event that both nodes report must be shown once");
    eventually("--limit returns the newest events in order", || {
        let (newest, all) = (lines(&events(&["--limit", "3"]).out), lines(&events(&[]).out));
        (newest.len() == 3 && all.ends_with(&newest)).then_some(())
    });
    assert_eq!(events(&["--since", "2200-01-01T00:00:00Z"]).out, "");
    let text = first.cli(&["events"]).exits_with(0).out;
    assert!(text.contains("  control-2     joined "), "control-2 must report that control-1 joined: {text}");

    // Event numbers are local to a node, so `--since NUMBER` reads only that node's events.
    let alone = lines(&events(&["--since", "0"]).out);
    assert!(alone.iter().all(|event| event["told_by"] == "control-1"));
    let next = lines(&events(&["--since", &alone[0]["number"].to_string(), "--limit", "2"]).out);
    assert_eq!(next, alone[1..3], "resuming from a number must return the following events");

    second.signal(Signal::KILL);
    second.wait();
    eventually("the dead node is named, and the other events are listed", || {
        let output = events(&[]);
        (output.err.contains("control-2 did not respond") && published(&lines(&output.out)).len() == 3)
            .then_some(())
    });
}

#[test]
fn event_follower_misses_nothing_across_node_restarts() {
    let env = TestEnv::new();
    let mut first = env.agent("control-1", &[]);
    first.wait_until_ready();
    let mut second = control(&env, "control-2", &first);
    see_each_other([&first, &second]);
    let received = env.path("told");
    let follow = ["events", "--all", "-f", "-o", "json", "--socket", "control-1.sock"];
    let errors = File::create(env.path("errors")).unwrap();
    let output = File::create(&received).unwrap();
    let _following = env.start_with(&follow, Stdio::null(), output.into(), errors.into());
    let received = || {
        let text = fs::read_to_string(&received).unwrap();
        // The last line may be incomplete.
        lines(&text[..text.rfind('\n').map_or(0, |end| end + 1)])
    };
    let wait_for_event = |name: &str, by: &[&str]| {
        eventually(&format!("{by:?} report {name}"), || {
            let received = received();
            let published = published(&received);
            by.iter().all(|by| published.contains(&(name, *by))).then_some(())
        });
    };
    let both = ["control-1", "control-2"];
    // The follower misses events that are published before it connects, so publish until one arrives.
    eventually("the command follows both nodes", || {
        first.cli(&["publish", "begin", ""]).exits_with(0);
        let received = received();
        let reporters: Vec<_> = published(&received).into_iter().map(|(_, by)| by).collect();
        both.iter().all(|by| reporters.contains(by)).then_some(())
    });

    second.signal(Signal::KILL);
    second.wait();
    first.cli(&["publish", "alone", ""]).exits_with(0);
    second = control(&env, "control-2", &first);
    see_each_other([&first, &second]);
    first.cli(&["publish", "again", ""]).exits_with(0);
    wait_for_event("again", &both);

    first.signal(Signal::KILL);
    first.wait();
    first = control(&env, "control-1", &second);
    see_each_other([&first, &second]);
    second.cli(&["publish", "end", ""]).exits_with(0);
    wait_for_event("end", &both);

    let received = received();
    for (name, by) in [("alone", &both[..1]), ("again", &both), ("end", &both)] {
        let published = published(&received);
        let reporters = published.iter().filter(|(received, _)| *received == name).map(|(_, by)| *by);
        let mut reporters: Vec<_> = reporters.collect();
        reporters.sort_unstable();
        assert_eq!(
            reporters,
            by,
            "each node must report {name} once: {}",
            fs::read_to_string(env.path("errors")).unwrap()
        );
    }
    for by in both {
        let numbers: Vec<_> = received
            .iter()
            .filter(|event| event["told_by"] == by)
            .map(|event| event["number"].as_u64())
            .collect();
        assert!(numbers.is_sorted_by(|one, next| one < next), "{by} must not repeat an event: {numbers:?}");
    }
}

const JOB: &str = r#"
name = "web"
count = 1
update.healthy-after = '0s'
where = "core"

[process]
program = "sleep"
arguments = ["600"]
"#;

/// Returns a worker's row in the JSON output of `node ls`.
fn row(agent: &Agent, worker: &str) -> Option<Value> {
    let output: CommandOutput = agent.cli(&["node", "ls", "-o", "json"]);
    let nodes: Value = serde_json::from_str(&output.out).ok()?;
    nodes["nodes"].as_array()?.iter().find(|node| node["node"] == worker).cloned()
}

fn wait_until_missing(agent: &Agent, worker: &str) -> Value {
    eventually(&format!("{worker} is listed as missing"), || {
        row(agent, worker).filter(|row| row["state"] == "not-connected")
    })
}

#[test]
fn dead_worker_stays_listed_until_it_returns_or_leaves() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    let task = env.run(&via_control(&["task", "run", "worker-1"], &["sleep", "600"])).exits_with(0);
    let task = task.out.trim().rsplit('/').next().unwrap().to_owned();
    eventually("the control node counts the task", || {
        (row(&cluster.control, "worker-1")?["worker"]["tasks"] == 1).then_some(())
    });
    cluster.worker.signal(Signal::KILL);
    cluster.worker.wait();
    let row_then = wait_until_missing(&cluster.control, "worker-1");
    assert_eq!((&row_then["worker"], &row_then["role"]), (&Value::Null, &"worker".into()), "{row_then:#}");
    assert!(row_then["since"].is_string(), "{row_then:#}");
    let then = &row_then["last_seen"];
    assert_eq!((&then["tasks"], &then["owner"]), (&1.into(), &"control-1".into()), "{row_then:#}");
    assert_eq!(then["labels"], "core;group=a");
    assert!(then["running"][0]["task"].as_str().unwrap().contains(&task), "{task}: {row_then:#}");

    cluster.cli(&["node", "ls"]).exits_with(0);
    let described = cluster.cli(&["node", "describe", "worker-1"]).exits_with(0).out;
    assert!(described.contains("not-connected since 2"), "{described}");
    let described = cluster.cli(&["node", "describe", "worker-1", "-o", "json"]).json();
    assert_eq!((&described["state"], &described["last_seen"]), (&row_then["state"], then));
    let top = cluster.cli(&["top"]).exits_with(0).out;
    assert!(top.starts_with("1 node, 1 ready, 0 tasks, 1 missing\n") && top.contains("worker-1"), "{top}");

    cluster.worker = start_worker(&env, "worker-1", &cluster.listen);
    let back = eventually("the worker is back", || {
        row(&cluster.control, "worker-1").filter(|row| row["state"] == "ready")
    });
    assert_eq!((&back["state"], &back["last_seen"]), (&"ready".into(), &Value::Null), "{back:#}");
    cluster.worker.signal(Signal::TERM);
    cluster.worker.exits_with(0);
    eventually("the worker that left is no longer listed", || {
        row(&cluster.control, "worker-1").is_none().then_some(())
    });
}

#[test]
fn missing_worker_is_remembered_after_its_control_node_dies() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let mut survivor = cluster.control;
    let mut host = control(&env, "control-2", &survivor);
    see_each_other([&survivor, &host]);

    // The ring assigns the worker to the new node. Until the worker has moved, its owner could change at any time.
    eventually("control-2 hosts the worker", || {
        let row = row(&survivor, "worker-1")?;
        (row["worker"]["owner"] == "control-2" && row["state"] == "ready").then_some(())
    });
    fs::write(env.path("web.toml"), JOB).unwrap();
    survivor.cli(&["job", "apply", "web.toml", "--wait=30s"]).exits_with(0);

    // Kill the worker together with the control node that hosts it.
    let mut worker = cluster.worker;
    for agent in [&worker, &host] {
        agent.signal(Signal::KILL);
    }
    worker.wait();
    host.wait();
    let missing = wait_until_missing(&survivor, "worker-1");
    assert_eq!(missing["last_seen"]["owner"], "control-2", "{missing:#}");
    assert_eq!(missing["last_seen"]["running"][0]["instance"]["job"], "web", "{missing:#}");

    // After a restart, the survivor knows the missing worker only from its store.
    let restart = |mut agent: Agent, node: &str| {
        agent.signal(Signal::TERM);
        agent.exits_with(0);
        drop(agent);
        let agent = env.agent(node, &[]);
        agent.wait_until_ready();
        agent
    };
    let name = "control-1";
    survivor = restart(survivor, name);
    assert_eq!(wait_until_missing(&survivor, "worker-1")["since"], missing["since"]);
    survivor.cli(&["node", "forget", "worker-1"]).exits_with(0);
    assert_eq!(row(&survivor, "worker-1"), None);

    // A worker that dies while no control node is running is also listed as missing.
    let mut late = start_worker(&env, "worker-2", &survivor.listen());
    eventually("worker-2 is hosted", || (row(&survivor, "worker-2")?["state"] == "ready").then_some(()));
    survivor.signal(Signal::TERM);
    survivor.exits_with(0);
    late.signal(Signal::KILL);
    late.wait();
    drop(survivor);
    let survivor = env.agent(name, &[]);
    wait_until_missing(&survivor, "worker-2");
    assert_eq!(row(&survivor, "worker-1"), None, "worker-1 must stay forgotten");
}
