//! Trees, shared files and the worker's cache. Writing to a read-only file needs root.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use phalanx_jobs::items::{
    BatchId, CHUNK_BYTES, Cause, Content, ItemRun, NamedFile, Pool, TreeEntry, Uploads, write_tree,
};
use tempfile::TempDir;

use crate::batch::{Batch, ID, command, failure, scripts};
use crate::fixture::{start, start_in};

/// Prints `SAMPLE` if the files of [`Batch::sample_trees`] are intact.
const READ: &str = "head -qc 2 src/large src/link data/model data/same; [ src/small -ot src/large ]";
const SAMPLE: &str = "llssmmmm";

fn cache(directory: &TempDir) -> PathBuf {
    let mut paths = fs::read_dir(directory.path().join("root")).unwrap().map(|entry| entry.unwrap().path());
    paths.find(|path| path.join("blobs").exists()).unwrap()
}

/// Returns the number of chunks that were fetched since the last call.
fn reads(batch: &Batch) -> usize {
    batch.chunks.reads.swap(0, Ordering::Relaxed)
}

fn item(batch: &Batch, trees: &Uploads, script: &str) -> ItemRun {
    ItemRun { uploads: Some(trees.clone()), ..batch.item(script) }
}

async fn output(batch: &Batch, trees: &Uploads, script: &str) -> String {
    let end = batch.attempt(item(batch, trees, script)).await;
    assert_eq!(end.failure, None, "{script}");
    batch.text(&end.output).await
}

#[tokio::test]
async fn blobs_are_fetched_once_for_each_user_even_across_restarts() {
    let (first, directory) = start(scripts(), |policy| policy);
    let trees = first.sample_trees().await;
    assert_eq!(join_all([READ; 4].map(|script| output(&first, &trees, script))).await, [SAMPLE; 4]);
    assert_eq!(reads(&first), 6);
    first.launcher.release(ID);
    assert_eq!((&*output(&first, &trees, READ).await, reads(&first)), (SAMPLE, 0));

    let mut batch = Batch { chunks: first.chunks.clone(), ..start_in(directory.path(), scripts(), |it| it) };
    assert_eq!((&*output(&batch, &trees, READ).await, reads(&batch)), (SAMPLE, 0));
    batch.launcher.release(ID);
    batch.chunks = Default::default();
    let end = batch.attempt(ItemRun { owner: "another".into(), ..item(&batch, &trees, READ) }).await;
    assert_eq!(failure(&end), (Cause::Storage, "no chunk"));
}

#[tokio::test]
#[ignore = "needs: root"]
async fn damaged_or_deleted_cache_is_filled_again() {
    let (batch, directory) = start(scripts(), |policy| policy);
    let trees = batch.sample_trees().await;
    let read = async || {
        assert_eq!(output(&batch, &trees, READ).await, SAMPLE);
        batch.launcher.release(ID);
        reads(&batch)
    };
    let all = read().await;
    let blobs = cache(&directory).join("blobs");
    for blob in fs::read_dir(&blobs).unwrap() {
        fs::File::options().write(true).open(blob.unwrap().path()).unwrap().write_all_at(b"?", 1).unwrap();
    }
    assert_eq!([read().await, read().await], [all, 0]);
    fs::remove_dir_all(blobs).unwrap();
    assert_eq!([read().await, read().await], [all, 0]);
}

#[tokio::test]
async fn only_changed_uploads_are_restored() {
    let (batch, _directory) = start(scripts(), |policy| policy);
    let (trees, state) = (batch.sample_trees().await, format!("echo $PPID; stat -c %z src/large; {READ}"));
    let first = output(&batch, &trees, &state).await;
    for change in ["chmod 0 src/small", "echo > src/link", "rm -r in src/link; mkdir src/link", "true"] {
        assert_eq!(output(&batch, &trees, &format!("{state} && {change}")).await, first);
    }
}

