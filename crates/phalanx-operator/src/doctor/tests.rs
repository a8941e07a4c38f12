//! Tests that each problem yields its finding code, and that a healthy cluster yields none.

use phalanx::{Address, Boot, Generation, MetricFamily, MetricKind, MetricValue, NodeId};

use super::*;
use crate::{
    ControlStatus, Formation, JobLine, Liveness, Member, MemberState, MissingNode, NodeNotice, Part, Status,
    StrategyStatus,
};

fn id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

fn gauge(name: &str, labels: &[(&str, &str)], value: f64) -> MetricFamily {
    let (names, values): (Vec<&str>, Vec<&str>) = labels.iter().copied().unzip();
    let mut family = MetricFamily::new(name, MetricKind::Gauge, "Says it.", &names);
    family.add(&values, MetricValue::Number(value));
    family
}

/// Returns the metrics of a healthy node.
fn metrics(version: &str, is_control: bool) -> Vec<MetricFamily> {
    let mut all = vec![
        gauge("phalanx_build_info", &[("version", version), ("role", "control")], 1.0),
        gauge("phalanx_discovery_failed", &[("strategy", "dns")], 0.0),
        gauge("phalanx_usage_ratio", &[("resource", "disk")], 0.6),
        gauge("phalanx_store_errors_total", &[], 0.0),
        gauge("phalanx_user_threads_spare", &[], 0.0),
        gauge("phalanx_events_lost_total", &[], 0.0),
    ];
    if is_control {
        all.push(gauge("phalanx_majority", &[], 1.0));
        all.push(gauge("phalanx_data_parts_short", &[("set", "photos")], 0.0));
        all.push(gauge("phalanx_data_shards_unavailable", &[("set", "photos")], 0.0));
        all.push(gauge("phalanx_data_parts_without_room", &[("set", "photos")], 0.0));
        all.push(gauge("phalanx_clock_ahead_seconds", &[], 0.0));
        all.push(gauge("phalanx_handshakes_refused_total", &[("reason", "wrong_secret")], 0.0));
        all.push(gauge("phalanx_state_mode", &[("mode", "unformed")], 0.0));
        all.push(gauge("phalanx_state_has_leader", &[], 1.0));
        all.push(gauge("phalanx_state_voter_unreachable", &[("peer", "c3")], 0.0));
        all.push(gauge("phalanx_state_bytes", &[], 90.0));
        all.push(gauge("phalanx_state_quota_bytes", &[], 100.0));
        all.push(gauge("phalanx_state_conflicts", &[], 0.0));
        all.push(gauge("phalanx_state_storage_failing", &[], 0.0));
        all.push(gauge("phalanx_state_rivals", &[], 0.0));
        all.push(gauge("phalanx_batch_storage_workers", &[("state", "full")], 0.0));
        all.push(gauge("phalanx_batch_files_lost", &[], 0.0));
        all.push(gauge("phalanx_batch_files_short", &[], 0.0));
        all.push(gauge("phalanx_batch_files_damaged", &[], 0.0));
    }
    all
}

fn member(name: &str) -> Member {
    Member {
        node: Boot { node: id(name), generation: Generation::from_u64(1) },
        liveness: Liveness::Alive,
        state: Some(MemberState::Active),
        addresses: vec!["10.0.0.1:7000".parse::<Address>().unwrap()],
        weight: 1,
        zone: String::new(),
    }
}

/// Returns the facts of a healthy cluster with two control nodes, a worker and a job.
fn healthy() -> Facts {
    let strategy = StrategyStatus { name: "dns".into(), found: 2, error: None };
    let control = ControlStatus {
        cluster_id: "x".into(),
        formation: Formation::Formed,
        majority: true,
        members: vec![member("c1"), member("c2")],
        hosted: 3,
        discovery: vec![strategy],
        sockets: Vec::new(),
    };
    let status = Status {
        cluster: "media".into(),
        node: member("c1").node,
        listen: "10.0.0.1:7000".parse().unwrap(),
        version: "0.2.0".into(),
        ready: true,
        explanation: "serving".into(),
        part: Part::Control(control),
    };
    let job = JobLine {
        name: "web".parse().unwrap(),
        version: 1,
        class: "process/1".into(),
        desired: Some(3),
        running: 3,
        status: "placed".into(),
    };
    let metrics = [("c1", true), ("c2", true), ("w1", false)];
    Facts {
        status: Some(status),
        metrics: metrics.map(|(node, is_control)| (id(node), self::metrics("0.2.0", is_control))).into(),
        jobs: vec![JobFacts::new(job, None)],
        ..Facts::default()
    }
}

