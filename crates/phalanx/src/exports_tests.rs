//! Checks that the front page of the documentation lists every export.

use std::collections::BTreeSet;

/// Returns the names that the `pub use` statements in `source` export, unless they are hidden.
fn exported(source: &str) -> BTreeSet<String> {
    let source = source.replace("#[doc(hidden)]\npub use ", "");
    let statements = source.split("\npub use ").skip(1).filter_map(|rest| rest.split(';').next());
    let names = statements.flat_map(|statement| {
        let list =
            statement.split_once('{').map_or(statement, |(_, list)| list.trim_end().trim_end_matches('}'));
        list.split(',').map(str::trim).filter(|name| !name.is_empty()).collect::<Vec<_>>()
    });
    let last = |name: &str| name.rsplit([' ', ':']).next().unwrap_or(name).to_owned();
    names.map(last).collect()
}

#[test]
fn front_page_lists_every_export() {
    let (exported, page) = (exported(include_str!("lib.rs")), include_str!("exports.md"));
    assert!(exported.len() > 150 && exported.contains("MemberEvent"), "{exported:?}");
    let is_named =
        |name: &str| page.contains(&format!("[`{name}`]")) || page.contains(&format!("[`{name}!`]"));
    let missing: Vec<&String> = exported.iter().filter(|name| !is_named(name)).collect();
    assert!(missing.is_empty(), "add these exports to the matching section of src/exports.md: {missing:?}");
}