#[tokio::test]
#[ignore = "needs: root"]
async fn change_to_a_shared_file_fails_the_item_but_not_the_next() {
    let mut pooled = command(&["sh", "-c", "while read -r line; do eval \"$line\"; echo; done"]);
    pooled.pool = Some(Pool::Lines);
    for command in [scripts(), pooled] {
        let (batch, _directory) = start(command, |policy| policy);
        let trees = batch.sample_trees().await;
        let hidden = "touch -r data/model .t; printf x 1<> data/model; touch -r .t data/model";
        for change in [hidden, "printf x 1<> data/model; rm data/model", "rm data/same", "touch data/new"] {
            let end = batch.attempt(item(&batch, &trees, change)).await;
            assert!(failure(&end).1.contains("use --upload"), "{end:?}");
            assert_eq!(output(&batch, &trees, READ).await.trim(), SAMPLE);
        }
    }
}

#[tokio::test]
async fn shared_files_are_regular_and_may_be_linked() {
    let (batch, _directory) = start(scripts(), |policy| policy);
    let script = "ln data/model .link && [ -d data/../src ] && find data -type f -links +1 | wc -l";
    let trees = batch.sample_trees().await;
    assert_eq!(join_all([script; 3].map(|script| output(&batch, &trees, script))).await, ["2\n"; 3]);
}

#[tokio::test]
#[ignore = "needs: root"]
async fn only_the_sole_user_of_a_damaged_copy_is_blamed() {
    let (batch, _directory) = start(scripts(), |policy| policy);
    let trees = batch.sample_trees().await;
    let write = async || batch.attempt(item(&batch, &trees, "echo > data/model")).await;
    batch.attempt(ItemRun { batch: BatchId(ID.0 + 1), ..item(&batch, &trees, READ) }).await;
    assert_eq!(
        [write().await, write().await].map(|end| failure(&end).0),
        [Cause::WorkerLost, Cause::Aborted]
    );
}

/// Needs root.
#[tokio::test]
#[ignore = "needs: root"]
async fn items_of_another_user_can_only_read_their_shared_files() {
    let (batch, _directory) = start(scripts(), |policy| policy.run_as(65_534, 65_534));
    let script =
        format!("! touch data/model && ! rm -f data/same && ! ls ../../.phalanx-cache-*/blobs && {READ}");
    assert_eq!(output(&batch, &batch.sample_trees().await, &script).await, SAMPLE);
}

#[tokio::test]
async fn large_output_is_cached_unless_it_has_another_name() {
    let (batch, _directory) = start(command(&["sh", "-c", "{}"]), |policy| policy);
    let len = 5 * CHUNK_BYTES;
    let end = batch.run(format!("yes | head -c {len} > out/a; yes n | head -c {len} > b; ln b out")).await;
    assert_eq!([batch.launcher.cached("").len(), batch.launcher.cached("another").len()], [1, 0]);
    let mut next = batch.item("cd in; wc -c < \"$PHALANX_ITEM\"");
    next.item.file = Some(end.files[0].content.clone());
    let end = batch.attempt(next).await;
    assert_eq!((batch.text(&end.output).await, reads(&batch)), (format!("{len}\n"), 0));
}

#[tokio::test]
async fn short_item_that_changes_a_large_shared_tree_never_succeeds() {
    let (batch, _directory) = start(scripts(), |policy| policy);
    let file = |number| {
        let path = format!("data/{number}").into();
        TreeEntry::File(NamedFile { path, is_executable: false, content: Content::Inline("x".into()) }, 0)
    };
    let tree = write_tree(&[TreeEntry::Shared("data".into())], &*batch.chunks).await.unwrap();
    let shared = write_tree(&Vec::from_iter((1_000..2_000).map(file)), &*batch.chunks).await.ok();
    let trees = Uploads { tree, shared, ..Uploads::default() };
    let run =
        |script| batch.attempt(ItemRun { on_exit: Some(Arc::new(drop)), ..item(&batch, &trees, script) });

    // The first change may be found by a scan that covers several items. After that, each item is checked alone.
    for causes in [&[Cause::WorkerLost, Cause::Aborted][..], &[Cause::Aborted]] {
        for _ in 0..3 {
            assert_eq!(run("[ -e data/1500 ]").await.failure, None);
        }
        let end = run("chmod u+w data; rm -f data/1500").await;
        assert!(causes.contains(&failure(&end).0), "{end:?}");
    }
}
