//! Tests of how a local run detects changed files, keeps outputs and waits for its reader.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;

use futures_util::{FutureExt, StreamExt};
use phalanx_batch::internal::ResultStore;
use phalanx_jobs::items::{BatchId, CHUNK_BYTES, ItemEnd};

use super::{CacheDirectory, LocalCache, LocalFiles, Use};

fn start(root: &Path) -> LocalFiles {
    let files = LocalFiles::default();
    files.start(root.join("outputs")).unwrap();
    files
}

#[tokio::test]
async fn input_that_changes_while_it_is_read_fails() {
    let (files, input) = (LocalFiles::default(), tempfile::NamedTempFile::new().unwrap());
    input.as_file().set_len(2 * CHUNK_BYTES as u64).unwrap();
    let mut pieces = files.stream(&files.refer(input.path(), None).unwrap()).unwrap();
    pieces.next().await.unwrap().unwrap();
    input.as_file().set_len(3 * CHUNK_BYTES as u64).unwrap();
    assert!(pieces.next().await.unwrap().unwrap_err().0.contains("changed while"));
}

#[test]
fn output_is_copied_if_it_is_partial_or_has_another_name() {
    let root = tempfile::tempdir().unwrap();
    let (files, path) = (start(root.path()), root.path().join("file"));
    fs::write(&path, "old").unwrap();
    let file = File::open(&path).unwrap();
    // The second output is the other name for the third.
    let outputs = [(1..2, "!"), (0..3, ""), (0..3, "")]
        .map(|(range, tail)| files.output(Some(&file), range, tail.as_bytes()).unwrap());
    fs::write(&path, "new").unwrap();
    assert_eq!(
        outputs.map(|it| files.entry(&it.content).unwrap().read(0).unwrap()),
        [&b"l!"[..], b"new", b"old"]
    );
    assert_eq!(fs::read_dir(root.path().join("outputs")).unwrap().count(), 0);
}

#[test]
fn items_wait_for_a_slow_reader_but_not_for_their_turn() {
    let root = tempfile::tempdir().unwrap();
    let (files, batch) = (start(root.path()), BatchId(1));
    let (claims, output) = (&files.claims, files.output(None, 0..0, b"printed").unwrap());
    let end = ItemEnd { output: output.content.clone(), ..ItemEnd::default() };
    claims.note_caught_up(batch, Use::Print, false);
    claims.finish((batch, 5), &[], &end, vec![output]);
    let mut next = Box::pin(claims.admit(batch, 6));
    assert!((&mut next).now_or_never().is_none());
    claims.note_caught_up(batch, Use::Print, false);
    assert!(next.now_or_never().is_some() && files.entry(&end.output).is_some());
    claims.release(batch, Use::Print, 5);
    assert!(files.entry(&end.output).is_none());
}

#[test]
fn cache_serves_a_file_only_to_a_run_that_bypasses_the_store() {
    let root = tempfile::tempdir().unwrap();
    let directory = || CacheDirectory::at(root.path(), Some(1 << 20), |_| ()).unwrap();
    let serves = |cache: Option<LocalCache>| {
        let cache = cache.unwrap();
        cache.serves(&cache.add(None, 0..0, b"output").unwrap())
    };

    assert!(serves(LocalCache::of(&Arc::new(LocalFiles::hashing(Some(directory()))))));
    assert!(!serves(LocalCache::beside_store(directory())));
    assert!(!serves(LocalCache::remote(directory())));
}
