//! Items that each run one process.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use phalanx_base::Resources;
use phalanx_drivers::process::Limits;
use phalanx_jobs::items::{Cause, Command, ItemRun};

use crate::batch::{ID, command, failure, scripts, word};
use crate::fixture::{is_running, start, start_in, until};

#[tokio::test]
async fn item_gets_its_environment_and_nothing_else() {
    let (batch, directory) = start(command(&["env"]), |policy| policy);
    let end =
        batch.attempt(ItemRun { devices: vec![("GPU".into(), "1".into())], ..batch.item("a $b") }).await;
    let output = batch.text(&end.output).await;
    let [gpu, home, path, rest @ ..] = &output.lines().collect::<Vec<_>>()[..] else { panic!("{end:?}") };
    assert!(*gpu == "GPU=1" && path.starts_with("PATH=/"), "{output}");
    assert!(home.starts_with(&format!("HOME={}/", directory.path().join("root").display())), "{home}");
    let expected =
        ["PHALANX_ATTEMPT=2", "PHALANX_BATCH=000000000000ba7c", "PHALANX_INDEX=7", "PHALANX_ITEM=a $b"];
    assert_eq!(rest, expected);
}

#[tokio::test]
async fn items_share_a_supervisor_but_nothing_else() {
    let (batch, _directory) = start(scripts(), |policy| policy);
    let first = batch.output("mkdir -p a/b; touch a/b/c in/d .e; chmod 500 a; echo $PPID").await;
    assert_eq!(batch.output("cat; find . | sort; echo $PPID").await, format!(".\n./in\n./out\n{first}"));
    assert_eq!(batch.output(b"printf '\xff' | od -An -tx1").await, " ff\n");
    assert_eq!(batch.output("ls /proc/self/fd/ > /dev/stdout").await, "0\n1\n2\n3\n");
    batch.output("rmdir in out").await;
    assert_eq!(batch.output("ls").await, "in\nout\n");
}

#[tokio::test]
async fn failure_has_the_exit_status_and_last_error_line() {
    let (batch, _directory) = start(scripts(), |policy| policy);
    let end = batch.run("echo out; echo one >&2; echo two >&2; touch out/partial; exit 3").await;
    assert_eq!((failure(&end), end.files.len()), ((Cause::Exit(3), "two"), 0));
    assert_eq!([batch.text(&end.output).await, batch.text(&end.log).await], ["out\n", "one\ntwo\n"]);
    assert_eq!(failure(&batch.run("kill -9 $$").await).0, Cause::Signal(9));
    assert_eq!(failure(&batch.run("true\0").await).0, Cause::NotStarted);
    assert!(batch.files(&batch.run("true").await).await.is_empty());
}

#[tokio::test]
async fn large_input_becomes_a_file_and_output() {
    let (batch, _directory) =
        start(command(&["sh", "-c", "tee \"$1\" < \"$0\"", "{in}", "{out}"]), |policy| policy);
    let text = "0123456789".repeat(100_000);
    let end = batch.attempt(batch.file_item("a b/c/d.txt", text.as_bytes()).await).await;
    assert!(
        batch.files(&end).await == [format!("a b/c/d.txt={text}")] && batch.text(&end.output).await == text
    );
    let end = batch.attempt(batch.file_item("a b", b"next").await).await;
    assert_eq!(batch.files(&end).await, ["a b=next"]);
}

#[tokio::test]
async fn step_finds_the_files_of_earlier_steps_unless_their_paths_collide_or_escape() {
    let (batch, _directory) = start(command(&["sh", "-c", "{}", "{inputs}"]), |policy| policy);
    for _ in 0..2 {
        let run = batch.step_item("cd $0; ls; cat a/x a/y/z", &["a/", "a/x", "a/y/z", "b/"]).await;
        assert_eq!(batch.text(&batch.attempt(run).await.output).await, "a\nb\na/xa/y/z");
    }
    for (paths, text) in [(["a/x", "a/x"], "two items"), (["a/x", "a/../../x"], "invalid")] {
        let end = batch.attempt(batch.step_item("true", &paths).await).await;
        assert!(failure(&end).1.contains(text), "{end:?}");
    }
}

#[tokio::test]
async fn slot_keeps_the_inputs_of_its_step_and_restores_changed_ones() {
    let (batch, _directory) = start(command(&["sh", "-c", "{}", "{inputs}"]), |policy| policy);
    let script = "cd $0; stat -c %z a/kept; ls a b; cat a/*; echo >> a/changed; rm a/removed; : > b/new";

    let mut outputs = Vec::new();
    for _ in 0..2 {
        let end = batch
            .attempt(batch.step_item(script, &["a/", "a/kept", "a/changed", "a/removed", "b/"]).await)
            .await;
        assert_eq!(end.failure, None);
        outputs.push(batch.text(&end.output).await);
    }
    assert_eq!(outputs[0], outputs[1]);
}

#[tokio::test]
async fn stdout_file_receives_the_output() {
    let (batch, _directory) =
        start(Command { stdout_file: Some(word("{out}")), ..scripts() }, |policy| policy);
    let end = batch.run("printf text").await;
    assert_eq!((batch.files(&end).await, end.output.size()), (vec!["7=text".to_owned()], 0));
}

