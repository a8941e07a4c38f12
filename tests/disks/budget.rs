//! The disk budget of a control node.

use phalanx::{FileStore, Store};
use serde_json::Value;

use crate::disks::Fixture;

fn start() -> Fixture {
    let mut fixture = Fixture::with_disk("48m");
    let root = fixture.launcher.directory.display();
    let text = format!("[drivers.process]\nprograms = [\"sh\"]\nroots = [\"{root}\"]\n");
    fixture.launcher.write("c1.toml", &text).unwrap();
    fixture.start_with(&["--config", "c1.toml"]);
    fixture
}

fn submit(fixture: &Fixture, name: &str, script: &str) {
    let flags = ["batch", "run", "--detach", "--name", name, "--range", "1..4"];
    fixture.launcher.cli("c1", &[&flags[..], &["--", "sh", "-c", script, "sh"]].concat()).exits_with(0);
}

fn describe(fixture: &Fixture, name: &str) -> Value {
    serde_json::from_str(&fixture.cli(&["batch", "describe", name, "-o", "json"])).unwrap_or_default()
}

#[test]
#[ignore = "needs: mounts"]
fn batch_beyond_its_share_is_held_alone_and_resumes() {
    let fixture = start();
    submit(&fixture, "old", "head -c 5M /dev/urandom");
    fixture.until("the first batch fits", |it| describe(it, "old")["state"] == "succeeded");
    submit(&fixture, "big", "head -c 5M /dev/urandom");
    fixture.until("the second is held", |it| describe(it, "big")["held"] == true);
    submit(&fixture, "small", "true");
    fixture.until("a batch without files runs", |it| describe(it, "small")["state"] == "succeeded");
    let findings = fixture.cli(&["doctor", "-o", "json"]);
    assert!(findings.contains("batch-files-nearly-full") && findings.contains("batch-stalled"), "{findings}");
    fixture.cli(&["batch", "rm", "old"]);
    fixture.until("the held batch resumes", |it| describe(it, "big")["state"] == "succeeded");
    assert_eq!(describe(&fixture, "big")["retried"], 0);
}

#[test]
#[ignore = "needs: mounts"]
fn restart_cancel_and_removal_work_after_another_program_has_filled_the_disk() {
    let mut fixture = start();
    submit(&fixture, "old", "head -c 2M /dev/urandom");
    fixture.until("the first batch ends", |it| describe(it, "old")["state"] == "succeeded");
    submit(&fixture, "long", "exec sleep 600");
    fixture.disk.fill();
    fixture.kill();
    fixture.start_with(&["--config", "c1.toml"]);
    fixture
        .until("doctor reports it", |it| it.cli(&["doctor", "-o", "json"]).contains("disk-reserve-in-use"));
    assert!(!fixture.apply("meanwhile", 1));
    fixture.launcher.cli("c1", &["batch", "cancel", "long"]).exits_with(0);
    fixture.launcher.cli("c1", &["batch", "rm", "old"]).exits_with(0);
    fixture.until("the removal has freed space", |it| it.apply("afterwards", 1));
}

/// Restarts the node, and waits until it reports this quota.
fn restart(fixture: &mut Fixture, arguments: &[&str], quota: u64) {
    fixture.kill();
    fixture.start_with(arguments);
    fixture.until("the quota applies", |it| state(it, "quota_bytes") == quota);
}

fn state(fixture: &Fixture, key: &str) -> u64 {
    fixture.launcher.cli("c1", &["state", "-o", "json"]).json()[key].as_u64().unwrap()
}

/// Stops the node, and erases the value that earlier releases did not store.
fn erase_quota_floor(fixture: &mut Fixture) {
    fixture.kill();
    FileStore::open(fixture.disk.path("c1/node.redb")).unwrap().write("quota-floor", b"").unwrap();
}

#[test]
#[ignore = "needs: mounts"]
fn only_a_large_state_of_an_earlier_release_raises_the_default_quota() {
    const DEFAULT: u64 = 2 << 20;
    let mut fixture = Fixture::with_disk("16m");
    restart(&mut fixture, &["--state-quota", "3MiB"], 3 << 20);
    let mut names = (0..).map(|number| format!("job-{number}"));
    while state(&fixture, "bytes") <= DEFAULT {
        assert!(names.by_ref().take(5).all(|name| fixture.apply(&name, 30_000)));
    }

    // This release has created the cluster, so the size of the state is irrelevant.
    restart(&mut fixture, &[], DEFAULT);
    assert!(!fixture.apply("refused", 30_000));

    erase_quota_floor(&mut fixture);
    fixture.start();
    assert!(fixture.apply("upgraded", 30_000));
    fixture
        .until("the state is measured", |it| (4 * DEFAULT..5 * DEFAULT).contains(&state(it, "quota_bytes")));
    let raised = state(&fixture, "quota_bytes");
    assert!(fixture.apply("grown", 30_000));

    restart(&mut fixture, &[], raised);
    assert!(fixture.apply("restarted", 30_000));

    restart(&mut fixture, &["--state-quota", "1MiB"], 1 << 20);
    assert!(!fixture.apply("refused", 30_000));
}

#[test]
#[ignore = "needs: mounts"]
fn small_state_of_an_earlier_release_gets_the_default_quota() {
    let mut fixture = Fixture::with_disk("16m");
    fixture.start();
    assert!(fixture.apply("small", 1));

    erase_quota_floor(&mut fixture);
    restart(&mut fixture, &[], 2 << 20);
}
