//! Tests `phalanx state`, `phalanx recover` and `phalanx snapshot` on real clusters.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use rustix::process::Signal;
use serde_json::{Value, json};
use test_kit::Launcher;

use crate::agents::{Agent, TestEnv, eventually};
use crate::workers::{Cluster, start_worker};

/// Waits until the agent's view of the cluster state satisfies `condition`, and returns it.
pub(crate) fn wait_for_state(agent: &Agent, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    eventually(what, || {
        let state = agent.cli(&["state", "-o", "json"]).json();
        if condition(&state) { Ok(state) } else { Err(state.to_string()) }
    })
}

pub(crate) fn voters(state: &Value, is_reachable: bool) -> usize {
    let members = state["members"].as_array().unwrap().iter();
    members.filter(|member| member["voter"] == true && member["reachable"] == is_reachable).count()
}

/// Waits until the findings about the cluster state are `expected`, as a list of `[finding, about]`.
pub(crate) fn wait_for_findings(agent: &Agent, expected: &Value) {
    eventually(&format!("doctor reports {expected}"), || {
        let output = agent.cli(&["doctor", "-o", "json"]);
        let all: Vec<Value> = serde_json::from_str(&output.out).map_err(|_| output.err)?;
        let own = all.iter().filter(|it| it["finding"].as_str().unwrap().starts_with("state-"));
        let found: Value = own.map(|it| json!([it["finding"], it["about"]])).collect();
        if found == *expected { Ok(()) } else { Err(found.to_string()) }
    });
}

/// Starts three control nodes, and waits until they are a group in quorum mode.
pub(crate) fn start_group(env: &TestEnv, [first, second, third]: [&str; 3]) -> (Agent, [Agent; 2]) {
    let first = env.agent(first, &["--expected-controls", "3"]);
    let listen = first.listen();
    let others =
        [second, third].map(|node| env.agent(node, &["--expected-controls", "3", "--discover", &listen]));
    first.wait_until_ready();
    wait_for_state(&first, "three voters have a leader", |state| {
        state["mode"] == "quorum" && state["leader"].is_string() && voters(state, true) == 3
    });
    (first, others)
}

#[test]
fn lost_quorum_is_reported_and_recovered() {
    let env = TestEnv::new();
    let (first, others) = start_group(&env, ["control-1", "control-2", "control-3"]);
    wait_for_findings(&first, &json!([]));
    assert!(first.cli(&["recover"]).exits_with(1).err.contains("needs no recovery"));
    assert!(first.cli(&["state", "merge"]).exits_with(1).err.contains("no rival group"));
    assert_eq!(first.cli(&["state", "conflicts", "-o", "json"]).json()["conflicts"], json!([]));

    others.iter().for_each(|agent| agent.signal(Signal::KILL));
    wait_for_state(&first, "the quorum is lost", |state| {
        state["leader"].is_null() && voters(state, false) == 2
    });
    let shown = first.cli(&["state"]).exits_with(0).out;
    assert!(shown.contains("unreachable voters: control-2, control-3"), "{shown}");
    let status = first.cli(&["status"]).exits_with(0).out;
    assert!(status.contains("quorum, no leader, 1 of 3 voters reachable"), "{status}");
    let lost =
        json!([["state-no-leader", ["control-1"]], ["state-voter-unreachable", ["control-2", "control-3"]]]);
    wait_for_findings(&first, &lost);
    first.wait_until_logged("the cluster state has no leader");
    first.cli(&["state", "conflicts", "--clear"]).exits_with(1);
    assert!(first.cli(&["snapshot", "save", "a.snap"]).exits_with(1).err.contains("--stale"));
    assert!(!env.path("a.snap").exists());
    first.cli(&["snapshot", "save", "a.snap", "--stale"]).exits_with(0);

    let recovered = eventually("the state is recovered", || {
        let output = first.cli(&["recover"]);
        if output.code == 0 { Ok(output) } else { Err(output.err) }
    });
    assert!(recovered.out.contains("replica of control-1"), "{recovered:?}");
    assert!(recovered.err.contains("acknowledged writes"), "{recovered:?}");
    wait_for_state(&first, "the survivor leads", |state| state["leader"] == "control-1");
    assert!(recovered.err.contains("control-2, control-3"), "{recovered:?}");
    eventually("the survivor has a majority", || (first.status()["majority"] == true).then_some(()));
    wait_for_findings(&first, &json!([]));
    first.wait_until_logged("the cluster state has a leader again");
    let audit = first.cli(&["audit"]).exits_with(0).out;
    assert!(audit.lines().any(|line| line.contains("recover_state") && line.contains("done")), "{audit}");
}

