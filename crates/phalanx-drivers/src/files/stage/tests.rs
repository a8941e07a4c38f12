//! Tests that staged content equals the source for any chunking and any number of interruptions.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;

use proptest::prelude::*;
use tempfile::TempDir;
use test_kit::TimedCommand;

use super::super::incoming::Incoming;
use super::super::manifest::Limits;
use super::super::source::Source;
use super::*;

/// A test's temporary source and destination directories.
struct Fixture {
    temp: TempDir,
}

impl Fixture {
    fn new(files: &BTreeMap<&str, Vec<u8>>) -> Self {
        let temp = tempfile::tempdir().unwrap();
        for directory in ["from", "to", "from/top", "from/top/a", "from/top/a/b", "from/top/empty"] {
            fs::create_dir(temp.path().join(directory)).unwrap();
        }
        for (name, bytes) in files {
            let path = temp.path().join("from/top").join(name);
            fs::write(&path, bytes).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o640)).unwrap();
        }
        Self { temp }
    }

    fn unhashed_source(&self, path: &str) -> Source {
        let from = Dir::open(&self.temp.path().join("from")).unwrap();
        Source::open(&from, &RelativePath::parse(path).unwrap(), Limits::NONE).unwrap()
    }

    fn source(&self, path: &str) -> Source {
        let mut source = self.unhashed_source(path);
        source.hash_through(u64::MAX, u64::MAX).unwrap();
        source
    }

    fn stage(&self, manifest: &Manifest) -> Result<Stage, FilesError> {
        let to = Dir::open(&self.temp.path().join("to")).unwrap();
        Stage::open(&to, &manifest.stage_name(&[]), manifest.clone())
    }

    fn to(&self, name: &str) -> std::path::PathBuf {
        self.temp.path().join("to").join(name)
    }
}

fn announced(source: &Source) -> Manifest {
    source.manifest().clone().with_digests(source.cursor().digests())
}

fn files(top: &Path) -> BTreeMap<String, (u32, Vec<u8>)> {
    let (mut found, mut left) = (BTreeMap::new(), vec![top.to_owned()]);
    while let Some(path) = left.pop() {
        let below = path.strip_prefix(top).unwrap().to_string_lossy().into_owned();
        let mode = fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        if path.is_dir() {
            left.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            found.insert(below, (mode, vec![]));
        } else {
            found.insert(below, (mode, fs::read(&path).unwrap()));
        }
    }
    found
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn staged_content_equals_source(
        sizes in prop::collection::vec(0..40_usize, 4),
        pieces in prop::collection::vec((0..25_usize, prop::bool::weighted(0.2)), 0..16),
        budget in 1..50_u64,
        is_hashed: bool,
    ) {
        let names = ["a/b/one", "a/two", "empty.txt", "z"];
        let content = |at: usize| (0..sizes[at]).map(|byte| (byte * 7 + at) as u8).collect::<Vec<u8>>();
        let fixture = Fixture::new(&names.iter().enumerate().map(|(at, name)| (*name, content(at))).collect());
        let mut source = fixture.source("top");
        let manifest = if is_hashed { announced(&source) } else { source.manifest().clone() };
        let mut unread = fixture.unhashed_source("top");
        let mut stage = fixture.stage(&manifest).unwrap();
        while !stage.scan(budget).unwrap() {}
        prop_assert_eq!(stage.offset(), 0);
        for (length, breaks_off) in pieces {
            let before = stage.offset();
            let ours = stage.cursor().prefix_digest(&manifest);
            prop_assert_eq!(ours, source.prefix_digest(before).unwrap(), "the digest matches an already hashed source");
            prop_assert_eq!(ours, unread.prefix_digest(before).unwrap(), "the digest matches a source that is not hashed yet");
            stage.write(&source.read(before, length).unwrap()).unwrap();
            let offset = stage.offset();
            prop_assert_eq!(offset, manifest.bytes().min(before + length as u64));
            prop_assert!(!fixture.to("new").exists(), "the destination does not exist before the commit");
            if breaks_off {
                drop(stage);
                stage = fixture.stage(&manifest).unwrap();
                while !stage.scan(budget).unwrap() {}
                prop_assert_eq!(stage.offset(), offset);
                prop_assert_eq!(stage.resumed_bytes(), offset);
            }
        }
        stage.write(&source.read(stage.offset(), usize::MAX).unwrap()).unwrap();
        prop_assert!(stage.is_complete().unwrap());
        stage.commit(&RelativePath::parse("new/place").unwrap()).unwrap();
        prop_assert_eq!(files(&fixture.to("new/place")), files(&fixture.temp.path().join("from/top")));
        prop_assert!(!fixture.to(PARTIALS).exists());
    }
}