#[tokio::test]
async fn many_small_files_fit_in_a_result() {
    let (batch, _directory) = start(scripts(), |policy| policy);
    let script = |count| format!("for n in $(seq {count}); do printf %0900d $n > out/$n; done");
    let files = batch.files(&batch.run(script(1_000)).await).await;
    assert_eq!((files.len(), &files[999]), (1_000, &format!("999={:0900}", 999)));
    let end = batch.run(script(1_200)).await;
    assert!(end.tree().is_some() && batch.files(&end).await.len() == 1_200);
}

#[tokio::test]
async fn uploads_are_fetched_once_and_cannot_be_altered_for_the_next_item() {
    let (mut batch, _directory) = start(scripts(), |policy| policy);
    batch.upload("data/model", &[b'a'; 2_000]).await;
    for tampering in ["true", "printf b 1<> data/model", "chmod 0 data/model", "rm -r data", "touch data/new"]
    {
        assert_eq!(batch.output(format!("ls data; head -c 2 data/model; {tampering}")).await, "model\naa");
    }
    assert_eq!(batch.output("ls data").await, "model\n");
    assert_eq!(batch.chunks.reads.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn missing_chunk_is_a_storage_failure() {
    let (batch, _directory) = start(command(&["cat", "{in}"]), |policy| policy);
    let run = ItemRun {
        store: Arc::new(crate::batch::Chunks::default()),
        ..batch.file_item("a", &[0; 5_000]).await
    };
    assert_eq!(failure(&batch.attempt(run).await), (Cause::Storage, "no chunk"));
}

#[tokio::test]
async fn timeout_sends_sigterm_then_kills_and_keeps_the_output() {
    let (batch, _directory) = start(scripts(), |policy| policy);
    let run = batch.item("trap 'echo caught >&2' TERM; printf $$; while :; do sleep 60 & wait; done");
    let end = batch.attempt(ItemRun { timeout: Some(Duration::from_secs(1)), ..run }).await;
    assert_eq!((failure(&end).0, &*batch.text(&end.log).await), (Cause::Timeout, "caught\n"));
    assert!(!is_running(&batch.text(&end.output).await));
}

#[tokio::test]
async fn no_process_outlives_its_item() {
    let (batch, directory) = start(scripts(), |policy| policy);
    let escape = "printf $(setsid sh -c 'echo $$; exec sleep 60 >&- 2>&-' &)";
    assert!(!is_running(&batch.output(escape).await));
    let end = batch.run(format!("{escape}; kill -9 $PPID; sleep 60")).await;
    assert_eq!(failure(&end).0, Cause::WorkerLost);
    // An orphan is not the worker's child, so the worker sends SIGKILL but cannot wait for it.
    let orphan = batch.text(&end.output).await;
    until("the orphan is killed", || !is_running(&orphan)).await;

    let file = directory.path().join("pid");
    let pid = || fs::read_to_string(&file).unwrap_or_default();
    tokio::select! {
        end = batch.run(format!("{escape} > {}; sleep 60", file.display())) => panic!("{end:?}"),
        () = until("the item starts", || is_running(&pid()) && !pid().is_empty()) => {}
    }
    until("the dropped item is killed", || !is_running(&pid())).await;
}

#[tokio::test]
async fn release_and_restart_remove_processes_and_directories() {
    let (batch, directory) = start(scripts(), |policy| policy);
    let output = batch.output("printf \"$PPID $PWD\"").await;
    let (supervisor, slot) = output.split_once(' ').map(|(pid, path)| (pid, Path::new(path))).unwrap();
    batch.launcher.release(ID);
    until("the slot ends", || !is_running(supervisor) && !slot.exists()).await;
    fs::create_dir_all(slot.join("left/over")).unwrap();
    start_in(directory.path(), scripts(), |policy| policy);
    assert_eq!(fs::read_dir(directory.path().join("root")).unwrap().count(), 0);
}

#[tokio::test]
async fn memory_need_is_no_rlimit_but_the_policy_is() {
    let limits = Limits { open_files: Some(20), ..Limits::default() };
    let (batch, _directory) = start(scripts(), |policy| policy.limits(limits));
    let needs = Arc::new(Resources::new().memory(1 << 20));
    let end = batch.attempt(ItemRun { needs, ..batch.item("ulimit -v; ulimit -Hn; echo $0") }).await;
    assert_eq!(batch.text(&end.output).await, "unlimited\n20\nsh\n");
}

/// Needs root and the memory controller of cgroup v1.
#[tokio::test]
#[ignore = "needs: cgroup v1"]
async fn memory_need_is_a_limit_under_cgroups() {
    let parent = format!("phalanx-items-{}", std::process::id());
    let (batch, _directory) = start(scripts(), |policy| policy.cgroup(&parent));
    let needs = Arc::new(Resources::new().memory(32 << 20));
    for (script, cause) in [
        ("exec dd if=/dev/zero of=/dev/null bs=200M count=1", Cause::OutOfMemory),
        ("dd if=/dev/zero bs=200M count=1 | wc -c", Cause::OutOfMemory),
        ("exit 1", Cause::Exit(1)),
    ] {
        let run =
            ItemRun { needs: needs.clone(), timeout: Some(Duration::from_secs(20)), ..batch.item(script) };
        assert_eq!(failure(&batch.attempt(run).await).0, cause);
    }
    batch.launcher.release(ID);
    until("the cgroups are removed", || {
        fs::remove_dir(Path::new("/sys/fs/cgroup/memory").join(&parent)).is_ok()
    })
    .await;
}