/// Sets the value of a node's metric.
fn set_metric(facts: &mut Facts, node: &str, name: &str, value: f64) {
    let families = facts.metrics.get_mut(&id(node)).unwrap();
    let family = families.iter_mut().find(|family| family.name == name).expect(name);
    family.series[0].value = MetricValue::Number(value);
}

fn control(facts: &mut Facts) -> &mut ControlStatus {
    match &mut facts.status.as_mut().unwrap().part {
        Part::Control(control) => control,
        Part::Worker(_) => unreachable!("the queried node is a control node"),
    }
}

/// Injects a fault into a healthy cluster, and returns the only finding.
fn single_finding(inject: impl FnOnce(&mut Facts)) -> Finding {
    let mut facts = healthy();
    inject(&mut facts);
    let mut findings = examine(&facts);
    assert_eq!(findings.len(), 1, "{findings:#?}");
    let finding = findings.remove(0);
    assert!(finding.words.len() > 20 && finding.remedy.len() > 20, "{finding:#?}");
    finding
}

/// Injects a fault into the facts of a healthy cluster, and returns the code and subjects of the resulting
/// finding. Asserts that the finding describes a current problem, not a past one.
fn fault(inject: impl FnOnce(&mut Facts)) -> (String, Vec<String>) {
    let finding = single_finding(inject);
    assert!(!finding.is_past);
    (finding.code, finding.about)
}

fn expected(code: &str, about: &[&str]) -> (String, Vec<String>) {
    (code.to_owned(), about.iter().map(|name| (*name).to_owned()).collect())
}

#[test]
fn healthy_cluster_has_no_findings() {
    assert_eq!(examine(&healthy()), []);
    assert_eq!(examine(&Facts::default()), [], "absent facts yield no findings");
}

#[test]
fn control_node_problems_are_reported() {
    let forming = Formation::Forming { seen: 1, expected: 3 };
    assert_eq!(fault(|facts| control(facts).formation = forming), expected("not-formed", &[]));
    assert_eq!(
        fault(|facts| set_metric(facts, "c2", "phalanx_majority", 0.0)),
        expected("no-majority", &["c2"])
    );
    let down = |facts: &mut Facts| control(facts).members[1].liveness = Liveness::Down;
    assert_eq!(fault(down), expected("control-node-down", &["c2"]));
    let finding = single_finding(|facts| control(facts).discovery[0].error = Some("no such name".into()));
    assert_eq!(
        (finding.code.as_str(), finding.words.contains("dns: no such name")),
        ("discovery-fails", true)
    );
    let behind = |facts: &mut Facts| set_metric(facts, "c1", "phalanx_clock_ahead_seconds", -1_200.0);
    assert!(single_finding(behind).words.contains("c1 is 20 minutes behind"));
    assert_eq!(fault(behind), expected("clocks-apart", &["c1"]));
    let early = |facts: &mut Facts| {
        for (node, time) in [("c1", 1_000.0), ("c2", 1_539.0), ("w1", 1_002.0)] {
            facts.metrics.get_mut(&id(node)).unwrap().push(gauge("phalanx_schedule_time_seconds", &[], time));
        }
    };
    assert!(single_finding(early).words.contains("differ: c2 is 9 minutes ahead."));
    let older = |facts: &mut Facts| {
        facts.metrics.insert(id("w1"), metrics("0.1.9", false));
    };
    assert_eq!(fault(older), expected("mixed-versions", &["w1"]));
    let newer = |facts: &mut Facts| {
        facts.metrics.insert(id("w1"), metrics("0.10.0", false));
    };
    assert_eq!(fault(newer), expected("mixed-versions", &["c1", "c2"]));
    let disconnected = |facts: &mut Facts| {
        let worker = crate::WorkerStatus { status: phalanx::NodeStatus::Connecting, owner: None };
        facts.status.as_mut().unwrap().part = Part::Worker(worker);
    };
    assert_eq!(fault(disconnected), expected("worker-disconnected", &["c1"]));
    let explained = single_finding(|facts| {
        disconnected(facts);
        let text = "no control node was reached".into();
        facts.notices.push(NodeNotice { kind: "unreached".into(), since_unix_ms: 1, text });
    });
    assert_eq!((&*explained.code, &*explained.words), ("unreached", "No control node was reached."));
    let timed_out = |facts: &mut Facts| facts.unchecked = Some("the files of the schedules");
    assert_eq!(fault(timed_out), expected("check-incomplete", &[]));
    let unresponsive = |facts: &mut Facts| facts.silent.push(id("c2"));
    assert_eq!(fault(unresponsive), expected("control-node-silent", &["c2"]));
}

