//! Tests that a node or operator that cannot connect gets the reason: once in the log, and in every status
//! query.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::agents::{TestEnv, eventually, unresponsive_address};

/// The error that a node or operator with a wrong secret gets.
const WRONG_SECRET: &str = "the secret is wrong";

#[test]
fn unconnected_worker_reports_the_error_for_each_address() {
    let env = TestEnv::new();
    let control = env.agent("control-1", &[]);
    control.wait_until_ready();
    let credential = env.run(&["secret", "generate", "--worker", "other"]).exits_with(0).out;
    fs::write(env.path("stranger"), credential).unwrap();
    fs::set_permissions(env.path("stranger"), fs::Permissions::from_mode(0o600)).unwrap();
    let (refused, closed) = unresponsive_address();
    // With the socket closed, the host replies that the port is unreachable.
    drop(refused);
    let (listen, name) = (control.listen(), "nowhere.invalid");
    let addresses = format!("phalanx://{listen},{closed},{name}:7000");
    let role = ["--role", "worker", "--worker-credential-file", "stranger", "--discover", &addresses];
    let worker = env.agent("worker-1", &role);

    let log_lines = || {
        let log = worker.log();
        log.lines()
            .filter(|line| line.contains("reaches no control node"))
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    eventually("the worker logs a warning", || {
        log_lines().iter().any(|line| line.contains("WARN")).then_some(())
    });
    let status = worker.status();
    let explanation = status["explanation"].as_str().unwrap();
    let warnings: Vec<String> = log_lines().into_iter().filter(|line| line.contains("WARN")).collect();
    assert_eq!(warnings.len(), 1, "{warnings:#?}");
    for text in [&warnings[0], explanation] {
        assert!(text.contains(&format!("{listen}: {WRONG_SECRET}")), "{text}");
        assert!(
            text.contains(&format!("{closed}: its host reports that no process listens on that port")),
            "{text}"
        );
        assert!(text.contains(&format!("{name}: the name does not resolve")), "{text}");
    }
    assert_eq!(status["notices"][0]["notice"], "unreached", "{status}");
    let found = env.run(&["discover", &addresses, "-o", "json"]).json();
    assert!(found["records"].to_string().contains(name), "{found}");
    control.wait_until_logged(WRONG_SECRET);
}

#[test]
fn operator_with_a_wrong_secret_gets_the_reason_every_time() {
    let env = TestEnv::new();
    let control = env.agent("control-1", &[]);
    control.wait_until_ready();
    let listen = control.listen();
    let status = ["status", "--address", &listen, "--cluster", "media", "--secret-file", "other"];
    for _ in 0..8 {
        let refused = env.run(&status).exits_with(5);
        assert!(refused.err.contains(WRONG_SECRET), "{refused:?}");
    }
}
