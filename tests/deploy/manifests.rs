//! Checks that each Kubernetes manifest has a known type and no unknown fields.
//!
//! The API server drops unknown fields with only a warning. These tests deserialize each document into its
//! type and serialize it again. A field that does not survive the round trip is unknown.

use std::collections::BTreeSet;
use std::fs;

use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Secret, Service, ServiceAccount};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::{Role, RoleBinding};
use serde::Serialize;
use serde::de::{Deserialize, DeserializeOwned};
use serde_json::{Value, json};

use crate::deploy::files::files;

/// Returns every YAML document in the manifests, with its location.
pub(crate) fn documents() -> Vec<(String, Value)> {
    let mut all = Vec::new();
    for path in files("kubernetes", "yaml") {
        let text = fs::read_to_string(&path).unwrap();
        for (number, document) in serde_yaml_ng::Deserializer::from_str(&text).enumerate() {
            let at = format!("{}, document {}", path.display(), number + 1);
            let document = Value::deserialize(document).unwrap_or_else(|error| panic!("{at}: {error}"));
            all.push((at, document));
        }
    }
    all
}

/// Returns the schema errors in a document.
fn schema_errors(document: &Value) -> Vec<String> {
    let text = |key: &str| document[key].as_str().unwrap_or_default();
    match (text("apiVersion"), text("kind")) {
        ("v1", "Namespace") => round_trip_errors::<Namespace>(document),
        ("v1", "ServiceAccount") => round_trip_errors::<ServiceAccount>(document),
        ("v1", "ConfigMap") => round_trip_errors::<ConfigMap>(document),
        ("v1", "Secret") => round_trip_errors::<Secret>(document),
        ("v1", "Service") => round_trip_errors::<Service>(document),
        ("apps/v1", "StatefulSet") => round_trip_errors::<StatefulSet>(document),
        ("apps/v1", "Deployment") => round_trip_errors::<Deployment>(document),
        ("batch/v1", "Job") => round_trip_errors::<Job>(document),
        ("policy/v1", "PodDisruptionBudget") => round_trip_errors::<PodDisruptionBudget>(document),
        ("rbac.authorization.k8s.io/v1", "Role") => round_trip_errors::<Role>(document),
        ("rbac.authorization.k8s.io/v1", "RoleBinding") => round_trip_errors::<RoleBinding>(document),
        (version, kind) => vec![format!("no check exists for {kind} in {version}; add its type here")],
    }
}

fn round_trip_errors<T: DeserializeOwned + Serialize>(document: &Value) -> Vec<String> {
    let mut lost = Vec::new();
    match serde_json::from_value::<T>(document.clone()) {
        Ok(read) => compare("", document, &serde_json::to_value(read).unwrap(), &mut lost),
        Err(error) => lost.push(error.to_string()),
    }
    lost
}

/// Appends to `lost` every field of `given` that is missing or different in the round-tripped value `back`.
fn compare(at: &str, given: &Value, back: &Value, lost: &mut Vec<String>) {
    match (given, back) {
        (Value::Object(given), Value::Object(back)) => {
            for (key, value) in given {
                let at = format!("{at}.{key}");
                match back.get(key) {
                    Some(back) => compare(&at, value, back, lost),
                    None => lost.push(format!("{at} is unknown")),
                }
            }
        }
        (Value::Array(given), Value::Array(back)) if given.len() == back.len() => {
            for (index, (given, back)) in given.iter().zip(back).enumerate() {
                compare(&format!("{at}[{index}]"), given, back, lost);
            }
        }
        (given, back) if given == back => {}
        (given, back) => lost.push(format!("{at}: {given} is parsed as {back}")),
    }
}

/// Returns the document with this kind and name.
fn manifest(kind: &str, name: &str) -> Value {
    let is_match = |document: &Value| document["kind"] == kind && document["metadata"]["name"] == name;
    let found = documents().into_iter().map(|(_, document)| document).find(is_match);
    found.unwrap_or_else(|| panic!("no {kind} named {name} in the manifests"))
}

#[test]
fn manifests_have_no_schema_errors() {
    for (at, document) in documents() {
        assert_eq!(schema_errors(&document), [""; 0], "{at}");
    }
}

