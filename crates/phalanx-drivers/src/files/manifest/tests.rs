//! Tests manifest validation and offsets.

use proptest::prelude::*;

use super::*;

fn directory(path: &str) -> Entry {
    Entry { path: path.to_owned(), mode: 0o755, kind: EntryKind::Folder }
}

fn file(path: &str, bytes: u64) -> Entry {
    Entry { path: path.to_owned(), mode: 0o644, kind: EntryKind::File { bytes, blake3: None } }
}

#[test]
fn inconsistent_manifest_is_rejected() {
    let good = vec![directory(""), file("a", 3), directory("b"), file("b/a", 0), directory("b/c")];
    assert!(Manifest::new(good, Limits::NONE).is_ok());
    assert!(Manifest::new(vec![file("", 7)], Limits::NONE).is_ok());
    for bad in [
        vec![],
        vec![file("a", 1)],
        vec![file("", 1), file("", 1)],
        vec![file("", 1), file("a", 1)],
        vec![directory(""), file("b/a", 1)],
        vec![directory(""), file("a", 1), file("a/b", 1)],
        vec![directory(""), directory("a"), file("a", 1)],
        vec![directory(""), file("a", u64::MAX), file("b", 1)],
    ] {
        assert!(matches!(Manifest::new(bad.clone(), Limits::NONE), Err(FilesError::List { .. })), "{bad:?}");
    }
    for out in ["../a", "/a", "a/../../b", "a\0", ".phalanx-partials"] {
        let result = Manifest::new(vec![directory(""), file(out, 1)], Limits::NONE);
        assert!(matches!(result, Err(FilesError::Path { .. })), "{out:?}: {result:?}");
    }
}

#[test]
fn manifest_limits_are_enforced() {
    let limits = Limits { file_bytes_max: 10, bytes_max: 15, entries_max: 3 };
    let list = |sizes: &[u64]| {
        let files = sizes.iter().enumerate().map(|(at, bytes)| file(&at.to_string(), *bytes));
        Manifest::new([directory("")].into_iter().chain(files).collect(), limits)
    };
    assert!(list(&[10, 5]).is_ok());
    assert!(matches!(list(&[11]), Err(FilesError::TooLarge { bytes: 11, bytes_max: 10, .. })));
    assert!(matches!(list(&[10, 6]), Err(FilesError::TooLarge { bytes: 16, bytes_max: 15, .. })));
    assert_eq!(list(&[1, 1, 1]), Err(FilesError::TooMany { entries_max: 3 }));
}

#[test]
fn links_and_skipped_entries_are_marked() {
    let link = Entry::link("b/index", "page");
    let skipped = |why| Entry::skipped("b/x", why);
    let list = vec![
        directory(""),
        directory("b"),
        link.clone(),
        skipped(SkipReason::Other),
        skipped(SkipReason::Name),
        skipped(SkipReason::Link),
    ];
    let manifest = Manifest::new(list, Limits::NONE).unwrap();
    assert_eq!((manifest.files(), manifest.bytes()), (1, 4));
    assert!(link.is_link() && link.skip_error().is_none() && link.plain_path() == "b/index");
    let why: Vec<_> = manifest.entries().iter().filter_map(Entry::skip_error).collect();
    assert!(
        matches!(
            why[..],
            [FilesError::NotAFile { .. }, FilesError::Path { .. }, FilesError::SymbolicLink { .. }]
        ),
        "{why:?}"
    );
    assert!(RelativePath::parse(&link.path).is_err(), "earlier versions refuse it");
    let long = Entry::link("a", &"x".repeat(PATH_BYTES_MAX + 1));
    assert!(Manifest::new(vec![directory(""), long], Limits::NONE).is_err());
    assert!(Manifest::new(vec![directory(""), file("b/", 0), directory("a/")], Limits::NONE).is_err());
}

proptest! {
    #[test]
    fn locate_finds_every_offset(sizes in prop::collection::vec(0..5_u64, 0..12)) {
        let files = sizes.iter().enumerate().map(|(at, bytes)| file(&at.to_string(), *bytes));
        let manifest = Manifest::new([directory("")].into_iter().chain(files).collect(), Limits::NONE).unwrap();
        let mut expected = Vec::new();
        for (index, entry) in manifest.entries().iter().enumerate() {
            prop_assert_eq!(manifest.start(index), expected.len() as u64);
            expected.extend((0..entry.bytes()).map(|within| (index, within)));
        }
        prop_assert_eq!(manifest.bytes(), expected.len() as u64);
        let found: Vec<_> = (0..manifest.bytes()).map(|offset| manifest.locate(offset).unwrap()).collect();
        prop_assert_eq!(found, expected);
        prop_assert_eq!(manifest.locate(manifest.bytes()), None);
    }
}
