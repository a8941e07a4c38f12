//! Tests that a node or operator that cannot connect gets the reason: once in the log, and in every status
//! query.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::agents::{Place, eventually, silent_address};

/// The error that a node or operator with a wrong secret gets.
const WRONG: &str = "the secret is wrong";

#[test]
fn a_worker_that_reaches_nobody_says_why_of_each_address() {
    let place = Place::new();
    let control = place.agent("control-1", &[]);
    control.wait_until_ready();
    let credential = place.run(&["secret", "generate", "--worker", "other"]).ends_with(0).out;
    fs::write(place.path("stranger"), credential).unwrap();
    fs::set_permissions(place.path("stranger"), fs::Permissions::from_mode(0o600)).unwrap();
    let (refused, nobody) = silent_address();
    // With the socket closed, the host replies that the port is unreachable.
    drop(refused);
    let (listen, name) = (control.listen(), "nowhere.invalid");
    let addresses = format!("phalanx://{listen},{nobody},{name}:7000");
    let told = ["--role", "worker", "--worker-credential-file", "stranger", "--discover", &addresses];
    let worker = place.agent("worker-1", &told);

    let said = || {
        let log = worker.log();
        log.lines()
            .filter(|line| line.contains("reaches no control node"))
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    eventually("the worker logs a warning", || said().iter().any(|line| line.contains("WARN")).then_some(()));
    let status = worker.status();
    let explanation = status["explanation"].as_str().unwrap();
    let warnings: Vec<String> = said().into_iter().filter(|line| line.contains("WARN")).collect();
    assert_eq!(warnings.len(), 1, "{warnings:#?}");
    for text in [&warnings[0], explanation] {
        assert!(text.contains(&format!("{listen}: {WRONG}")), "{text}");
        assert!(
            text.contains(&format!("{nobody}: its host reports that no process listens on that port")),
            "{text}"
        );
        assert!(text.contains(&format!("{name}: the name does not resolve")), "{text}");
    }
    assert_eq!(status["notices"][0]["notice"], "unreached", "{status}");
    let found = place.run(&["discover", &addresses, "-o", "json"]).json();
    assert!(found["records"].to_string().contains(name), "{found}");
    control.wait_until_logged(WRONG);
}

#[test]
fn an_operator_with_another_secret_is_told_so_each_time() {
    let place = Place::new();
    let control = place.agent("control-1", &[]);
    control.wait_until_ready();
    let listen = control.listen();
    let ask = ["status", "--address", &listen, "--cluster", "media", "--secret-file", "other"];
    for _ in 0..8 {
        let refused = place.run(&ask).ends_with(5);
        assert!(refused.err.contains(WRONG), "{refused:?}");
    }
}
