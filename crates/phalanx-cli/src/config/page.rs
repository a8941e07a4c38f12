//! Checks that the manual's configuration reference matches the list of keys behind `--help`, and regenerates
//! its tables on request.

use std::fmt::Write;
use std::path::Path;

use super::key::{Count, KEYS, Key};

/// The markers around the generated part of the page.
const BEGIN: &str =
    "<!-- made of the list of keys by the test config::page; write anew with PHALANX_WRITE_PAGES=1 -->\n";
const END: &str = "<!-- end of the keys -->\n";

/// The key prefix and the heading of each table on the page. Top-level keys come first.
const TABLES: &[(&str, &str)] = &[
    ("", "The node"),
    ("drivers.process.", "`[drivers.process]`: programs"),
    ("drivers.files.", "`[drivers.files]`: files and directories"),
    ("drivers.data.", "`[drivers.data]`: replicated object storage"),
    ("drivers.kv.", "`[drivers.kv]`: key-value store"),
    ("drivers.docker.", "`[drivers.docker]`: containers"),
    ("drivers.wasm.", "`[drivers.wasm]`: WebAssembly modules"),
    ("provision.", "`[provision]`: workers on demand"),
];

/// Splits a key's name into its table prefix and its name within that table.
fn split_name(key: &Key) -> (&'static str, &'static str) {
    let inside = TABLES.iter().skip(1).find_map(|(table, _)| Some((*table, key.name.strip_prefix(table)?)));
    inside.unwrap_or(("", key.name))
}

fn tables() -> String {
    let mut page = String::new();
    for (table, title) in TABLES {
        write!(page, "\n### {title}\n\n| key | value | default | description |\n|---|---|---|---|\n")
            .unwrap();
        for key in KEYS.iter().filter(|key| split_name(key).0 == *table) {
            let value = match key.count {
                Count::One => key.value.to_owned(),
                Count::Many => format!("[{}, …]", key.value),
            };
            let default = key.default.map_or(String::new(), |default| format!("`{default}`"));
            let help = key.help.replace('|', "\\|");
            writeln!(page, "| `{}` | {value} | {default} | {help} |", split_name(key).1).unwrap();
        }
    }
    page + "\n"
}

#[test]
fn configuration_reference_matches_the_keys() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/configuration.md");
    let page = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(BEGIN).expect("the page has the start marker");
    let (present, after) = rest.split_once(END).expect("the page has the end marker");
    let wanted = tables();
    if std::env::var_os("PHALANX_WRITE_PAGES").is_some() {
        std::fs::write(&path, format!("{before}{BEGIN}{wanted}{END}{after}")).unwrap();
    } else {
        assert_eq!(present, wanted, "run this test once with PHALANX_WRITE_PAGES=1, and review the change");
    }
}