#[test]
fn schema_errors_are_detected() {
    let mut set = manifest("StatefulSet", "phalanx-control");
    set["spec"]["template"]["spec"]["containers"][0]["readynessProbe"] = json!({});
    assert_eq!(schema_errors(&set), [".spec.template.spec.containers[0].readynessProbe is unknown"]);
    let mut service = manifest("Service", "phalanx-control");
    service["spec"]["publishNotReadyAddresses"] = json!("yes");
    assert_eq!(schema_errors(&service).len(), 1, "a string should not be accepted as a boolean");
    service["kind"] = json!("Servise");
    assert_eq!(schema_errors(&service).len(), 1);
}

#[test]
fn stateful_set_supports_formation_and_rolling_updates() {
    let set = manifest("StatefulSet", "phalanx-control");
    let service = manifest("Service", "phalanx-control");
    // Pods must be discoverable before they are ready, and need time to drain on termination.
    assert_eq!(service["spec"]["clusterIP"], "None");
    assert_eq!(service["spec"]["publishNotReadyAddresses"], true);
    assert_eq!(set["spec"]["podManagementPolicy"], "Parallel");
    assert_eq!(set["spec"]["serviceName"], service["metadata"]["name"]);
    assert!(set["spec"]["template"]["spec"]["terminationGracePeriodSeconds"].as_u64().unwrap() > 100);
    // `expected-controls` must match the number of replicas.
    let config = manifest("ConfigMap", "phalanx");
    let control: toml::Table = config["data"]["control.toml"].as_str().unwrap().parse().unwrap();
    assert_eq!(control["expected-controls"].as_integer(), set["spec"]["replicas"].as_i64());
    // Older Pods read the ConfigMap too, and refuse unknown keys.
    let variables = set["spec"]["template"]["spec"]["containers"][0]["env"].as_array().unwrap();
    assert!(variables.iter().any(|it| it["name"] == "PHALANX_STRICT_STATE" && it["value"] == "true"));
    assert!(!control.contains_key("strict-state"));
    assert_eq!(manifest("PodDisruptionBudget", "phalanx-control")["spec"]["maxUnavailable"], 1);
}

#[test]
fn references_between_manifests_resolve() {
    let known: BTreeSet<(String, String)> = documents()
        .iter()
        .map(|(_, document)| {
            (
                document["kind"].as_str().unwrap().to_owned(),
                document["metadata"]["name"].as_str().unwrap().to_owned(),
            )
        })
        .collect();
    for (kind, name) in [("StatefulSet", "phalanx-control"), ("Deployment", "phalanx-worker")] {
        let workload = manifest(kind, name);
        let pod = &workload["spec"]["template"];
        assert_eq!(workload["spec"]["selector"]["matchLabels"], pod["metadata"]["labels"], "{name}");
        let mut volumes: BTreeSet<&str> = BTreeSet::new();
        for volume in pod["spec"]["volumes"].as_array().unwrap() {
            volumes.insert(volume["name"].as_str().unwrap());
            let sources =
                [("ConfigMap", &volume["configMap"]["name"]), ("Secret", &volume["secret"]["secretName"])];
            for (kind, name) in sources {
                let Some(name) = name.as_str() else { continue };
                assert!(known.contains(&(kind.to_owned(), name.to_owned())), "{kind} {name}");
            }
        }
        for claim in workload["spec"]["volumeClaimTemplates"].as_array().into_iter().flatten() {
            volumes.insert(claim["metadata"]["name"].as_str().unwrap());
        }
        for mount in pod["spec"]["containers"][0]["volumeMounts"].as_array().unwrap() {
            assert!(volumes.contains(mount["name"].as_str().unwrap()), "{name}: {mount}");
        }
    }
    let set = manifest("StatefulSet", "phalanx-control");
    assert_eq!(
        manifest("Service", "phalanx-control")["spec"]["selector"],
        set["spec"]["selector"]["matchLabels"]
    );
    let account = set["spec"]["template"]["spec"]["serviceAccountName"].as_str().unwrap().to_owned();
    assert!(known.contains(&("ServiceAccount".to_owned(), account)));
}
