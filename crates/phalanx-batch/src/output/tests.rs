//! Tests of the output directory.

use std::os::unix::fs::symlink;

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use phalanx_jobs::items::{ChunkHash, ContentError};
use phalanx_transport::SystemEntropy;

use super::*;

/// Returns the same chunk for every hash.
struct OneChunk(&'static [u8]);

impl ChunkStore for OneChunk {
    fn put(&self, _: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        Box::pin(ready(Ok(())))
    }

    fn get(&self, _: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        Box::pin(ready(Ok(Bytes::from_static(self.0))))
    }
}

fn open(path: &Path) -> Result<Directory, BatchError> {
    Directory::open(path, &SystemEntropy::new())
}

fn named(path: &str, content: Content) -> NamedFile {
    NamedFile { path: path.to_owned().into(), is_executable: false, content }
}

async fn save(directory: &Directory, index: u64, path: &str, text: &'static str) -> Result<(), String> {
    let file = named(path, Content::Inline(text.into()));
    directory
        .save(index, &file, FileAttributes::default(), &OneChunk(b""))
        .await
        .map(drop)
        .map_err(|error| error.to_string())
}

#[tokio::test]
async fn nothing_is_written_outside_the_directory() {
    let root = tempfile::tempdir().unwrap();
    let out = root.path().join("out");
    let outside = root.path().join("outside");
    let directory = open(&out).unwrap();
    fs::write(&outside, "kept").unwrap();
    for path in ["", "../outside", outside.to_str().unwrap(), "a/../../outside", "a//b", "./a", "a/", "a\0"] {
        assert!(save(&directory, 0, path, "x").await.unwrap_err().contains("not a path below"), "{path:?}");
    }
    symlink("..", out.join("up")).unwrap();
    assert!(save(&directory, 0, "up/outside", "x").await.unwrap_err().contains("symbolic link"));
    symlink(&outside, out.join("link")).unwrap();
    save(&directory, 0, "link", "new").await.unwrap();
    assert_eq!(fs::read_to_string(out.join("link")).unwrap(), "new");
    assert_eq!(fs::read_to_string(&outside).unwrap(), "kept");
    assert!(open(&outside).is_err());
}

#[tokio::test]
async fn items_cannot_overwrite_each_other() {
    let root = tempfile::tempdir().unwrap();
    let directory = open(root.path()).unwrap();
    save(&directory, 0, "a/b", "first").await.unwrap();
    assert!(save(&directory, 1, "a/b", "second").await.unwrap_err().contains("item 1 has a file"));
    assert!(save(&directory, 2, "a", "third").await.is_err());
    assert_eq!(fs::read_to_string(root.path().join("a/b")).unwrap(), "first");
}

#[test]
fn runs_that_share_a_directory_lose_no_file() {
    const NAMES: usize = 300;
    const TEXTS: [&str; 3] = ["first", "second", "third"];
    let root = tempfile::tempdir().unwrap();
    let barrier = std::sync::Barrier::new(TEXTS.len());

    let run = |text| {
        let directory = open(root.path()).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let save_together = |name: usize| {
            barrier.wait();
            runtime.block_on(save(&directory, 0, &name.to_string(), text))
        };
        Vec::from_iter((0..NAMES).map(save_together).filter_map(Result::err))
    };
    std::thread::scope(|scope| {
        for thread in TEXTS.map(|text| scope.spawn(move || run(text))) {
            assert_eq!(thread.join().unwrap(), [""; 0]);
        }
    });

    for name in 0..NAMES {
        let paths = [format!("{name}"), format!(".replaced/{name}"), format!(".replaced/{name}.~2~")];
        let mut found = paths.map(|path| fs::read_to_string(root.path().join(path)).unwrap_or_default());
        found.sort_unstable();
        assert_eq!(found, TEXTS, "{name}");
    }
}

#[tokio::test]
async fn every_replaced_file_is_kept() {
    let root = tempfile::tempdir().unwrap();
    for text in ["first", "second", "second", "third"] {
        save(&open(root.path()).unwrap(), 0, "a/b", text).await.unwrap();
    }
    let read = |path| fs::read_to_string(root.path().join(path)).unwrap_or_default();
    let paths = [".replaced/a/b", ".replaced/a/b.~2~", ".replaced/a/b.~3~", "a/b"];
    assert_eq!(paths.map(read), ["first", "second", "", "third"]);
}

#[tokio::test]
async fn only_verified_files_appear_and_are_not_downloaded_twice() {
    const BYTES: &[u8] = &[7; 2_000];
    let root = tempfile::tempdir().unwrap();
    let directory = open(root.path()).unwrap();
    let stored = |len| named("a", Content::Stored { len, hash: *blake3::hash(BYTES).as_bytes() });
    for (len, chunk) in [(2_000, &[8; 2_000][..]), (1_999, BYTES), (2_001, BYTES)] {
        assert!(directory.save(0, &stored(len), FileAttributes::default(), &OneChunk(chunk)).await.is_err());
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
    }
    fs::write(root.path().join("a"), [9; 2_000]).unwrap();
    directory.save(0, &stored(2_000), FileAttributes::default(), &OneChunk(BYTES)).await.unwrap();
    directory.save(0, &stored(2_000), FileAttributes::default(), &OneChunk(b"")).await.unwrap();
    assert_eq!(fs::read(root.path().join("a")).unwrap(), BYTES);
    assert_eq!(
        directory.totals.get(),
        SavedTotals { files: 2, bytes: 4_000, unchanged: 1, replaced: 1, ..SavedTotals::default() }
    );
}
