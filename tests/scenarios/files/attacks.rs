//! The file driver never reads or writes outside a root, whatever path is requested and even if entries are
//! swapped concurrently.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use phalanx::TaskError;
use phalanx_drivers::files::{Announced, Entry, EntryKind, Files, FilesClientError, FilesError, FilesTask};
use tests::soon;

use super::{Fixture, make_directory, tree, write};

#[tokio::test(flavor = "multi_thread")]
async fn paths_that_escape_root_are_refused() {
    let fixture = Fixture::start("names").await;
    let client = fixture.client();
    write(&fixture.local("secret"), b"secret", 0o644);
    write(&fixture.local("from"), b"new", 0o644);
    make_directory(&fixture.served("d"), 0o755);
    let (long, deep) = ("x".repeat(5_000), "d/".repeat(70));
    let before = tree(fixture.temp.path());
    let absolute = fixture.local("secret").to_str().unwrap().to_owned();
    for path in [
        "..",
        "../secret",
        "../../secret",
        "d/../../secret",
        "d/../d/f",
        "./f",
        "d/.",
        "d//f",
        "d/",
        "/",
        "/f",
        "f\0",
        "d\0/f",
        ".phalanx-partials",
        ".phalanx-partials/x",
        "d/.phalanx-partials",
        &absolute,
        &long,
        &deep,
    ] {
        let sent = soon("the upload is refused", client.put(fixture.local("from"), "data", path)).await;
        assert!(matches!(sent, Err(FilesClientError::Worker(FilesError::Path { .. }))), "{path:?}: {sent:?}");
        let got = soon("the download is refused", client.get("data", path, fixture.local("back"))).await;
        assert!(matches!(got, Err(FilesClientError::Worker(FilesError::Path { .. }))), "{path:?}: {got:?}");
    }
    for root in ["..", "", "data/..", "/", "data\0"] {
        let sent = soon("the upload is refused", client.put(fixture.local("from"), root, "f")).await;
        assert!(
            matches!(sent, Err(FilesClientError::Worker(FilesError::NoSuchRoot { .. }))),
            "{root:?}: {sent:?}"
        );
    }
    assert_eq!(tree(fixture.temp.path()), before);
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn entry_lists_that_escape_root_are_refused() {
    let fixture = Fixture::start("lists").await;
    let before = tree(fixture.temp.path());
    let worker = fixture.cluster.through(&fixture.cluster.non_owner(&fixture.worker), &fixture.worker);
    let file = |path: &str| {
        let kind = EntryKind::File { bytes: 3, blake3: Some(*blake3::hash(b"bad").as_bytes()) };
        Entry { path: path.to_owned(), mode: 0o6777, kind }
    };
    let directory = |path: &str| Entry { path: path.to_owned(), mode: 0o755, kind: EntryKind::Folder };
    for path in ["../out", "/out", "d/../../out", "a\0b", ".phalanx-partials"] {
        let put = |what| FilesTask::Put { root: "data".into(), path: "to".into(), what };
        let task = worker.start::<Files>(put(Announced::Folder)).await.unwrap();
        let list = [directory(""), file(path)];
        let mut bytes = vec![2];
        for entry in &list {
            bytes.extend(encode(entry));
        }
        task.send_bytes(bytes).await.unwrap();
        let end = soon("the upload is refused", task.output()).await;
        let refused =
            matches!(end, Err(TaskError::Failed(FilesError::Path { .. } | FilesError::List { .. })));
        assert!(refused, "{path:?}: {end:?}");
        // A single file's path comes only from the call, so its entry must not have one.
        let task = worker.start::<Files>(put(Announced::File(file(path)))).await.unwrap();
        let end = soon("the upload is refused", task.output()).await;
        assert!(matches!(end, Err(TaskError::Failed(FilesError::List { .. }))), "{path:?}: {end:?}");
    }
    // A list that claims more entries than it has bytes for must not cause an allocation.
    let put = FilesTask::Put { root: "data".into(), path: "to".into(), what: Announced::Folder };
    let task = worker.start::<Files>(put).await.unwrap();
    task.send_bytes(vec![0xff, 0xff, 0xff, 0xff, 0x0f]).await.unwrap();
    let end = soon("the upload is refused", task.output()).await;
    assert!(matches!(end, Err(TaskError::Failed(FilesError::TooMany { .. }))), "{end:?}");
    assert_eq!(tree(fixture.temp.path()), before);
    fixture.cluster.shutdown().await;
}

/// Encodes an entry in its wire format.
fn encode(entry: &Entry) -> Vec<u8> {
    let text = |text: &str| -> Vec<u8> {
        let length = u8::try_from(text.len()).unwrap();
        assert!(length < 128);
        [&[length], text.as_bytes()].concat()
    };
    let mut bytes = text(&entry.path);
    let (low, high) = (entry.mode & 0x7f, entry.mode >> 7);
    bytes.extend([u8::try_from(low | 0x80).unwrap(), u8::try_from(high).unwrap()]);
    match &entry.kind {
        EntryKind::Folder => bytes.push(0),
        EntryKind::File { bytes: length, blake3 } => {
            bytes.extend([1, u8::try_from(*length).unwrap(), 1]);
            bytes.extend(blake3.unwrap());
        }
    }
    bytes
}

#[tokio::test(flavor = "multi_thread")]
async fn symlinks_are_not_followed() {
    let fixture = Fixture::start("links").await;
    let client = fixture.client();
    let outside = fixture.local("outside");
    make_directory(&outside, 0o755);
    write(&outside.join("secret"), b"secret", 0o644);
    write(&fixture.local("from"), b"new", 0o644);
    make_directory(&fixture.local("folder"), 0o755);
    write(&fixture.local("folder/secret"), b"new", 0o644);
    make_directory(&fixture.served("d"), 0o755);
    symlink(&outside, fixture.served("out")).unwrap();
    symlink(outside.join("secret"), fixture.served("file")).unwrap();
    symlink(outside.join("secret"), fixture.served("d/file")).unwrap();
    symlink("d", fixture.served("inside")).unwrap();

    for path in ["out/secret", "out", "file", "d/file", "d", "", "inside", "inside/x", "out/none"] {
        let got = soon("the download is refused", client.get("data", path, fixture.local("back"))).await;
        assert!(
            matches!(got, Err(FilesClientError::Worker(FilesError::SymbolicLink { .. }))),
            "{path:?}: {got:?}"
        );
    }
    for (from, path) in [("from", "out/new"), ("from", "inside/new"), ("folder", "out"), ("folder", "file")] {
        let sent = soon("the upload is refused", client.put(fixture.local(from), "data", path)).await;
        assert!(
            matches!(sent, Err(FilesClientError::Worker(FilesError::SymbolicLink { .. }))),
            "{path:?}: {sent:?}"
        );
    }
    // An uploaded file replaces the symlink, not its target.
    soon("the upload completes", client.put(fixture.local("from"), "data", "file")).await.unwrap();
    assert_eq!(fs::read(fixture.served("file")).unwrap(), b"new");
    // A hard link does not allow writing outside the root either.
    fs::hard_link(outside.join("secret"), fixture.served("hard")).unwrap();
    soon("the upload completes", client.put(fixture.local("from"), "data", "hard")).await.unwrap();
    assert_eq!(fs::read(outside.join("secret")).unwrap(), b"secret");
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 1);
    fixture.cluster.shutdown().await;
}