#[test]
fn commands_report_a_quorum_that_was_just_lost() {
    let env = TestEnv::new();
    let (first, others) = start_group(&env, ["control-1", "control-2", "control-3"]);
    fs::write(env.path("worker.toml"), "worker-credential-file = 'worker'\n").unwrap();
    let worker = start_worker(&env, "w1", &first.listen());
    let cli = |command: &str| first.cli(&command.split(' ').collect::<Vec<_>>());
    apply(&env, &first, "web", 1);
    eventually("the worker is drained", || (cli("node drain w1 --persist").code == 0).then_some(()));
    worker.signal(Signal::KILL);
    eventually("the worker is gone", || (!cli("node ls").out.contains("w1")).then_some(()));

    others.iter().for_each(|agent| agent.signal(Signal::KILL));
    let stale = eventually("a read is stale", || {
        Some(cli("job ls -o json")).filter(|output| output.err.contains("may be stale"))
    });
    assert!(stale.out.contains("\"unknown\""), "{stale:?}");
    assert!(cli("job describe web").out.contains("unknown"));
    wait_for_state(&first, "the voters are unreachable", |state| voters(state, false) == 2);
    for command in ["node label w1 gpu", "node ready w1", "job scale web 2 --wait"] {
        let refused = cli(command).exits_with(1);
        assert!(refused.err.contains("nothing was changed"), "{refused:?}");
        assert!(refused.err.contains("control-2, control-3"), "{refused:?}");
    }
    let forgotten = cli("node forget w1").exits_with(0);
    assert!(forgotten.err.contains("keeps any permanent labels"), "{forgotten:?}");
}

#[test]
fn snapshot_is_not_saved_to_a_file_named_dash() {
    let env = TestEnv::new();
    assert!(env.run(&["snapshot", "save", "-"]).exits_with(2).err.contains("standard output"));
}

/// Waits until the agent follows a leader of `members` reachable nodes in `mode`, and returns that leader.
fn wait_for_group(agent: &Agent, mode: &str, members: usize) -> Value {
    let state = wait_for_state(agent, &format!("{members} nodes are in {mode} mode"), |state| {
        let in_sync = state["members"].as_array().unwrap().iter();
        let in_sync = in_sync.filter(|member| member["reachable"] == true && member["lag"] == 0);
        state["mode"] == mode && state["leader"].is_string() && in_sync.count() == members
    });
    state["leader"].clone()
}

#[test]
fn jobs_survive_growing_to_three_nodes_and_shrinking_to_one() {
    let env = TestEnv::new();
    let mut first = env.agent("grow-1", &[]);
    first.wait_until_ready();
    apply(&env, &first, "alone", 1);
    let [mut second, third] =
        ["grow-2", "grow-3"].map(|node| env.agent(node, &["--discover", &first.listen()]));
    third.wait_until_ready();
    wait_for_state(&third, "three nodes vote", |state| state["mode"] == "quorum" && voters(state, true) == 3);
    apply(&env, &second, "together", 2);
    for agent in [&mut first, &mut second] {
        agent.signal(Signal::TERM);
        agent.exits_with(0);
    }
    wait_for_group(&third, "quorum", 1);
    apply(&env, &third, "last", 3);
    assert_eq!(job_counts(&third), json!({"alone": 1, "together": 2, "last": 3}));
}

#[test]
fn pair_keeps_acknowledged_jobs_when_either_node_is_killed() {
    for (has_disks, kills_leader) in [(true, true), (true, false), (false, true)] {
        let env = TestEnv::new();
        let start = if has_disks { Launcher::agent } else { Launcher::agent_in_memory };
        let first = start(&env, "pair-1", &["--expected-controls", "2"]);
        let second = start(&env, "pair-2", &["--expected-controls", "2", "--discover", &first.listen()]);
        [&first, &second].into_iter().for_each(Agent::wait_until_ready);
        apply(&env, &first, "first", 1);
        let is_leader = wait_for_group(&first, "single-voter", 2) == "pair-1";
        let (victim, survivor) = if is_leader == kills_leader { (first, second) } else { (second, first) };
        apply(&env, &victim, "before", 2);
        victim.signal(Signal::KILL);
        wait_for_group(&survivor, "single-voter", 1);
        apply(&env, &survivor, "after", 3);
        assert_eq!(job_counts(&survivor), json!({"first": 1, "before": 2, "after": 3}));
    }
}

