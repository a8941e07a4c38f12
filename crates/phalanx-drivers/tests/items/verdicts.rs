//! Items that exit with 0, although their results may be wrong or missing.

use std::fs;
use std::sync::Arc;

use phalanx_base::Resources;
use phalanx_jobs::items::WarningKind::{Cleanup, DiscardedFile, KilledProcess, NoFile};
use phalanx_jobs::items::{Cause, Command, ItemRun, Pool};

use crate::batch::{ID, command, failure, scripts, warning, word};
use crate::fixture::{start, until};

#[tokio::test]
async fn background_writers_finish_or_fail_the_item() {
    let (batch, _directory) = start(scripts(), |policy| policy);
    let (late, file, stream, daemon) = tokio::join!(
        batch.run("(sleep 2; printf late > $2; printf printed) &"),
        batch.run("setsid sleep 90 > $2 2>&- &"),
        batch.run("sleep 90 | cat &"),
        batch.run("touch $2; sleep 90 &"),
    );
    assert_eq!(
        (batch.files(&late).await, batch.text(&late.output).await),
        (vec!["7=late".into()], "printed".into())
    );
    assert_eq!([warning(&late), warning(&daemon)], [None, Some(KilledProcess)]);
    for end in [file, stream] {
        assert!(failure(&end).1.contains("` still had") && end.files.is_empty(), "{end:?}");
    }
}

#[tokio::test]
async fn item_without_a_file_names_what_it_left_behind() {
    let (mut batch, _directory) = start(scripts(), |policy| policy);
    for (script, expected) in [
        ("cat $0; chmod +x $0; mkdir -p .cache a/__pycache__; touch .cache/a a/__pycache__/b", None),
        ("gzip $0", Some(DiscardedFile)),
        ("printf T 1<> $0", Some(DiscardedFile)),
        ("echo done; touch model", Some(DiscardedFile)),
        ("gzip $0 > out/result", Some(DiscardedFile)),
        ("touch scratch; echo > out/result", None),
        ("rm -r out; mkdir out; echo > out/result", Some(Cleanup)),
        ("find .. -type f -delete; echo > out/result", Some(Cleanup)),
    ] {
        batch.launcher.release(ID);
        batch.command = command(&["sh", "-c", script, "{in}"]);
        assert_eq!(
            warning(&batch.attempt(batch.file_item("a/b", b"text").await).await),
            expected,
            "{script}"
        );
    }
    batch.launcher.release(ID);
    batch.command = command(&["true", "{out}"]);
    assert_eq!(warning(&batch.attempt(batch.file_item("a/b", b"").await).await), Some(NoFile));
}

fn processes_and_pools() -> [Command; 2] {
    let pooled = command(&["sh", "-c", "while read -r line; do eval \"$line\"; done"]);
    [scripts(), Command { pool: Some(Pool::Lines), ..pooled }]
}

#[tokio::test]
async fn attempt_whose_directory_is_deleted_is_lost() {
    for command in processes_and_pools() {
        let (batch, _directory) = start(command, |policy| policy);
        assert_eq!(failure(&batch.run("rm -r \"$HOME\"; sleep 0.01; echo").await).0, Cause::WorkerLost);
        assert_eq!(batch.output("echo *").await, "in out\n");
    }
}

#[tokio::test]
async fn stop_gives_every_process_its_grace_period_and_is_no_success() {
    for command in processes_and_pools() {
        let (batch, directory) = start(command, |policy| policy);
        let lock = directory.path().join("lock");
        let child = "trap 'sleep 0.2; rm $1; exit' TERM; : > $1; while :; do sleep 0.01; done";
        fs::write(directory.path().join("child"), child).unwrap();
        let run =
            batch.item(format!("trap 'exit 0' TERM; setsid sh ../../../child {} & wait", lock.display()));
        let signal = run.stop.clone();
        let stop = async {
            until("the item starts", || lock.exists()).await;
            signal.request();
            signal.completed().await;
            assert!(!lock.exists());
        };
        assert_eq!(failure(&tokio::join!(batch.attempt(run), stop).0).0, Cause::Cancelled);
    }
}

#[tokio::test]
async fn error_text_does_not_change_the_cause() {
    let (batch, _directory) = start(scripts(), |policy| policy);
    for text in ["Disk quota exceeded", "No space left on device (os error 28)"] {
        assert_eq!(failure(&batch.run(format!("echo '{text}' >&2; exit 1")).await), (Cause::Exit(1), text));
    }
}

#[tokio::test]
async fn threads_are_limited_only_on_request_and_where_unset() {
    let environment = [("MKL_NUM_THREADS".into(), word("9"))].into();
    let (batch, _directory) = start(Command { environment, ..scripts() }, |policy| policy);
    for (limits_threads, expected) in [(true, "2,9\n"), (false, ",9\n")] {
        let (run, needs) =
            (batch.item("echo $OMP_NUM_THREADS,$MKL_NUM_THREADS"), Arc::new(Resources::new().cores(2.5)));
        assert_eq!(
            batch.text(&batch.attempt(ItemRun { limits_threads, needs, ..run }).await.output).await,
            expected
        );
    }
}

#[tokio::test]
async fn running_item_shows_its_usage_and_its_output() {
    for command in processes_and_pools() {
        let (batch, _directory) = start(command, |policy| policy);
        let run = batch.item("printf '%300013s' 0123456789 >&2; sleep 90");
        let (probe, stop) = (run.probe.clone(), run.stop.clone());
        let read = async {
            until("the item is measured", || probe.lock().usage.peak_memory.is_some()).await;
            let output = probe.lock().output.clone().unwrap();
            until("the item has written", || output.sizes() == [0, 300_013]).await;
            assert_eq!(output.read([0, 0]).await.unwrap()[1].len(), 128 << 10);
            assert_eq!(output.read([u64::MAX, 300_003]).await.unwrap(), ["", "0123456789"]);
            stop.request();
        };
        tokio::join!(batch.attempt(run), read);
        assert!(probe.lock().usage.cpu_us.is_some());
    }
}

#[tokio::test]
async fn memory_that_forked_processes_share_counts_once() {
    let command = processes_and_pools().into_iter().next().unwrap();
    let (batch, _directory) = start(command, |policy| policy);
    let run =
        batch.item("x=$(printf %10000000s); for i in $(seq 20); do (sleep 90; :) & done; echo >&2; wait");
    let (probe, stop) = (run.probe.clone(), run.stop.clone());
    let read = async {
        until("the item has forked", || probe.lock().output.as_ref().is_some_and(|it| it.sizes()[1] > 0))
            .await;
        probe.lock().usage.peak_memory = None;
        until("the item is measured", || probe.lock().usage.peak_memory.is_some()).await;
        assert!(probe.lock().usage.peak_memory < Some(150 << 20));
        stop.request();
    };
    tokio::join!(batch.attempt(run), read);
}
