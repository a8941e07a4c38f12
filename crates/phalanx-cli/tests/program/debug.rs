//! Tests that `phalanx debug` writes an archive for bug reports that contains no secrets.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::agents::{TestEnv, eventually};
use crate::workers::{Cluster, via_control};

/// A marker in all user data that must not appear in the archive.
const MARK: &str = "hush-4711";

#[test]
fn debug_archive_has_diagnostics_and_no_secrets() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    cluster.cli(&["publish", "shift", MARK]).exits_with(0);
    cluster.cli(&["kv", "put", "worker-1", MARK, MARK]).exits_with(0);
    let job = format!(
        "name = \"web\"\ncount = 1\nupdate.healthy-after = '0s'\n\
         [process]\nprogram = \"sh\"\narguments = [\"-c\", \"echo {MARK}; sleep 600\"]\n\
         environment = {{ TOKEN = \"{MARK}\" }}\n"
    );
    fs::write(env.path("web.toml"), job).unwrap();
    cluster.cli(&["job", "apply", "web.toml", "--wait=30s"]).exits_with(0);
    // Run a task that prints the marker and fails.
    let ended = format!("echo {MARK} >&2; exit 3");
    env.run(&via_control(&["task", "run", "worker-1"], &["sh", "-c", &ended])).exits_with(0);
    eventually("the task's exit is reported", || cluster.cli(&["events"]).out.contains("exit").then_some(()));

    let output = cluster.cli(&["debug", "report.tar"]).exits_with(0);
    assert_eq!(output.out, "report.tar\n");
    let path = env.path("report.tar");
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
    let secrets = ["secret", "worker"].map(|file| fs::read_to_string(env.path(file)).unwrap());
    for secret in secrets.iter().map(|secret| secret.trim()).chain([MARK]) {
        let at = text.find(secret);
        assert!(at.is_none(), "{}", &text[at.unwrap_or_default().saturating_sub(300)..][..600]);
    }
    cluster.cli(&["debug", "report.tar"]).exits_with(1);
}