/// Repeatedly swaps a directory with a symlink that points outside the root, until `stop` is set.
#[cfg(target_os = "linux")]
fn swap(directory: &Path, link: &Path, stop: &AtomicBool) {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    while !stop.load(Ordering::Relaxed) {
        renameat_with(CWD, directory, CWD, link, RenameFlags::EXCHANGE).unwrap();
        std::thread::yield_now();
    }
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn concurrently_swapped_symlink_is_not_followed() {
    let fixture = Fixture::start("swap").await;
    let (outside, from) = (fixture.local("outside"), fixture.local("from"));
    make_directory(&outside, 0o755);
    write(&outside.join("f"), b"secret", 0o644);
    write(&from, b"new", 0o644);
    make_directory(&fixture.served("d"), 0o755);
    write(&fixture.served("d/f"), b"new", 0o644);
    symlink(&outside, fixture.served("link")).unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let swapping = std::thread::spawn({
        let (directory, link) = (fixture.served("d"), fixture.served("link"));
        let stop = stop.clone();
        move || swap(&directory, &link, &stop)
    });
    let client = fixture.client();
    let (mut arrived, mut refused) = (0, 0);
    for number in 0..60 {
        let path = format!("d/f{number}");
        match soon("the upload completes or is refused", client.put(&from, "data", &path)).await {
            Ok(_) => arrived += 1,
            Err(_) => refused += 1,
        }
        let back = fixture.local("back");
        match soon("the download completes or is refused", client.get("data", "d/f", &back)).await {
            Ok(_) => {
                assert_eq!(fs::read(&back).unwrap(), b"new", "no file outside the root should be read");
                arrived += 1;
            }
            Err(_) => refused += 1,
        }
    }
    stop.store(true, Ordering::Relaxed);
    swapping.join().unwrap();
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 1, "no file outside the root should be written");
    assert!(
        arrived > 0 && refused > 0,
        "the race should have both outcomes: {arrived} arrived, {refused} were refused"
    );
    fixture.cluster.shutdown().await;
}
