//! Tests copying realistic directories: growing logs, symbolic links and sparse files.

use std::fs;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::PathBuf;

use tempfile::TempDir;

use super::arrival::Arrival;
use super::dir::Dir;
use super::error::FilesError;
use super::manifest::Limits;
use super::path::RelativePath;
use super::source::Source;
use super::stage::Stage;

/// A test's temporary source and destination directories.
struct Copy(TempDir);

impl Copy {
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
    fn take(&self, source: &mut Source, path: &str, then: impl FnOnce()) -> Result<(), FilesError> {
        let to = Dir::open(&self.to("")).unwrap();
        let mut stage = Stage::open(&to, "stage", source.manifest().clone())?;
        // Discard anything left by an earlier copy.
        stage.restart()?;
        let (mut arrival, mut at, mut then) = (Arrival::new(stage), 0, Some(then));
        loop {
            // Use a small budget, so that verification takes several steps.
            while at >= source.manifest().bytes() && !source.confirm(3_000)? {}
            let piece = source.piece(at, 3 * 4_096)?;
            if piece.is_empty() {
                return arrival.commit(&RelativePath::parse(path)?).map(drop);
            }
            at += piece.len() as u64;
            arrival.take(&piece)?;
            then.take().into_iter().for_each(|then| then());
        }
    }
}

#[test]
fn a_log_that_grows_is_copied_as_far_as_it_was() {
    let copy = Copy::new();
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
        copy.take(&mut source, path, grow).unwrap();
        let copied = fs::read_to_string(copy.to("site/app.log")).unwrap();
        assert!(copied.starts_with(&begin) && copied.len() as u64 == source.manifest().bytes(), "{path}");
        fs::remove_dir_all(copy.to("site")).unwrap();
    }
}

#[test]
fn a_file_that_changes_while_it_grows_is_refused_by_its_name() {
    let copy = Copy::new();
    let path = copy.from("site/table.db");
    fs::write(&path, vec![1; 30_000]).unwrap();
    let rewrite = || fs::write(&path, vec![2; 40_000]).unwrap();
    let refused = FilesError::Changed { path: "site/table.db".to_owned() };
    let mut source = copy.open("site/table.db").unwrap();
    assert_eq!(copy.take(&mut source, "x", rewrite), Err(refused.clone()));
    let mut source = copy.open("site/table.db").unwrap();
    assert_eq!(copy.take(&mut source, "x", || fs::write(&path, vec![2; 7]).unwrap()), Err(refused));
}

#[test]
fn links_stay_links_within_the_folder_and_the_rest_is_named() {
    let copy = Copy::new();
    fs::create_dir(copy.from("site/old")).unwrap();
    fs::write(copy.from("site/page"), "1").unwrap();
    symlink("page", copy.from("site/index")).unwrap();
    symlink("../page", copy.from("site/old/present")).unwrap();
    symlink("/etc/passwd", copy.from("site/out")).unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(copy.from("site/socket")).unwrap();
    let odd: &std::ffi::OsStr = std::os::unix::ffi::OsStrExt::from_bytes(b"caf\xe9");
    fs::write(copy.from("site").join(odd), "").unwrap();
    let mut source = copy.open("site").unwrap();
    let left_out: Vec<String> = source.left_out().map(|error| error.to_string()).collect();
    for (name, told) in left_out.iter().zip(["\"caf", "\"out\" is a symbolic link", "\"socket\" is neither"])
    {
        assert!(name.contains(told), "{left_out:?}");
    }
    assert_eq!(left_out.len(), 3);

    copy.take(&mut source, "site", || {}).unwrap();
    assert_eq!(fs::read_link(copy.to("site/index")).unwrap(), PathBuf::from("page"));
    assert_eq!(fs::read_to_string(copy.to("site/old/present")).unwrap(), "1");
    assert_eq!(fs::read_dir(copy.to("site")).unwrap().count(), 3);
    // A second copy replaces the links of the first.
    copy.take(&mut copy.open("site").unwrap(), "site", || {}).unwrap();
    // The worker lists the skipped entries for the downloading side.
    let listed = copy.open("site").unwrap().with_left_out().unwrap();
    let told = listed.manifest().entries().iter().filter_map(super::manifest::Entry::left_out);
    assert_eq!((told.count(), listed.manifest().files()), (3, 3));
}

#[test]
fn a_file_with_holes_keeps_them() {
    let copy = Copy::new();
    let image = copy.from("image");
    let mut file = fs::File::create(&image).unwrap();
    file.write_all(b"begin").unwrap();
    file.set_len(2 << 20).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, b"middle", (1 << 20) + 7).unwrap();
    copy.take(&mut copy.open("image").unwrap(), "image", || {}).unwrap();
    assert_eq!(fs::read(copy.to("image")).unwrap(), fs::read(&image).unwrap());
    let copied = fs::metadata(copy.to("image")).unwrap();
    assert!(copied.blocks() * 512 < 256 << 10, "{} blocks", copied.blocks());
}