#[test]
fn cluster_state_problems_are_reported() {
    for (metric, value, code, about) in [
        ("phalanx_state_has_leader", 0.0, "state-no-leader", &["c2"][..]),
        ("phalanx_state_voter_unreachable", 1.0, "state-voter-unreachable", &["c3"]),
        ("phalanx_state_storage_failing", 1.0, "state-storage-failing", &["c2"]),
        ("phalanx_state_rivals", 3.0, "state-rivals", &["c2"]),
        ("phalanx_state_conflicts", 2.0, "state-conflicts", &[]),
        ("phalanx_state_bytes", 91.0, "state-nearly-full", &[]),
    ] {
        assert_eq!(fault(|facts| set_metric(facts, "c2", metric, value)), expected(code, about));
    }
    let mut facts = healthy();
    set_metric(&mut facts, "c2", "phalanx_state_has_leader", 0.0);
    set_metric(&mut facts, "c2", "phalanx_state_mode", 1.0);
    assert_eq!(examine(&facts), [], "an unformed state needs no leader");
}

#[test]
fn problems_of_the_history_are_reported() {
    let add = |facts: &mut Facts, metric| facts.metrics.get_mut(&id("c2")).unwrap().push(metric);
    for (reason, code) in [("no-state", "state-missing"), ("too-few-voters", "state-too-few-voters")] {
        let block =
            |facts: &mut Facts| add(facts, gauge("phalanx_state_blocked", &[("reason", reason)], 1.0));
        assert_eq!(fault(block), expected(code, &["c2"]));
    }
    let refused = |facts: &mut Facts| {
        facts.state.refused.push("c2".into());
        set_metric(facts, "c2", "phalanx_state_has_leader", 0.0);
        set_metric(facts, "c2", "phalanx_state_voter_unreachable", 1.0);
    };
    let far = |facts: &mut Facts| {
        add(facts, gauge("phalanx_state_slow_round_trip_seconds", &[], 1.5));
        add(facts, gauge("phalanx_peer_round_trip_seconds", &[("peer", "c1")], 1.5));
    };
    assert_eq!(fault(far), expected("state-slow-links", &["c2"]));
    assert_eq!(fault(|it| it.state.write_error = Some("late".into())), expected("state-not-writable", &[]));
    assert_eq!(fault(refused), expected("state-node-outdated", &["c2"]));
    assert_eq!(fault(|it| it.state.losses.merged.push("c2".into())), expected("state-fork-merged", &["c2"]));
    assert_eq!(fault(|it| it.state.losses.batches.push("b".into())), expected("batch-items-lost", &["b"]));
}

#[test]
fn missing_link_between_running_control_nodes_is_reported() {
    let link = |facts: &mut Facts, node: &str, peer: &str| {
        let round_trip = gauge("phalanx_peer_round_trip_seconds", &[("peer", peer)], 0.001);
        facts.metrics.get_mut(&id(node)).unwrap().push(round_trip);
    };
    let bridged = |facts: &mut Facts| ["c1", "c2", "w1"].into_iter().for_each(|node| link(facts, node, "c3"));
    assert_eq!(fault(bridged), expected("control-link-down", &["c1", "c2"]));
    let mut facts = healthy();
    link(&mut facts, "c1", "c2");
    link(&mut facts, "c2", "c3");
    assert_eq!(examine(&facts), [], "the link came up between the two responses");
}

#[test]
fn node_job_and_data_problems_are_reported() {
    let notice = NodeNotice {
        kind: "store-behind".into(),
        since_unix_ms: 1,
        text: "changes are not stored: full".into(),
    };
    assert_eq!(fault(|facts| facts.notices.push(notice)), expected("store-behind", &["c1"]));
    assert_eq!(
        fault(|facts| set_metric(facts, "w1", "phalanx_usage_ratio", 0.97)),
        expected("disk-full", &["w1"])
    );
    let missing = |facts: &mut Facts| facts.missing.push(MissingNode::new(id("w2"), 1, id("c1")));
    assert_eq!(fault(missing), expected("workers-missing", &["w2"]));
    let short = |facts: &mut Facts| {
        facts.jobs[0].job.running = 1;
        facts.jobs[0].job.status = "degraded".into();
        facts.jobs[0].waits = Some("no worker has the label gpu".into());
    };
    assert_eq!(fault(short), expected("job-short", &["web"]));
    assert!(
        single_finding(short).words.contains("1 of 3 instances are running: no worker has the label gpu")
    );
    for (status, code) in [("failed", "job-failed"), ("paused", "job-update-paused")] {
        let stuck = |facts: &mut Facts| {
            facts.jobs[0].job.status = status.into();
            facts.jobs[0].waits = Some("instance [0] exited with code 1".into());
        };
        assert_eq!(fault(stuck), expected(code, &["web"]));
    }
    let blocked = |facts: &mut Facts| set_metric(facts, "w1", "phalanx_user_threads_spare", 2.0);
    assert_eq!(fault(blocked), expected("handlers-block", &["w1"]));
    let short = |facts: &mut Facts| set_metric(facts, "c2", "phalanx_data_parts_short", 5.0);
    assert_eq!(fault(short), expected("data-short", &["photos"]));
    let full = |facts: &mut Facts| {
        short(facts);
        set_metric(facts, "c2", "phalanx_data_parts_without_room", 5.0);
    };
    assert_eq!(fault(full), expected("data-without-room", &["photos"]));
    let unavailable = |facts: &mut Facts| {
        short(facts);
        set_metric(facts, "c2", "phalanx_data_shards_unavailable", 5.0);
    };
    assert_eq!(fault(unavailable), expected("data-unavailable", &["photos"]));
    let orphaned = |facts: &mut Facts| facts.orphaned_sets.push("films".parse().unwrap());
    assert_eq!(fault(orphaned), expected("data-orphaned", &["films"]));
}