/// When a copy resumes from an earlier offset and reads some bytes again, each byte is still hashed exactly
/// once.
#[test]
fn overlapping_reads_are_hashed_once() {
    let fixture = Fixture::new(&BTreeMap::from([("a/one", vec![1; 10]), ("z", (0..30).collect())]));
    let mut source = fixture.unhashed_source("top");
    source.piece(0, 24).unwrap();
    let mut at = 10;
    while at < source.manifest().bytes() {
        at += source.piece(at, 8).unwrap().len() as u64;
    }
    source.piece(at, 1).unwrap();
    assert_eq!(source.cursor().digests(), fixture.source("top").cursor().digests());
}

fn one_file() -> (Fixture, Manifest) {
    let fixture = Fixture::new(&BTreeMap::from([("f", b"0123456789".to_vec())]));
    let manifest = announced(&fixture.source("top/f"));
    (fixture, manifest)
}

#[test]
fn content_that_differs_from_manifest_is_rejected() {
    let (fixture, manifest) = one_file();
    let mut stage = fixture.stage(&manifest).unwrap();
    assert!(stage.scan(u64::MAX).unwrap());
    stage.write(b"01234").unwrap();
    assert!(!stage.is_complete().unwrap());
    assert_eq!(stage.write(b"x6789"), Err(FilesError::Corrupt { path: String::new() }));
    drop(stage);
    // A later transfer does not resume from the corrupt data.
    let mut stage = fixture.stage(&manifest).unwrap();
    assert!(stage.scan(u64::MAX).unwrap());
    assert_eq!(stage.offset(), 0);
    stage.write(b"0123456789").unwrap();
    assert!(matches!(stage.write(b"more"), Err(FilesError::List { .. })));
    stage.commit(&RelativePath::parse("f").unwrap()).unwrap();
    assert_eq!(fs::read(fixture.to("f")).unwrap(), b"0123456789");
}

#[test]
fn incomplete_stage_is_not_committed() {
    let (fixture, manifest) = one_file();
    let mut stage = fixture.stage(&manifest).unwrap();
    stage.scan(u64::MAX).unwrap();
    stage.write(b"01234").unwrap();
    assert_eq!(stage.commit(&RelativePath::parse("f").unwrap()), Err(FilesError::Interrupted));
    assert!(!fixture.to("f").exists());
    let mut stage = fixture.stage(&manifest).unwrap();
    stage.scan(u64::MAX).unwrap();
    assert_eq!(stage.offset(), 5, "the partial content is kept");
    stage.restart().unwrap();
    assert_eq!((stage.offset(), stage.resumed_bytes()), (0, 0));
}

#[test]
fn oversized_staged_file_is_restarted() {
    let (fixture, manifest) = one_file();
    let mut stage = fixture.stage(&manifest).unwrap();
    stage.scan(u64::MAX).unwrap();
    stage.write(b"01234").unwrap();
    let staged = fixture.to(PARTIALS).join(manifest.stage_name(&[])).join("0");
    drop(stage);
    fs::write(staged, b"0123456789 and more").unwrap();
    let mut stage = fixture.stage(&manifest).unwrap();
    stage.scan(u64::MAX).unwrap();
    assert_eq!(stage.offset(), 0);
}

#[test]
fn stage_is_locked_exclusively() {
    let (fixture, manifest) = one_file();
    let stage = fixture.stage(&manifest).unwrap();
    assert_eq!(fixture.stage(&manifest).unwrap_err(), FilesError::InUse);
    drop(stage);
    assert!(fixture.stage(&manifest).is_ok());
}

#[test]
fn lock_file_alone_excludes_another_transfer() {
    let (fixture, manifest) = one_file();
    let mut stage = fixture.stage(&manifest).unwrap();
    stage.restart().unwrap();
    // Another NFS client does not see the lock on the directory.
    drop(stage.dir);
    assert_eq!(fixture.stage(&manifest).unwrap_err(), FilesError::InUse);
}

