//! Tests of the checks that decide whether a run passed.

use super::*;

pub(crate) fn report(findings: Findings) -> Report {
    Report {
        controls: 3,
        workers: 5,
        files: 1,
        passes: 1,
        bytes: 1,
        verified: true,
        mismatches: 0,
        lost: 0,
        requests: 1,
        requests_failed: 0,
        requests_failed_reasons: BTreeMap::new(),
        request_p50_us: 1,
        request_p99_us: 1,
        events: 1,
        redelivered: 0,
        duplicates: 0,
        repeated_after_crash: 0,
        gaps: 0,
        retried_tasks: 0,
        findings,
        changes: Vec::new(),
        orphans: 0,
    }
}

#[test]
fn enabled_scenario_without_a_result_fails() {
    let options = Options { scenarios: [Scenario::Leave].into(), ..Options::default() };
    let done = Findings { script_done: true, ..Findings::default() };
    assert_eq!(
        report(done.clone()).failures(&options),
        ["a leaving control node hands over all its workers without any caller noticing"]
    );
    assert!(
        report(Findings::default()).failures(&options).is_empty(),
        "the user quit before the script completed"
    );
    let broken = Report { gaps: 1, ..report(Findings::default()) };
    assert_eq!(broken.failures(&options).len(), 1, "a gap is a failure even if the user quit early");
}

#[test]
fn optional_scenarios_are_checked() {
    let options = Options {
        scenarios: [Scenario::Jobs, Scenario::Wasm, Scenario::Docker].into(),
        ..Options::default()
    };
    let jobs = JobsReport { desired: 3, running_at_end: 3, replaced: 1, replaced_ms: Some(1), doubled: 0 };
    let wasm = ModulesReport {
        calls: 1,
        switched: 1,
        rolled_back: 1,
        workers_checked: 1,
        failed: 2,
        failed_by_kill: 2,
        ..ModulesReport::default()
    };
    let docker =
        ContainersReport { succeeded: 1, failed_as_told: 1, stopped: 1, ..ContainersReport::default() };
    let failures = |jobs: &JobsReport, wasm: &ModulesReport, docker: &ContainersReport| {
        let (jobs, wasm, docker) = (Some(jobs.clone()), Some(wasm.clone()), Some(docker.clone()));
        let findings = Findings { script_done: true, jobs, wasm, docker, ..Findings::default() };
        report(findings).failures(&options).len()
    };
    assert_eq!(failures(&jobs, &wasm, &docker), 0, "failures caused by a kill are expected");
    assert_eq!(failures(&JobsReport { doubled: 1, ..jobs.clone() }, &wasm, &docker), 1);
    assert_eq!(failures(&JobsReport { running_at_end: 2, ..jobs.clone() }, &wasm, &docker), 1);
    assert_eq!(failures(&jobs, &ModulesReport { failed: 3, ..wasm.clone() }, &docker), 1);
    assert_eq!(failures(&jobs, &ModulesReport { wrong: 1, ..wasm.clone() }, &docker), 1);
    assert_eq!(failures(&jobs, &ModulesReport { modules_lost: 1, ..wasm.clone() }, &docker), 1);
    assert_eq!(failures(&jobs, &wasm, &ContainersReport { left: 1, ..docker.clone() }), 1);
    assert_eq!(failures(&JobsReport::default(), &ModulesReport::default(), &ContainersReport::default()), 3);
}

#[test]
fn findings_are_flattened_in_the_json() {
    let json = serde_json::to_value(report(Findings::default())).unwrap();
    assert_eq!(json["formed_ms"], 0);
    assert!(json["killed_control"].is_null() && json["findings"].is_null());
}

#[test]
fn messages_lost_with_their_control_node_are_not_a_failure() {
    let options = Options { scenarios: [Scenario::Topics].into(), ..Options::default() };
    let good = TopicsReport {
        programs: 1,
        connections: 1,
        acknowledged: 10,
        delivered: 1,
        unacknowledged: 1,
        cut_off_by_loss: 1,
        undelivered_by_loss: 1,
        ..TopicsReport::default()
    };
    let failures = |topics: TopicsReport| {
        let findings = Findings { script_done: true, topics: Some(topics), ..Findings::default() };
        report(findings).failures(&options).len()
    };
    assert_eq!(failures(good.clone()), 0);
    assert_eq!(failures(TopicsReport { missing: 1, ..good.clone() }), 1);
    assert_eq!(failures(TopicsReport { twice: 1, ..good.clone() }), 1);
    assert_eq!(failures(TopicsReport { out_of_order: 1, ..good.clone() }), 1);
    assert_eq!(failures(TopicsReport { cut_off: 1, ..good.clone() }), 1);
    assert_eq!(failures(TopicsReport { unacknowledged: 2, ..good }), 1);
    assert_eq!(failures(TopicsReport::default()), 1);
}