#[test]
fn short_and_damaged_files_of_batches_are_reported() {
    let short = |facts: &mut Facts| set_metric(facts, "c2", "phalanx_batch_files_short", 1.0);
    assert_eq!(fault(short), expected("batch-files-short", &["c2"]));
    let lost = |facts: &mut Facts| set_metric(facts, "c2", "phalanx_batch_files_lost", 1.0);
    assert_eq!(fault(lost), expected("batch-files-lost", &["c2"]));
    let sampled = |facts: &mut Facts| facts.unavailable_files.push("a".to_owned());
    assert_eq!(fault(sampled), expected("batch-files-unavailable", &["a"]));
    let full = |facts: &mut Facts| set_metric(facts, "c2", "phalanx_batch_storage_workers", 1.0);
    assert_eq!(fault(full), expected("storage-workers-degraded", &["c2"]));
    let damaged = single_finding(|facts| set_metric(facts, "c2", "phalanx_batch_files_damaged", 1.0));
    assert_eq!((damaged.code.as_str(), damaged.is_past), ("batch-files-damaged", true));
}

#[test]
fn past_problems_are_marked_and_sorted_last() {
    let secret = |facts: &mut Facts| set_metric(facts, "c2", "phalanx_handshakes_refused_total", 7.0);
    let lost = |facts: &mut Facts| set_metric(facts, "w1", "phalanx_events_lost_total", 7.0);
    let store = |facts: &mut Facts| set_metric(facts, "c1", "phalanx_store_errors_total", 1.0);
    for (finding, code) in [
        (single_finding(secret), "wrong-secret"),
        (single_finding(lost), "events-lost"),
        (single_finding(store), "store-errors"),
    ] {
        assert_eq!((finding.code.as_str(), finding.is_past), (code, true));
    }
    let mut facts = healthy();
    secret(&mut facts);
    set_metric(&mut facts, "w1", "phalanx_user_threads_spare", 2.0);
    let codes: Vec<String> = examine(&facts).into_iter().map(|finding| finding.code).collect();
    assert_eq!(codes, ["handlers-block", "wrong-secret"]);
}

#[test]
fn records_on_the_gossip_backend_are_reported() {
    let findings = examine(&Facts { is_on_gossip: true, ..Facts::default() });
    assert_eq!(findings.iter().map(|finding| finding.code.as_str()).collect::<Vec<_>>(), ["state-on-gossip"]);
    assert!(findings[0].words.contains("older version, or this node has not finished its switch"));
}

#[test]
fn shares_are_reported_before_they_are_full() {
    let findings = |bytes: f64| {
        let mut facts = healthy();
        facts.mqtt_queues = [("siren".into(), 0), ("viewer".into(), 9)].into();
        let metrics = facts.metrics.get_mut(&id("c1")).unwrap();
        for share in ["batch_files", "batch_state", "mqtt_log"] {
            metrics.push(gauge(&format!("phalanx_{share}_bytes"), &[("user", "ben")], bytes));
            metrics.push(gauge(&format!("phalanx_{share}_capacity_bytes"), &[], 100.0));
        }
        examine(&facts)
    };
    assert_eq!(findings(75.0), []);
    let [files, state, mqtt] = findings(76.0).try_into().unwrap();
    assert!(files.words.contains("ben") && state.code == "batch-state-nearly-full");
    assert_eq!(mqtt.about, ["viewer"]);
}
