//! One user's mistake harms neither the worker nor the items of another user.

use std::fs;
use std::path::Path;

use phalanx_drivers::process::{Isolation, IsolationLevel, Limits, Policy};
use phalanx_jobs::items::{BatchId, Cause, Command, ItemRun};

use crate::batch::{Batch, failure, scripts};
use crate::fixture::{start, start_in, until};

fn isolate(policy: Policy) -> Policy {
    policy.isolate(Isolation::default())
}

fn annas(batch: &Batch, script: &str) -> ItemRun {
    ItemRun { owner: "anna".to_owned(), batch: BatchId(1), ..batch.item(script) }
}

/// Starts a launcher whose items may write `open`, except for `open/state`.
fn start_with_open_directory(top: &Path, command: Command) -> Batch {
    ["root", "open/state", "open/free"].iter().for_each(|name| fs::create_dir_all(top.join(name)).unwrap());
    let isolation = Isolation { writable: vec![top.join("open")], hidden: vec![top.join("open/state")] };
    start_in(top, command, |policy| policy.isolate(isolation))
}

#[tokio::test]
#[ignore = "needs: Landlock"]
async fn landlock_keeps_an_item_from_the_files_of_others() {
    assert_ne!(IsolationLevel::detect(), IsolationLevel::Limits);
    let directory = tempfile::tempdir().unwrap();
    let top = directory.path();
    let mut batch = start_with_open_directory(top, scripts());
    ["open/state/key", "logs/log", "public"].iter().for_each(|name| fs::write(top.join(name), "").unwrap());
    std::os::unix::fs::symlink("state", top.join("open/alias")).unwrap();
    batch.upload("data", b"private").await;
    let slot = batch.text(&batch.attempt(annas(&batch, "printf $PWD")).await.output).await;
    let script = |line: &str| format!("T={} A={slot}; {line}", top.display());
    batch.output(script("cat $T/public data > $T/open/free/new && mv data out/ && echo > /dev/null")).await;
    for line in [
        "cat $A/data",
        "rm $A/data",
        "ls ..",
        "ls /dev/shm",
        "cat $T/logs/log",
        "cat $T/open/state/key",
        "cat $T/open/alias/key",
        "mv $T/open/state $T/open/free",
        "echo > $T/public",
    ] {
        assert!(failure(&batch.run(script(line)).await).1.contains("drivers.process.writable"), "{line}");
    }
    batch.output(script("test ${A%/*} != ${PWD%/*}")).await;
    failure(&batch.run(script("ln $A/data link")).await);
    batch.command.directory = Some(slot);
    assert_eq!(
        failure(&batch.attempt(ItemRun { batch: BatchId(2), ..batch.item("true") }).await).0,
        Cause::NotStarted
    );
}

#[tokio::test]
#[ignore = "needs: Landlock"]
async fn landlock_allows_tmpfile_unless_that_exposes_a_root() {
    let flags = (rustix::fs::OFlags::TMPFILE | rustix::fs::OFlags::RDWR).bits();
    let script = format!("perl -e 'sysopen(F, q(/tmp), {flags}) && truncate(F, 0) or print 0 + $!'");
    let is_built_in_tmp = Path::new(env!("CARGO_TARGET_TMPDIR")).starts_with("/tmp");
    for (parent, is_denied) in [("/var/tmp", is_built_in_tmp), ("/tmp", true)] {
        let directory = tempfile::tempdir_in(parent).unwrap();
        let batch = start_with_open_directory(directory.path(), scripts());
        assert_eq!(batch.output(script.clone()).await == "13", is_denied, "{parent}");
        failure(&batch.run("mktemp -p /tmp").await);
    }
}

#[tokio::test]
async fn slot_is_removed_after_its_item_has_locked_the_parent() {
    let (batch, _directory) = start(scripts(), isolate);
    let parent = batch.output("chmod 644 ..; printf ${PWD%/*}").await;
    drop(batch);
    let is_unlocked = || rustix::fs::stat(&parent).unwrap().st_mode & 0o700 == 0o700;
    until("the slot is removed", || is_unlocked() && fs::read_dir(&parent).unwrap().count() == 0).await;
}

#[tokio::test]
async fn each_item_gets_an_empty_temporary_directory_and_no_gpu() {
    let (batch, _directory) = start(scripts(), isolate);
    for script in ["mktemp", "rmdir $TMPDIR", "mktemp -d", "rm -rf .[!.]*; mktemp"] {
        batch.output(script).await;
        assert_eq!(batch.output("ls -A ${TMPDIR?}").await, "", "{script}");
    }
    assert_eq!(batch.output("echo ${CUDA_VISIBLE_DEVICES?}").await, "\n");
    assert!(batch.output("cat /proc/self/oom_score_adj").await.trim().parse::<i32>().unwrap() >= 500);
    let path = batch.output("printf ${TMPDIR%/*}").await;
    assert!(path.len() < 40, "{path} leaves no space for the name of a socket");
    drop(batch);
    until("the link is removed", || fs::symlink_metadata(&path).is_err()).await;
}