#[test]
fn symlink_in_stage_is_not_followed() {
    let (fixture, manifest) = one_file();
    let outside = fixture.temp.path().join("outside");
    fs::create_dir(&outside).unwrap();
    std::os::unix::fs::symlink(&outside, fixture.to(PARTIALS)).unwrap();
    let refused = FilesError::SymbolicLink { path: PARTIALS.to_owned() };
    assert_eq!(fixture.stage(&manifest).unwrap_err(), refused);
    fs::remove_file(fixture.to(PARTIALS)).unwrap();
    let stage = fixture.stage(&manifest).unwrap();
    fs::write(outside.join("f"), b"outside").unwrap();
    std::os::unix::fs::symlink(outside.join("f"), fixture.to(PARTIALS).join(&stage.name).join("0")).unwrap();
    let mut stage = stage;
    assert!(matches!(stage.scan(u64::MAX), Err(FilesError::SymbolicLink { .. })));
    assert_eq!(fs::read(outside.join("f")).unwrap(), b"outside");
    stage.discard().unwrap();
    assert!(outside.join("f").exists(), "the link is removed, not its target");
}

#[test]
fn oldest_partial_copies_are_evicted() {
    let (fixture, manifest) = one_file();
    let held = fixture.stage(&manifest).unwrap();
    let partials = fixture.to(PARTIALS);
    let named = |number: usize| partials.join(format!("{number:03}"));
    for number in 0..PARTIALS_MAX + 10 {
        fs::create_dir(named(number)).unwrap();
        fs::write(named(number).join("0"), b"partial").unwrap();
        let time = fs::FileTimes::new()
            .set_modified(std::time::UNIX_EPOCH + std::time::Duration::from_secs(number as u64));
        fs::File::open(named(number)).unwrap().set_times(time).unwrap();
    }
    let other = Manifest::new(manifest.entries().to_vec(), Limits::NONE).unwrap();
    let to = Dir::open(&fixture.to("")).unwrap();
    let _other = Stage::open(&to, "another", other).unwrap();
    assert!(!named(0).exists() && !named(10).exists());
    assert!(named(11).exists() && named(PARTIALS_MAX + 9).exists());
    assert!(partials.join(&held.name).exists(), "a locked stage is kept");
}

#[test]
fn changed_source_is_detected() {
    let fixture = Fixture::new(&BTreeMap::from([("f", vec![1; 3_000_000]), ("g", vec![2; 10])]));
    let path = fixture.temp.path().join("from/top/f");
    let mut source = fixture.source("top");
    source.read(0, 100).unwrap();
    fs::write(&path, vec![3; 3_000_000]).unwrap();
    assert!(matches!(source.read(100, 100), Err(FilesError::Changed { .. })));
    let mut source = fixture.source("top");
    let g = fixture.temp.path().join("from/top/g");
    fs::remove_file(&g).unwrap();
    fs::write(&g, vec![2; 10]).unwrap();
    assert!(matches!(source.read(2_999_990, 100), Err(FilesError::Changed { .. })));
}

#[test]
fn special_file_is_not_read() {
    let fixture = Fixture::new(&BTreeMap::new());
    let top = fixture.temp.path().join("from/top");
    let _socket = std::os::unix::net::UnixListener::bind(top.join("socket")).unwrap();
    let from = Dir::open(&fixture.temp.path().join("from")).unwrap();
    let result = Source::open(&from, &RelativePath::parse("top/socket").unwrap(), Limits::NONE);
    assert!(matches!(result, Err(FilesError::NotAFile { .. })), "{result:?}");
    assert_eq!(fixture.source("top").skipped().count(), 1);
}

/// Returns all bytes that would be sent for a source.
fn wire_bytes(source: &mut Source) -> Vec<u8> {
    let mut all = Vec::new();
    loop {
        let piece = source.piece(all.len() as u64, 7).unwrap();
        if piece.is_empty() {
            return all;
        }
        all.extend_from_slice(&piece);
    }
}

