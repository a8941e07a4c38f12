//! Tests `phalanx doctor` on a real cluster.

use rustix::process::Signal;

use crate::agents::{TestEnv, eventually};

#[test]
fn doctor_passes_a_healthy_cluster_and_reports_a_killed_worker() {
    let env = TestEnv::new();
    let control = env.agent("control-1", &[]);
    control.wait_until_ready();
    let listen = control.listen();
    let credential = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &listen];
    let worker = env.agent("worker-1", &credential);
    worker.wait_until_ready();
    let healthy = eventually("doctor checks the worker", || {
        let output = control.cli(&["doctor"]).exits_with(0);
        output.out.contains("2 nodes").then_some(output.out)
    });
    assert_eq!(healthy, "No problems found: checked 2 nodes and 0 jobs.\n");
    assert!(worker.cli(&["doctor", "-o", "json"]).json().as_array().unwrap().is_empty());

    worker.signal(Signal::KILL);
    let finding = eventually("the worker is missing", || {
        let output = control.cli(&["doctor", "-o", "json"]);
        let findings: serde_json::Value = serde_json::from_str(&output.out).unwrap();
        let finding = findings.as_array().unwrap().first().cloned()?;
        (output.code == 1).then_some(finding)
    });
    assert_eq!((&finding["finding"], &finding["about"][0]), (&"workers-missing".into(), &"worker-1".into()));
}
