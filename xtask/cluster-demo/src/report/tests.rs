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
fn what_was_asked_for_and_not_found_is_a_failure() {
    let options = Options { parts: [Part::Leave].into(), ..Options::default() };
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
fn what_was_shown_beside_files_is_judged() {
    let options = Options { parts: [Part::Jobs, Part::Wasm, Part::Docker].into(), ..Options::default() };
    let jobs = JobsFound { desired: 3, running_at_end: 3, replaced: 1, replaced_ms: Some(1), doubled: 0 };
    let wasm = ModulesFound {
        calls: 1,
        switched: 1,
        rolled_back: 1,
        workers_checked: 1,
        failed: 2,
        failed_by_kill: 2,
        ..ModulesFound::default()
    };
    let docker =
        ContainersFound { succeeded: 1, failed_as_told: 1, stopped: 1, ..ContainersFound::default() };
    let judged = |jobs: &JobsFound, wasm: &ModulesFound, docker: &ContainersFound| {
        let (jobs, wasm, docker) = (Some(jobs.clone()), Some(wasm.clone()), Some(docker.clone()));
        let found = Findings { script_done: true, jobs, wasm, docker, ..Findings::default() };
        report(found).failures(&options).len()
    };
    assert_eq!(judged(&jobs, &wasm, &docker), 0, "failures caused by a kill are expected");
    assert_eq!(judged(&JobsFound { doubled: 1, ..jobs.clone() }, &wasm, &docker), 1);
    assert_eq!(judged(&JobsFound { running_at_end: 2, ..jobs.clone() }, &wasm, &docker), 1);
    assert_eq!(judged(&jobs, &ModulesFound { failed: 3, ..wasm.clone() }, &docker), 1);
    assert_eq!(judged(&jobs, &ModulesFound { wrong: 1, ..wasm.clone() }, &docker), 1);
    assert_eq!(judged(&jobs, &ModulesFound { modules_lost: 1, ..wasm.clone() }, &docker), 1);
    assert_eq!(judged(&jobs, &wasm, &ContainersFound { left: 1, ..docker.clone() }), 1);
    assert_eq!(judged(&JobsFound::default(), &ModulesFound::default(), &ContainersFound::default()), 3);
}

#[test]
fn the_keys_of_the_findings_stand_beside_the_others() {
    let json = serde_json::to_value(report(Findings::default())).unwrap();
    assert_eq!(json["formed_ms"], 0);
    assert!(json["killed_control"].is_null() && json["findings"].is_null());
}

#[test]
fn messages_that_are_lost_with_their_control_node_are_no_failure() {
    let options = Options { parts: [Part::Topics].into(), ..Options::default() };
    let good = TopicsFound {
        programs: 1,
        connections: 1,
        acknowledged: 10,
        delivered: 1,
        unacknowledged: 1,
        cut_off_by_loss: 1,
        undelivered_by_loss: 1,
        ..TopicsFound::default()
    };
    let judged = |topics: TopicsFound| {
        let found = Findings { script_done: true, topics: Some(topics), ..Findings::default() };
        report(found).failures(&options).len()
    };
    assert_eq!(judged(good.clone()), 0);
    assert_eq!(judged(TopicsFound { missing: 1, ..good.clone() }), 1);
    assert_eq!(judged(TopicsFound { twice: 1, ..good.clone() }), 1);
    assert_eq!(judged(TopicsFound { out_of_order: 1, ..good.clone() }), 1);
    assert_eq!(judged(TopicsFound { cut_off: 1, ..good.clone() }), 1);
    assert_eq!(judged(TopicsFound { unacknowledged: 2, ..good }), 1);
    assert_eq!(judged(TopicsFound::default()), 1);
}
