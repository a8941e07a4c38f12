//! Checks the boundary between the kernel and the services: no identifier in `phalanx-node-core` names a service.
//! The `layers` rule keeps the services out of the kernel's dependencies.

use super::Violation;
use super::source::{Source, Sources};

const KERNEL: &str = "crates/phalanx-node-core/src/";

/// The beginnings of the words that name a service or its objects.
const STEMS: &[&str] = &["topic", "mqtt", "broker", "retained", "supervis", "provision", "repair"];

/// Words that name a service, but also begin unrelated ones such as `datagram`.
const WORDS: &[&str] = &["data", "replica", "replicas"];

/// The identifiers that a file may use although they contain such a word.
const ALLOWED: &[(&str, &[&str])] = &[
    // A released method of the trait `Spawn`, and the thread that implements it.
    ("runtime/spawn.rs", &["spawn_topics", "topics"]),
    // A released variant of the enum `Notice`, and its setter.
    ("runtime/notice.rs", &["Provisioning", "set_provisioning"]),
    // Names from `std::io` and from the storage backend of redb.
    ("runtime/store/file.rs", &["InvalidData"]),
    ("runtime/store/held_file.rs", &["data", "sync_data"]),
    ("runtime/store/service_files.rs", &["sync_data"]),
    ("runtime/store/state_disk.rs", &["InvalidData", "data", "sync_data"]),
];

/// Reports the kernel's identifiers that name a service.
pub(super) fn check(sources: &Sources) -> Vec<Violation> {
    sources.files.iter().flat_map(service_names).collect()
}

fn service_names(file: &Source) -> Vec<Violation> {
    let Some(path) = file.path.strip_prefix(KERNEL) else { return Vec::new() };
    let is_allowed = |name| ALLOWED.iter().any(|(file, names)| *file == path && names.contains(&name));
    let (mut found, mut at) = (Vec::new(), 0);
    for name in file.code.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_') {
        if names_service(name) && !file.is_test(at) && !is_allowed(name) {
            let message =
                format!("`{name}` names a service: let the service register with the kernel instead");
            found.push(file.violation("kernel", at, message));
        }
        at += name.len();
        at += file.code[at..].chars().next().map_or(0, char::len_utf8);
    }
    found
}

/// Returns whether any word of an identifier, in snake case or camel case, names a service.
fn names_service(identifier: &str) -> bool {
    let mut snake_case = String::new();
    for (previous, letter) in std::iter::once('_').chain(identifier.chars()).zip(identifier.chars()) {
        if letter.is_ascii_uppercase() && previous.is_ascii_lowercase() {
            snake_case.push('_');
        }
        snake_case.push(letter.to_ascii_lowercase());
    }
    snake_case.split('_').any(|word| WORDS.contains(&word) || STEMS.iter().any(|stem| word.starts_with(stem)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(path: &str, text: &str) -> Vec<Violation> {
        check(&Sources::from_texts([(path.to_owned(), text.to_owned())]))
    }

    #[test]
    fn service_names_in_the_kernel_are_reported() {
        for name in ["topics", "serve_mqtt", "DataSets", "JobSupervisor", "DATA_BYTES", "spawn_topics"] {
            let found =
                found("crates/phalanx-node-core/src/a.rs", &format!("//! A.\nfn f() {{ {name}() }}\n"));
            assert_eq!(found.len(), 1, "{name}");
            assert_eq!(found[0].location, "crates/phalanx-node-core/src/a.rs:2");
        }
    }

    #[test]
    fn other_words_comments_released_names_and_other_crates_pass() {
        for (path, text) in [
            ("crates/phalanx-node-core/src/a.rs", "// topics\nfn metadata(datagram: Datagram) {}"),
            ("crates/phalanx-node-core/src/runtime/spawn.rs", "fn spawn_topics() {}"),
            ("crates/phalanx-broker/src/a.rs", "fn topics() {}"),
        ] {
            assert_eq!(found(path, text), [], "{text}");
        }
    }
}
