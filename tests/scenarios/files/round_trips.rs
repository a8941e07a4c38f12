//! Uploads and downloads preserve contents and file modes.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use phalanx::{Config, EventContext, EventHandler};
use phalanx_drivers::files::{
    Access, FileServer, Files, FilesClient, FilesClientError, FilesError, FilesPolicy, Progress,
};
use tests::{Cluster, DEADLINE, soon, until};
use tokio::time::timeout;

use super::{Fixture, MEGABYTE, content, make_directory, tree, write};

/// Returns the timeout for a transfer of `length` bytes, about ten times its duration on an idle machine.
fn transfer_timeout(length: usize) -> Duration {
    DEADLINE + Duration::from_secs((length / (4 * MEGABYTE)) as u64)
}

async fn round_trip(fixture: &Fixture, length: usize) {
    let name = format!("f{length}");
    let (from, back) = (fixture.local(&name), fixture.local("back"));
    let bytes = content(&name, length);
    write(&from, &bytes, 0o640);
    for control in fixture.cluster.owner_and_non_owner(&fixture.worker) {
        let client = fixture.client_through(&control);
        let path = format!("new/way/{control}/{name}");
        let put = timeout(transfer_timeout(length), client.put(&from, "data", &path)).await.unwrap().unwrap();
        assert_eq!((put.files, put.bytes, put.resumed_bytes), (1, length as u64, 0));
        assert_eq!(put.blake3, *blake3::hash(&bytes).as_bytes());
        assert!(
            fs::read(fixture.served(&path)).unwrap() == bytes,
            "{control}: the upload of {length} bytes should match the source"
        );
        assert_eq!(fs::metadata(fixture.served(&path)).unwrap().mode() & 0o777, 0o640);

        let got = timeout(transfer_timeout(length), client.get("data", &path, &back)).await.unwrap().unwrap();
        assert_eq!(got, put);
        assert!(
            fs::read(&back).unwrap() == bytes,
            "{control}: the download of {length} bytes should match the source"
        );
        assert_eq!(fs::metadata(&back).unwrap().mode() & 0o777, 0o640);
    }
    fixture.assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_all_sizes_round_trip() {
    let fixture = Fixture::start("size").await;
    for length in [0, 1, 500, 256 << 10, (256 << 10) + 1, 2 * MEGABYTE] {
        round_trip(&fixture, length).await;
    }
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_file_round_trips() {
    let fixture = Fixture::start("large").await;
    round_trip(&fixture, 64 * MEGABYTE).await;
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_round_trips_with_all_entries() {
    let fixture = Fixture::start("folder").await;
    let from = fixture.local("from");
    make_directory(&from, 0o755);
    for (number, mode) in (0..10).zip([0o755, 0o700].into_iter().cycle()) {
        make_directory(&from.join(format!("d{number}")), mode);
        for file in 0..100 {
            let name = format!("d{number}/file {file} ä");
            write(&from.join(&name), &content(&name, file * 37), if file % 2 == 0 { 0o644 } else { 0o755 });
        }
    }
    make_directory(&from.join("empty"), 0o711);
    write(&from.join("nothing"), b"", 0o600);
    // The contents of a read-only directory are transferred too.
    make_directory(&from.join("d0/deep"), 0o755);
    write(&from.join("d0/deep/file"), b"deep", 0o444);
    fs::set_permissions(from.join("d0/deep"), std::os::unix::fs::PermissionsExt::from_mode(0o555)).unwrap();

    let client = fixture.client();
    let put = soon("the directory is uploaded", client.put(&from, "data", "to")).await.unwrap();
    assert_eq!((put.files, put.resumed_bytes), (1_002, 0));
    assert_eq!(tree(&fixture.served("to")), tree(&from));
    let got =
        soon("the directory is downloaded", client.get("data", "to", fixture.local("back"))).await.unwrap();
    assert_eq!(got, put);
    assert_eq!(tree(&fixture.local("back")), tree(&from));
    fixture.assert_clean();
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_directory_is_created_and_existing_directory_is_merged() {
    let fixture = Fixture::start("merge").await;
    let from = fixture.local("from");
    make_directory(&from, 0o750);
    let client = fixture.client();
    let put = soon("the upload completes", client.put(&from, "data", "to")).await.unwrap();
    assert_eq!((put.files, put.bytes), (0, 0));
    assert_eq!(tree(&fixture.served("to")), tree(&from));

    // An existing directory keeps its other entries.
    write(&fixture.served("to/old"), b"old", 0o600);
    write(&fixture.served("to/both"), b"before", 0o600);
    write(&from.join("both"), b"after", 0o644);
    soon("the upload completes", client.put(&from, "data", "to")).await.unwrap();
    assert_eq!(fs::read(fixture.served("to/old")).unwrap(), b"old");
    assert_eq!(fs::read(fixture.served("to/both")).unwrap(), b"after");

    // The root itself can be uploaded to and downloaded.
    soon("the upload completes", client.put(&from, "data", "")).await.unwrap();
    assert_eq!(fs::read(fixture.served("both")).unwrap(), b"after");
    soon("the root is downloaded", client.get("data", "", fixture.local("back"))).await.unwrap();
    assert_eq!(tree(&fixture.local("back")), tree(&fixture.served("")));
    fixture.assert_clean();
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicting_or_missing_path_fails_without_changes() {
    let fixture = Fixture::start("way").await;
    let client = fixture.client();
    let (file, directory) = (fixture.local("file"), fixture.local("folder"));
    write(&file, b"new", 0o644);
    make_directory(&directory, 0o755);
    make_directory(&fixture.served("d"), 0o755);
    write(&fixture.served("d/f"), b"old", 0o644);

    let worker = |error| Err(FilesClientError::Worker(error));
    let name = |name: &str| name.to_owned();
    let put = |from, to: &'static str| soon("the upload is refused", client.put(from, "data", to));
    assert_eq!(put(&file, "d").await, worker(FilesError::IsAFolder { path: name("d") }));
    assert_eq!(put(&file, "").await, worker(FilesError::IsAFolder { path: String::new() }));
    assert_eq!(put(&directory, "d/f").await, worker(FilesError::NotAFolder { path: name("f") }));
    assert_eq!(put(&file, "d/f/g").await, worker(FilesError::NotAFolder { path: name("f") }));
    let got = client.get("data", "none", fixture.local("back")).await;
    assert_eq!(got, worker(FilesError::NotFound { path: name("none") }));
    let got = client.get("data", "d/f", &directory).await;
    assert_eq!(got, Err(FilesClientError::Local(FilesError::IsAFolder { path: name("folder") })));
    let sent = client.put(fixture.local("none"), "data", "x").await;
    assert!(matches!(sent, Err(FilesClientError::Local(FilesError::NotFound { .. }))), "{sent:?}");
    assert_eq!(fs::read(fixture.served("d/f")).unwrap(), b"old");

    // A file replaces an existing file.
    soon("the upload completes", client.put(&file, "data", "d/f")).await.unwrap();
    assert_eq!(fs::read(fixture.served("d/f")).unwrap(), b"new");
    fixture.assert_clean();
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn policy_is_enforced() {
    let read_only = tempfile::tempdir().unwrap();
    let write_only = tempfile::tempdir().unwrap();
    write(&read_only.path().join("f"), b"read", 0o644);
    let fixture = Fixture::with("policy", |policy| {
        let policy = policy.root("in", write_only.path(), Access::Write);
        policy
            .root("out", read_only.path(), Access::Read)
            .file_bytes_max(1_000)
            .call_bytes_max(1_500)
            .entries_max(4)
    })
    .await;
    let client = fixture.client();
    let (small, large) = (fixture.local("small"), fixture.local("large"));
    write(&small, &content("small", 1_000), 0o644);
    write(&large, &content("large", 1_001), 0o644);

    let refused = |error| Err(FilesClientError::Worker(error));
    let not_allowed =
        |root: &str, access: &str| FilesError::NotAllowed { root: root.into(), access: access.into() };
    assert_eq!(client.put(&small, "out", "f").await, refused(not_allowed("out", "write")));
    assert_eq!(client.get("in", "f", fixture.local("b")).await, refused(not_allowed("in", "read")));
    assert_eq!(
        client.put(&small, "none", "f").await,
        refused(FilesError::NoSuchRoot { root: "none".into() })
    );
    assert_eq!(client.put(&small, "in", "f").await.unwrap().bytes, 1_000);
    assert_eq!(client.get("out", "f", fixture.local("b")).await.unwrap().bytes, 4);
    let result = client.put(&large, "data", "f").await;
    assert_eq!(result, refused(FilesError::TooLarge { path: "f".into(), bytes: 1_001, bytes_max: 1_000 }));
    write(&fixture.served("large"), &content("large", 1_001), 0o644);
    let result = client.get("data", "large", fixture.local("b")).await;
    assert_eq!(
        result,
        refused(FilesError::TooLarge { path: "large".into(), bytes: 1_001, bytes_max: 1_000 })
    );

    let directory = fixture.local("folder");
    make_directory(&directory, 0o755);
    for name in ["a", "b"] {
        write(&directory.join(name), &content(name, 800), 0o644);
    }
    let result = client.put(&directory, "data", "folder").await;
    assert_eq!(result, refused(FilesError::TooLarge { path: "b".into(), bytes: 1_600, bytes_max: 1_500 }));
    for name in ["a", "b", "c", "d"] {
        write(&directory.join(name), b"", 0o644);
    }
    let result = client.put(&directory, "data", "folder").await;
    assert_eq!(result, refused(FilesError::TooMany { entries_max: 4 }));
    assert!(!fixture.served("folder").exists());
    fixture.assert_clean();
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn progress_increases_to_total() {
    let fixture = Fixture::start("progress").await;
    let from = fixture.local("from");
    write(&from, &content("progress", 3 * MEGABYTE), 0o644);
    let reported = Arc::new(Mutex::new(Vec::new()));
    let client = fixture.client().progress({
        let reported = reported.clone();
        move |progress: Progress| reported.lock().unwrap().push(progress)
    });
    let check = |what: &str| {
        let reported = std::mem::take(&mut *reported.lock().unwrap());
        assert!(
            reported.len() >= 12 && reported.is_sorted_by_key(|progress| progress.bytes),
            "{what}: {reported:?}"
        );
        let last = Progress { bytes: 3 << 20, bytes_total: 3 << 20 };
        assert_eq!(reported.last(), Some(&last), "{what}");
    };
    soon("the upload completes", client.put(&from, "data", "f")).await.unwrap();
    check("put");
    soon("the download completes", client.get("data", "f", fixture.local("back"))).await.unwrap();
    check("get");
    fixture.cluster.shutdown().await;
}

/// An event handler that records the progress events from workers.
#[derive(Clone, Default)]
struct ProgressLog(Arc<Mutex<Vec<Progress>>>);

impl EventHandler<Files> for ProgressLog {
    type State = ();
    async fn event(&self, _: &EventContext, (): &mut (), progress: Progress) {
        self.0.lock().unwrap().push(progress);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_reports_progress_to_control_node() {
    let temp = tempfile::tempdir().unwrap();
    let from = temp.path().join("from");
    write(&from, &content("events", 20 * MEGABYTE), 0o644);
    let log = ProgressLog::default();
    let mut cluster = Cluster::start_with(Config::default(), &[], &[]).await;
    let builder = cluster.control_builder("told-c").events::<Files>(log.clone());
    cluster.adopt_control(builder.start().await.unwrap());
    cluster.control_nodes_formed().await;
    let server = FileServer::open(&FilesPolicy::new().root("data", temp.path(), Access::ReadWrite)).unwrap();
    let builder = cluster.worker_builder("told-w").job::<Files>(server);
    cluster.adopt_worker(builder.start().await.unwrap());
    cluster.settled().await;
    let client = FilesClient::new(cluster.through("told-c", "told-w"));
    let check = async |what: &str| {
        let last = Progress { bytes: 20 << 20, bytes_total: 20 << 20 };
        until(what, async || log.0.lock().unwrap().last() == Some(&last)).await;
        let reported = std::mem::take(&mut *log.0.lock().unwrap());
        assert!(
            reported.len() == 4 && reported.is_sorted_by_key(|progress| progress.bytes),
            "{what}: {reported:?}"
        );
    };
    soon("the upload completes", client.put(&from, "data", "f")).await.unwrap();
    check("the upload's final progress is reported").await;
    soon("the download completes", client.get("data", "f", temp.path().join("back"))).await.unwrap();
    check("the download's final progress is reported").await;
    cluster.shutdown().await;
}
