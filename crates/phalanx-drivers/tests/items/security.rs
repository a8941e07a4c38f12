//! The policy, paths and limits hold for every item.

use std::fs;

use phalanx_drivers::process::Policy;
use phalanx_jobs::items::{Cause, Command};
use test_kit::write_executable;

use crate::batch::{ID, command, failure, scripts, word};
use crate::fixture::start;

#[tokio::test]
async fn policy_is_checked_after_substitution() {
    let (batch, _directory) = start(command(&["{}"]), |policy| policy);
    assert_eq!(batch.launcher.check(&batch.template()), Ok(()));
    batch.output("true").await;
    for program in ["id", "/bin/true", "./true", "true; id"] {
        assert!(failure(&batch.run(program).await).1.contains("does not allow the program"), "{program}");
    }
    let injecting = Command { environment: [("LD_PRELOAD".to_owned(), word("{}"))].into(), ..scripts() };
    for command in [command(&["id"]), injecting, Command { directory: Some("/".into()), ..scripts() }] {
        let (batch, directory) = start(command, |policy| policy);
        assert!(batch.launcher.check(&batch.template()).is_err());
        assert_eq!(failure(&batch.run("true").await).0, Cause::NotStarted);
        assert_eq!(fs::read_dir(directory.path().join("root")).unwrap().count(), 0);
    }
}

#[tokio::test]
async fn executing_an_upload_needs_the_opt_in() {
    let (mut denied, _directory) = start(command(&["./tool"]), |policy| policy);
    denied.upload("tool", b"#!/bin/sh\necho ran").await;
    assert!(denied.launcher.check(&denied.template()).unwrap_err().contains("run-uploads"));
    assert!(failure(&denied.run("").await).1.contains("run-uploads"));
    let (allowed, _directory) = start(denied.command.clone(), Policy::allow_running_uploads);
    assert_eq!(allowed.output("").await, "ran\n");
}

#[tokio::test]
async fn paths_cannot_leave_the_items_directory() {
    for path in ["../a", "a/../../b", "/a", "", "a//b"] {
        let (mut batch, _directory) =
            start(Command { stdout_file: Some(word("{}")), ..command(&["true"]) }, |policy| policy);
        assert!(failure(&batch.run(path).await).1.contains("is invalid"), "{path}");
        batch.launcher.release(ID);
        batch.command.stdout_file = None;
        assert!(
            failure(&batch.attempt(batch.file_item(path, b"").await).await).1.contains("is invalid"),
            "{path}"
        );
        batch.upload(path, b"").await;
        assert!(batch.launcher.check(&batch.template()).unwrap_err().contains("is invalid"), "{path}");
    }
}

#[tokio::test]
async fn links_and_special_files_fail_the_item() {
    let (batch, directory) = start(scripts(), |policy| policy);
    let outside = directory.path().display();
    fs::write(directory.path().join("secret"), "secret").unwrap();
    for create in [format!("ln -s {outside}/secret"), format!("ln -s {outside}"), "mkfifo".to_owned()] {
        let end = batch.run(format!("mkdir out/a; printf 1 > out/file; {create} out/a/odd")).await;
        let (cause, message) = failure(&end);
        assert!(cause == Cause::Aborted && message.contains("out/a/odd,"), "{create}: {message}");
        assert!(end.files.is_empty());
    }
    assert_eq!(failure(&batch.run(format!("rmdir out; ln -s {outside} out")).await).0, Cause::Storage);
    assert!(batch.output("ls -A out").await.is_empty() && directory.path().join("secret").exists());
}

/// Needs root.
#[tokio::test]
#[ignore = "needs: root"]
async fn items_run_as_the_configured_user_who_owns_their_files() {
    let script =
        "echo $(id -u; id -G; cat $0 upload) > /dev/stdout; rm upload; cp $0 $1; touch ../x 2>&- || true";
    let (mut batch, directory) = start(command(&["sh", "-c", script, "{in}", "{out}"]), |policy| {
        policy.run_as(65_534, 65_534).supplementary_groups([54_322])
    });
    batch.upload("upload", b"two").await;
    let end = batch.attempt(batch.file_item("a/b", b"one").await).await;
    assert_eq!(batch.files(&end).await, ["a/b=one"]);
    assert_eq!(batch.text(&end.output).await, "65534 65534 54322 onetwo\n");

    batch.launcher.release(ID);
    let base = fs::read_dir(directory.path().join("root")).unwrap().next().unwrap().unwrap().path();
    assert!(!base.join("x").exists());
    std::os::unix::fs::chown(base, Some(65_534), None).unwrap();
    assert!(failure(&batch.run("").await).1.contains("belongs to another user"));
}

#[tokio::test]
async fn flooding_or_disk_filling_item_fails_alone() {
    let (batch, _directory) = start(scripts(), |policy| policy.item_bytes_max(1 << 20));
    for script in
        ["yes", "yes >&2", "head -c 2M /dev/zero > out/a", "head -c 2M /dev/zero > scratch; sleep 60"]
    {
        let (end, other) = tokio::join!(batch.run(script), batch.output("echo fine"));
        assert_eq!((failure(&end).0, &*other), (Cause::OutputLimit, "fine\n"), "{script}");
        assert!(end.output.size() + end.log.size() <= 64 << 10);
    }
}

#[tokio::test]
async fn start_error_names_a_missing_interpreter() {
    let programs = tempfile::tempdir().unwrap();
    let script = format!("{}/script", programs.path().display());
    write_executable(&script, "#!/no/such/interpreter\n");
    let (batch, _directory) = start(command(&[&script]), |policy| policy.allow_program(script.as_str()));
    let end = batch.run("").await;
    assert!(failure(&end).1.contains("its interpreter is missing"), "{:?}", failure(&end));
}
