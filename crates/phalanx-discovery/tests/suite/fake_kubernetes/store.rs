//! A versioned object store, like etcd behind a real API server. Every change has a resource version, and old
//! versions stay readable until they are compacted.

use std::collections::BTreeMap;

use serde_json::{Value, json};

/// One change: its version, its type (`ADDED`, `MODIFIED` or `DELETED`), the resource name, and the object.
pub(crate) type Change = (u64, &'static str, String, Value);

/// The change history of all objects in the fake API server.
#[derive(Default)]
pub(crate) struct Store {
    version: u64,
    /// The oldest version that has not been compacted.
    floor: u64,
    history: Vec<Change>,
}

impl Store {
    /// Returns the current resource version.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Increments the resource version and returns it.
    pub(crate) fn advance(&mut self) -> u64 {
        self.version += 1;
        self.version
    }

    /// Expires all versions before the current one.
    pub(crate) fn compact(&mut self) {
        self.floor = self.version;
    }

    /// Returns whether the resource version `version` is no longer available, because the history was
    /// compacted.
    pub(crate) fn is_gone(&self, version: u64) -> bool {
        version < self.floor
    }

    /// Creates or replaces an object.
    pub(crate) fn put(&mut self, plural: &str, mut object: Value) {
        let name = object["metadata"]["name"].as_str().expect("every object has a name").to_owned();
        let known = self.at(plural, self.version).contains_key(&name);
        let version = self.advance();
        object["metadata"]["resourceVersion"] = json!(version.to_string());
        object["metadata"]["namespace"] = json!("prod");
        let kind = if known { "MODIFIED" } else { "ADDED" };
        self.history.push((version, kind, plural.to_owned(), object));
    }

    /// Deletes an object, which must exist.
    pub(crate) fn delete(&mut self, plural: &str, name: &str) {
        let mut object = self.at(plural, self.version).remove(name).expect("the object to delete exists");
        let version = self.advance();
        object["metadata"]["resourceVersion"] = json!(version.to_string());
        self.history.push((version, "DELETED", plural.to_owned(), object));
    }

    /// Returns the objects of the resource `plural` as of `version`, by name.
    pub(crate) fn at(&self, plural: &str, version: u64) -> BTreeMap<String, Value> {
        let mut objects = BTreeMap::new();
        for (at, kind, of, object) in &self.history {
            if *at > version || of != plural {
                continue;
            }
            let name = object["metadata"]["name"].as_str().expect("every object has a name").to_owned();
            match *kind {
                "DELETED" => objects.remove(&name),
                _ => objects.insert(name, object.clone()),
            };
        }
        objects
    }

    /// Iterates over the changes to the resource `plural` after `version`.
    pub(crate) fn after<'a>(&'a self, plural: &'a str, version: u64) -> impl Iterator<Item = &'a Change> {
        self.history.iter().filter(move |(at, _, of, _)| *at > version && of == plural)
    }
}

/// Returns whether an object's labels match a selector of `name=value` terms.
pub(crate) fn is_selected(object: &Value, selector: &str) -> bool {
    let labels = &object["metadata"]["labels"];
    selector.split(',').filter(|term| !term.is_empty()).all(|term| {
        let (name, value) = term.split_once('=').expect("the fake supports only name=value selectors");
        labels[name].as_str() == Some(value)
    })
}
