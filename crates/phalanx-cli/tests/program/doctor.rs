//! Tests `phalanx doctor` on a real cluster.

use rustix::process::Signal;

use crate::agents::{Place, eventually};

#[test]
fn a_cluster_that_is_well_has_no_fault_and_a_killed_worker_is_one() {
    let place = Place::new();
    let control = place.agent("control-1", &[]);
    control.wait_until_ready();
    let listen = control.listen();
    let credential = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &listen];
    let worker = place.agent("worker-1", &credential);
    worker.wait_until_ready();
    let well = eventually("doctor checks the worker", || {
        let said = control.ask(&["doctor"]).ends_with(0);
        said.out.contains("2 nodes").then_some(said.out)
    });
    assert_eq!(well, "No problems found: checked 2 nodes and 0 jobs.\n");
    assert!(worker.ask(&["doctor", "-o", "json"]).json().as_array().unwrap().is_empty());

    worker.signal(Signal::KILL);
    let finding = eventually("the worker is missing", || {
        let said = control.ask(&["doctor", "-o", "json"]);
        let findings: serde_json::Value = serde_json::from_str(&said.out).unwrap();
        let finding = findings.as_array().unwrap().first().cloned()?;
        (said.code == 1).then_some(finding)
    });
    assert_eq!((&finding["finding"], &finding["about"][0]), (&"workers-missing".into(), &"worker-1".into()));
}