#[test]
fn trailing_hashes_are_verified_on_commit() {
    let fixture =
        Fixture::new(&BTreeMap::from([("a/one", vec![1; 30]), ("empty.txt", vec![]), ("z", vec![2; 10])]));
    let mut source = fixture.unhashed_source("top");
    let manifest = source.manifest().clone();
    let good = wire_bytes(&mut source);
    assert_eq!(source.bytes_read(), 40, "the source is read once");
    assert_eq!(good.len(), 40 + 32 * manifest.entries().len());
    let destination = RelativePath::parse("new").unwrap();
    let incoming = || {
        let mut stage = fixture.stage(&manifest).unwrap();
        stage.scan(u64::MAX).unwrap();
        Incoming::new(stage)
    };

    let mut lacking = incoming();
    lacking.write(&good[..good.len() - 32]).unwrap();
    assert_eq!(lacking.commit(&destination), Err(FilesError::Corrupt { path: "z".to_owned() }));
    let mut changed = incoming();
    assert_eq!(changed.offset(), 0, "the corrupt content was deleted");
    let mut bad = good.clone();
    bad[0] ^= 1;
    changed.write(&bad).unwrap();
    assert_eq!(changed.commit(&destination), Err(FilesError::Corrupt { path: "a/one".to_owned() }));
    let mut longer = incoming();
    longer.write(&good).unwrap();
    assert!(matches!(longer.write(b"more"), Err(FilesError::List { .. })));
    longer.discard().unwrap();
    assert!(!fixture.to("new").exists());

    // Send in arbitrary chunks, across two calls.
    let mut first = incoming();
    first.write(&good[..35]).unwrap();
    drop(first);
    let mut second = incoming();
    assert_eq!(
        (second.offset(), second.place().so_far),
        (35, fixture.unhashed_source("top").prefix_digest(35).unwrap())
    );
    for byte in &good[35..] {
        second.write(std::slice::from_ref(byte)).unwrap();
    }
    let receipt = second.commit(&destination).unwrap();
    assert_eq!((receipt.files, receipt.bytes, receipt.resumed_bytes), (3, 40, 35));
    assert_eq!(receipt.blake3, announced(&source).digest());
    assert_eq!(files(&fixture.to("new")), files(&fixture.temp.path().join("from/top")));
}

/// Returns whether this process is unprivileged. Root ignores file modes, so as root this reruns `test` as
/// `nobody` and returns `false`.
fn ensure_unprivileged(test: &str) -> bool {
    const NOBODY: u32 = 65_534;
    if fs::metadata("/proc/self").unwrap().uid() != 0 {
        return true;
    }
    let directory = tempfile::tempdir().unwrap();
    fs::set_permissions(&directory, fs::Permissions::from_mode(0o755)).unwrap();
    let (program, own) = (directory.path().join("test"), directory.path().join("own"));
    test_kit::write_executable(&program, fs::read(std::env::current_exe().unwrap()).unwrap());
    fs::create_dir(&own).unwrap();
    std::os::unix::fs::chown(&own, Some(NOBODY), Some(NOBODY)).unwrap();
    let name = format!("{}::{test}", module_path!().split_once("::").unwrap().1);
    let mut command = std::process::Command::new(program);
    command.args(["--exact", &name]).env("TMPDIR", &own).current_dir(&own).uid(NOBODY).gid(NOBODY);
    let output = command.timed_output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success() && stdout.contains("1 passed"),
        "{stdout}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    false
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

#[test]
fn read_only_content_is_resumed_and_installed() {
    if !ensure_unprivileged("read_only_content_is_resumed_and_installed") {
        return;
    }
    let fixture = Fixture::new(&BTreeMap::from([("a/one", b"0123".to_vec()), ("z", b"4567".to_vec())]));
    let top = fixture.temp.path().join("from/top");
    set_mode(&top.join("a/one"), 0o444);
    ["a/b", "a", "empty", ""].iter().for_each(|directory| set_mode(&top.join(directory), 0o555));
    let manifest = announced(&fixture.source("top"));
    let mut stage = fixture.stage(&manifest).unwrap();
    assert!(stage.scan(u64::MAX).unwrap());
    stage.write(b"01234").unwrap();
    drop(stage);
    let mut stage = fixture.stage(&manifest).unwrap();
    assert!(stage.scan(u64::MAX).unwrap());
    assert_eq!(stage.resumed_bytes(), 5);
    stage.write(b"567").unwrap();
    stage.commit(&RelativePath::parse("new").unwrap()).unwrap();
    assert_eq!(files(&fixture.to("new")), files(&top));
    assert!(!fixture.to(PARTIALS).exists());
    // Copy again, over the now read-only destination.
    let mut stage = fixture.stage(&manifest).unwrap();
    assert!(stage.scan(u64::MAX).unwrap());
    stage.write(b"01234567").unwrap();
    stage.commit(&RelativePath::parse("new").unwrap()).unwrap();
    assert_eq!(files(&fixture.to("new")), files(&top));
    // Make the directories writable so that the temporary directory can be removed.
    for top in [top, fixture.to("new")] {
        ["", "a", "a/b", "empty"].iter().for_each(|directory| set_mode(&top.join(directory), 0o755));
    }
}

#[test]
fn read_only_directory_is_removed() {
    if !ensure_unprivileged("read_only_directory_is_removed") {
        return;
    }
    let fixture = Fixture::new(&BTreeMap::from([("a/one", b"1".to_vec())]));
    set_mode(&fixture.temp.path().join("from/top/a"), 0o555);
    Dir::open(&fixture.temp.path().join("from")).unwrap().remove_all("top").unwrap();
    assert!(!fixture.temp.path().join("from/top").exists());
}
