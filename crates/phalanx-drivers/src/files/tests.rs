//! Tests copying realistic directories: growing logs, symbolic links and sparse files.

use std::fs;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::PathBuf;

use tempfile::TempDir;

use super::dir::Dir;
use super::error::FilesError;
use super::incoming::Incoming;
use super::manifest::Limits;
use super::path::RelativePath;
use super::source::Source;
use super::stage::Stage;

/// A test's temporary source and destination directories.
struct Fixture(TempDir);

impl Fixture {
    fn new() -> Self {
        let temp = tempfile::tempdir().unwrap();
        fs::create_dir_all(temp.path().join("from/site")).unwrap();
        fs::create_dir(temp.path().join("to")).unwrap();
        Self(temp)
    }

    fn from(&self, name: &str) -> PathBuf {
        self.0.path().join("from").join(name)
    }

    fn to(&self, name: &str) -> PathBuf {
        self.0.path().join("to").join(name)
    }

    fn open(&self, path: &str) -> Result<Source, FilesError> {
        let from = Dir::open(&self.from("")).unwrap();
        Source::open(&from, &RelativePath::parse(path)?, Limits::NONE)
    }

    /// Copies `source` to `path`, calling `then` after the first chunk.
    fn run(&self, source: &mut Source, path: &str, then: impl FnOnce()) -> Result<(), FilesError> {
        let to = Dir::open(&self.to("")).unwrap();
        let mut stage = Stage::open(&to, "stage", source.manifest().clone())?;
        // Discard anything left by an earlier copy.
        stage.restart()?;
        let (mut incoming, mut at, mut then) = (Incoming::new(stage), 0, Some(then));
        loop {
            // Use a small budget, so that verification takes several steps.
            while at >= source.manifest().bytes() && !source.confirm(3_000)? {}
            let piece = source.piece(at, 3 * 4_096)?;
            if piece.is_empty() {
                return incoming.commit(&RelativePath::parse(path)?).map(drop);
            }
            at += piece.len() as u64;
            incoming.write(&piece)?;
            then.take().into_iter().for_each(|then| then());
        }
    }
}

#[test]
fn growing_log_is_copied_up_to_initial_size() {
    let copy = Fixture::new();
    let log = copy.from("site/app.log");
    let begin = "a line of a log\n".repeat(3_000);
    fs::write(&log, &begin).unwrap();
    let grow = || {
        let mut log = fs::File::options().append(true).open(&log).unwrap();
        log.write_all(b"another line\n").unwrap();
    };
    for path in ["site/app.log", "site"] {
        let mut source = copy.open(path).unwrap();
        grow();
        copy.run(&mut source, path, grow).unwrap();
        let copied = fs::read_to_string(copy.to("site/app.log")).unwrap();
        assert!(copied.starts_with(&begin) && copied.len() as u64 == source.manifest().bytes(), "{path}");
        fs::remove_dir_all(copy.to("site")).unwrap();
    }
}

#[test]
fn rewritten_file_is_rejected_with_its_path() {
    let copy = Fixture::new();
    let path = copy.from("site/table.db");
    fs::write(&path, vec![1; 30_000]).unwrap();
    let rewrite = || fs::write(&path, vec![2; 40_000]).unwrap();
    let refused = FilesError::Changed { path: "site/table.db".to_owned() };
    let mut source = copy.open("site/table.db").unwrap();
    assert_eq!(copy.run(&mut source, "x", rewrite), Err(refused.clone()));
    let mut source = copy.open("site/table.db").unwrap();
    assert_eq!(copy.run(&mut source, "x", || fs::write(&path, vec![2; 7]).unwrap()), Err(refused));
}

#[test]
fn internal_links_are_kept_and_other_entries_are_skipped() {
    let copy = Fixture::new();
    fs::create_dir(copy.from("site/old")).unwrap();
    fs::write(copy.from("site/page"), "1").unwrap();
    symlink("page", copy.from("site/index")).unwrap();
    symlink("../page", copy.from("site/old/present")).unwrap();
    symlink("/etc/passwd", copy.from("site/out")).unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(copy.from("site/socket")).unwrap();
    let odd: &std::ffi::OsStr = std::os::unix::ffi::OsStrExt::from_bytes(b"caf\xe9");
    fs::write(copy.from("site").join(odd), "").unwrap();
    let mut source = copy.open("site").unwrap();
    let skipped: Vec<String> = source.skipped().map(|error| error.to_string()).collect();
    for (name, expected) in
        skipped.iter().zip(["\"caf", "\"out\" is a symbolic link", "\"socket\" is neither"])
    {
        assert!(name.contains(expected), "{skipped:?}");
    }
    assert_eq!(skipped.len(), 3);

    copy.run(&mut source, "site", || {}).unwrap();
    assert_eq!(fs::read_link(copy.to("site/index")).unwrap(), PathBuf::from("page"));
    assert_eq!(fs::read_to_string(copy.to("site/old/present")).unwrap(), "1");
    assert_eq!(fs::read_dir(copy.to("site")).unwrap().count(), 3);
    // A second copy replaces the links of the first.
    copy.run(&mut copy.open("site").unwrap(), "site", || {}).unwrap();
    // The worker lists the skipped entries for the downloading side.
    let listed = copy.open("site").unwrap().with_skipped().unwrap();
    let expected = listed.manifest().entries().iter().filter_map(super::manifest::Entry::skip_error);
    assert_eq!((expected.count(), listed.manifest().files()), (3, 3));
}

#[test]
fn sparse_file_stays_sparse() {
    let copy = Fixture::new();
    let image = copy.from("image");
    let mut file = fs::File::create(&image).unwrap();
    file.write_all(b"begin").unwrap();
    file.set_len(2 << 20).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, b"middle", (1 << 20) + 7).unwrap();
    copy.run(&mut copy.open("image").unwrap(), "image", || {}).unwrap();
    assert_eq!(fs::read(copy.to("image")).unwrap(), fs::read(&image).unwrap());
    let copied = fs::metadata(copy.to("image")).unwrap();
    assert!(copied.blocks() * 512 < 256 << 10, "{} blocks", copied.blocks());
}
