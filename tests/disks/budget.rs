//! The disk budget of a control node.

use serde_json::Value;

use crate::Fixture;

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