#[test]
fn rival_groups_merge_on_command() {
    let env = TestEnv::new();
    let (ours, _others) = start_group(&env, ["a1", "a2", "a3"]);
    let (theirs, _others) = start_group(&env, ["b1", "b2", "b3"]);
    apply(&env, &theirs, "web", 1);
    ours.cli(&["join", &theirs.listen()]).exits_with(0);
    wait_for_state(&ours, "the rivals are known", |state| state["rivals"].as_array().unwrap().len() == 3);
    assert_eq!(ours.cli(&["state", "merge", "-o", "json"]).json()["groups"], 1);
    for agent in [&ours, &theirs] {
        wait_for_state(agent, "one group remains", |state| {
            state["rivals"] == json!([]) && state["members"].as_array().unwrap().len() == 6
        });
    }
    eventually("the rival's job is imported", || (job_counts(&ours) == json!({"web": 1})).then_some(()));
}

pub(crate) fn apply(env: &TestEnv, agent: &Agent, job: &str, count: u32) {
    let file =
        format!("name = '{job}'\ncount = {count}\n[process]\nprogram = 'sleep'\narguments = ['600']\n");
    fs::write(env.path("job.toml"), file).unwrap();
    agent.cli(&["job", "apply", "job.toml"]).exits_with(0);
}

pub(crate) fn job_counts(agent: &Agent) -> Value {
    let jobs = agent.cli(&["job", "ls", "-o", "json"]).json();
    let jobs = jobs.as_array().unwrap().iter();
    jobs.map(|job| (job["name"].as_str().unwrap().to_owned(), job["desired"].clone())).collect()
}

#[test]
fn snapshot_restores_a_running_and_a_fresh_cluster() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let wait_for_tasks = |count: usize| {
        eventually(&format!("{count} tasks run"), || {
            let listed = cluster.cli(&["task", "ls", "-o", "json"]).json();
            let tasks = listed["tasks"].as_array().unwrap().iter();
            (tasks.filter(|task| task["state"] == "running").count() == count).then_some(())
        });
    };
    apply(&env, &cluster.control, "web", 1);
    let network = ["--address", &cluster.listen, "--cluster", "media", "--secret-file", "secret"];
    env.run(&[&["snapshot", "save", "a.snap"], &network[..]].concat()).exits_with(0);
    assert_eq!(fs::metadata(env.path("a.snap")).unwrap().permissions().mode() & 0o777, 0o600);
    apply(&env, &cluster.control, "web", 3);
    apply(&env, &cluster.control, "later", 1);
    wait_for_tasks(4);

    let file = fs::read(env.path("a.snap")).unwrap();
    let (start, end) = file.split_at(file.len() - 1);
    let flipped = [start, &[!end[0]]].concat();
    for (bytes, problem) in [(start, "truncated"), (&flipped[..], "corrupt"), (&b"text"[..], "not a Phalanx")]
    {
        fs::write(env.path("bad.snap"), bytes).unwrap();
        let refused = cluster.cli(&["snapshot", "restore", "bad.snap"]).exits_with(1);
        assert!(refused.err.contains(problem), "{refused:?}");
    }
    assert_eq!(job_counts(&cluster.control), json!({"web": 3, "later": 1}));

    let restored = env.run(&[&["snapshot", "restore", "a.snap"], &network[..]].concat()).exits_with(0);
    assert!(restored.err.contains("do not need: later"), "{restored:?}");
    assert_eq!(job_counts(&cluster.control), json!({"web": 1, "later": 1}));
    wait_for_tasks(2);
    let audit = cluster.cli(&["audit"]).exits_with(0).out;
    assert!(audit.contains("save_snapshot") && audit.contains("restore_snapshot"), "{audit}");

    let fresh = env.agent("fresh", &[]);
    fresh.wait_until_ready();
    fresh.cli(&["snapshot", "restore", "a.snap"]).exits_with(0);
    assert_eq!(job_counts(&fresh), json!({"web": 1}));
}