#[tokio::test]
async fn java_uses_the_temporary_directory() {
    let (batch, _directory) = start(scripts(), isolate);
    let options = batch.output("printf %s \"$JAVA_TOOL_OPTIONS\" | sed \"s|$TMPDIR|TMPDIR|\"").await;
    assert_eq!(options, "-Djava.io.tmpdir=\"TMPDIR\" ");
}

#[tokio::test]
async fn denied_mount_names_isolation() {
    let (batch, _directory) = start(scripts(), isolate);
    let outcome = batch.run("echo 'FATAL: mount hook failure: operation not permitted' >&2; false").await;
    assert!(failure(&outcome).1.contains("cannot mount file systems"), "{outcome:?}");
}

#[tokio::test]
async fn limits_cover_all_processes_without_a_cgroup() {
    let limits = Limits { memory_bytes: Some(30 << 20), processes: Some(10), ..Limits::default() };
    let (batch, _directory) = start(scripts(), |policy| isolate(policy).limits(limits));
    let hold = "dd if=/dev/zero bs=20M count=1 | sleep 600";
    assert_eq!(failure(&batch.run(format!("{hold} & {hold}")).await).0, Cause::OutOfMemory);
    assert!(
        failure(&batch.run("for i in $(seq 12); do sleep 600 & done; wait").await).1.contains("10 processes")
    );
    // Reserved address space does not count.
    batch.output("dd if=/dev/null bs=200M").await;
}

struct Mount<'a>(&'a Path);

impl Drop for Mount<'_> {
    fn drop(&mut self) {
        let _ = std::process::Command::new("umount").arg("--lazy").arg(self.0).status();
    }
}

#[tokio::test]
#[ignore = "needs: mounts"]
async fn item_runs_again_if_another_user_has_filled_its_tmpfs() {
    let directory = tempfile::tempdir().unwrap();
    let (root, free) = (directory.path().join("root"), directory.path().join("open/free"));
    let batch = start_with_open_directory(directory.path(), scripts());
    let mounted = std::process::Command::new("mount")
        .args(["-t", "tmpfs", "-o", "size=8m", "none"])
        .arg(&root)
        .status();
    assert!(mounted.unwrap().success());
    let _mount = Mount(&root);
    for (name, fill) in [
        ("a", "cat /dev/zero > big"),
        ("b", "cat /dev/zero > big; sleep 600"),
        ("c", "cat /dev/zero"),
        ("d", "cat /dev/zero > $TMPDIR/big"),
    ] {
        until("the disk is empty", || rustix::fs::statvfs(&root).is_ok_and(|it| it.f_bavail == it.f_blocks))
            .await;
        let marker = free.join(name);
        let waiting = format!("echo > {0}; while [ -e {0} ]; do sleep 0.01; done", marker.display());
        let (victim, ()) = tokio::join!(batch.attempt(annas(&batch, &waiting)), async {
            until("the other item runs", || marker.exists()).await;
            assert!(
                matches!(failure(&batch.run(fill).await).0, Cause::Storage | Cause::OutputLimit),
                "{fill}"
            );
            fs::remove_file(&marker).unwrap();
        });
        assert_eq!(failure(&victim).0, Cause::Shortage, "{fill}");
    }
    until("the disk is empty", || rustix::fs::statvfs(&root).is_ok_and(|it| it.f_bavail == it.f_blocks))
        .await;
    let home = root.join(".phalanx-home/cara");
    fs::create_dir_all(&home).unwrap();
    fs::write(home.join("log"), vec![1; 6 << 20]).unwrap();
    let end = batch.run("cat /dev/zero > big").await;
    let (cause, message) = failure(&end);
    assert_eq!(cause, Cause::Shortage);
    assert!(message.contains("user cara takes 6 MiB") && message.ends_with("home/cara"), "{message}");

    // A large home directory does not make its user responsible for another user's item.
    fs::rename(&home, home.with_file_name("anna")).unwrap();
    until("the item's file is gone", || {
        rustix::fs::statvfs(&root).is_ok_and(|it| it.f_bavail > it.f_blocks / 10)
    })
    .await;
    let marker = free.join("e");
    let waiting = format!("echo > {0}; while [ -e {0} ]; do sleep 0.01; done", marker.display());
    let (victim, ()) = tokio::join!(batch.attempt(annas(&batch, &waiting)), async {
        until("the other item runs", || marker.exists()).await;
        failure(&batch.run("cat /dev/zero > big").await);
        fs::remove_file(&marker).unwrap();
    });
    assert_eq!(failure(&victim).0, Cause::Shortage);
}
