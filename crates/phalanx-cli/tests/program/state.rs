//! Tests `phalanx state` and `phalanx recover` on a real cluster that loses its quorum.

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::agents::{Agent, TestEnv, eventually};

/// Waits until the agent's view of the cluster state satisfies `condition`, and returns it.
fn wait_for_state(agent: &Agent<'_>, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    eventually(what, || {
        let state = agent.cli(&["state", "-o", "json"]).json();
        if condition(&state) { Ok(state) } else { Err(state.to_string()) }
    })
}

fn voters(state: &Value, is_reachable: bool) -> usize {
    let members = state["members"].as_array().unwrap().iter();
    members.filter(|member| member["voter"] == true && member["reachable"] == is_reachable).count()
}

/// Waits until the findings about the cluster state are `expected`, as a list of `[finding, about]`.
fn wait_for_findings(agent: &Agent<'_>, expected: &Value) {
    eventually(&format!("doctor reports {expected}"), || {
        let output = agent.cli(&["doctor", "-o", "json"]);
        let all: Vec<Value> = serde_json::from_str(&output.out).map_err(|_| output.err)?;
        let own = all.iter().filter(|it| it["finding"].as_str().unwrap().starts_with("state-"));
        let found: Value = own.map(|it| json!([it["finding"], it["about"]])).collect();
        if found == *expected { Ok(()) } else { Err(found.to_string()) }
    });
}

#[test]
fn lost_quorum_is_reported_and_recovered() {
    let env = TestEnv::new();
    let first = env.agent("control-1", &["--expected-controls", "3"]);
    let listen = first.listen();
    let others = ["control-2", "control-3"]
        .map(|node| env.agent(node, &["--expected-controls", "3", "--discover", &listen]));
    first.wait_until_ready();
    wait_for_state(&first, "three voters have a leader", |state| {
        state["mode"] == "quorum" && state["leader"].is_string() && voters(state, true) == 3
    });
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
    first.cli(&["state", "conflicts", "--clear"]).exits_with(4);

    let recovered = eventually("the state is recovered", || {
        let output = first.cli(&["recover"]);
        if output.code == 0 { Ok(output) } else { Err(output.err) }
    });
    assert!(recovered.out.contains("replica of control-1"), "{recovered:?}");
    assert!(recovered.err.contains("acknowledged writes"), "{recovered:?}");
    wait_for_state(&first, "the survivor leads", |state| state["leader"] == "control-1");
    wait_for_findings(&first, &json!([]));
    first.wait_until_logged("the cluster state has a leader again");
    let audit = first.cli(&["audit"]).exits_with(0).out;
    assert!(audit.lines().any(|line| line.contains("recover_state") && line.contains("done")), "{audit}");
}
