//! Tests that `phalanx debug` writes an archive for bug reports that contains no secrets.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::agents::{Place, eventually};
use crate::workers::{Cluster, at_control};

/// A marker in all user data that must not appear in the archive.
const MARK: &str = "hush-4711";

#[test]
fn the_file_has_what_helps_and_nothing_secret() {
    let place = Place::new();
    let cluster = Cluster::start(&place);
    cluster.ask(&["publish", "shift", MARK]).ends_with(0);
    cluster.ask(&["kv", "put", "worker-1", MARK, MARK]).ends_with(0);
    let job = format!(
        "name = \"web\"\ncount = 1\n[process]\nprogram = \"sh\"\narguments = [\"-c\", \"echo {MARK}; sleep 600\"]\n\
         environment = {{ TOKEN = \"{MARK}\" }}\n"
    );
    fs::write(place.path("web.toml"), job).unwrap();
    cluster.ask(&["job", "apply", "web.toml", "--wait=30s"]).ends_with(0);
    // Run a task that prints the marker and fails.
    let ended = format!("echo {MARK} >&2; exit 3");
    place.run(&at_control(&["task", "run", "worker-1"], &["sh", "-c", &ended])).ends_with(0);
    eventually("the task's exit is reported", || cluster.ask(&["events"]).out.contains("exit").then_some(()));

    let said = cluster.ask(&["debug", "report.tar"]).ends_with(0);
    assert_eq!(said.out, "report.tar\n");
    let path = place.path("report.tar");
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    let bytes = fs::read(&path).unwrap();
    let text = String::from_utf8(bytes).unwrap();
    for file in
        ["findings.json", "status.json", "nodes.json", "jobs.json", "events.jsonl", "metrics/worker-1.txt"]
    {
        assert!(text.contains(&format!("{file}\0")), "{file}");
    }
    for fact in ["phalanx_calls_total", "\"name\": \"web\"", "\"event\":\"task-stopped\""] {
        assert!(text.contains(fact), "{fact}");
    }
    let secrets = ["secret", "worker"].map(|file| fs::read_to_string(place.path(file)).unwrap());
    for secret in secrets.iter().map(|secret| secret.trim()).chain([MARK]) {
        let at = text.find(secret);
        assert!(at.is_none(), "{}", &text[at.unwrap_or_default().saturating_sub(300)..][..600]);
    }
    cluster.ask(&["debug", "report.tar"]).ends_with(1);
}
