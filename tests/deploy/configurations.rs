//! Validates the shipped agent configurations, including those in Kubernetes ConfigMaps, with
//! `phalanx config check`.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use test_kit::TimedCommand;
use tests::program;

use crate::deploy::files::{deploy, files};
use crate::deploy::manifests::documents;

/// Runs `phalanx config check` on a configuration, with a freshly generated secret.
fn check(configuration: &Path) -> Output {
    let secret = Command::new(program()).args(["secret", "generate"]).timed_output().unwrap();
    let secret = String::from_utf8(secret.stdout).unwrap();
    let mut command = Command::new(program());
    command.env_clear().env("PHALANX_SECRET", secret.trim()).args(["config", "check", "--config"]);
    command.arg(configuration).timed_output().unwrap()
}

fn assert_valid(name: &str, configuration: &Path) {
    let output = check(configuration);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{name}: {stderr}");
    assert!(stderr.contains("is valid"), "{name}: {stderr}");
}

/// The directories that the configurations give drivers access to. An agent does not start unless they exist.
const DIRECTORIES: [&str; 3] = ["/var/log/media", "/srv/models", "/srv/work"];

#[test]
fn shipped_configurations_are_valid() {
    let machine = tempfile::tempdir().unwrap();
    let path = machine.path().join("agent.toml");
    for shipped in files("config", "toml") {
        let mut text = fs::read_to_string(&shipped).unwrap();
        for directory in DIRECTORIES {
            let here = machine.path().join(directory.trim_start_matches('/'));
            fs::create_dir_all(&here).unwrap();
            text = text.replace(directory, here.to_str().unwrap());
        }
        fs::write(&path, text).unwrap();
        assert_valid(&shipped.display().to_string(), &path);
    }
}

/// A shipped configuration must stay valid when an install script appends machine-specific settings to it.
#[test]
fn settings_can_be_appended_to_node_configurations() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("agent.toml");
    for name in ["control", "lan", "worker"] {
        let shipped = fs::read_to_string(deploy().join(format!("config/{name}.toml"))).unwrap();
        fs::write(&path, shipped + "weight = 2\n[drivers.process]\nprograms = [\"true\"]\nroots = [\"/\"]\nlogs = \"/var/log/phalanx\"\n")
            .unwrap();
        assert_valid(name, &path);
    }
}

#[test]
fn config_map_configurations_are_valid() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("agent.toml");
    let mut checked = 0;
    for (at, document) in documents() {
        if document["kind"] != "ConfigMap" {
            continue;
        }
        for (key, text) in document["data"].as_object().unwrap() {
            fs::write(&path, text.as_str().unwrap()).unwrap();
            assert_valid(&format!("{at}: {key}"), &path);
            checked += 1;
        }
    }
    assert_eq!(checked, 2, "expected one configuration for control nodes and one for workers");
}

#[test]
fn invalid_configuration_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("agent.toml");
    for wrong in [
        "cluster = \"media\"\nlistn = \"0.0.0.0:7000\"",
        "cluster = \"media\"\ndiscover = [\"phalanx://;x=y\"]",
        "cluster = \"media\"\nlog = \"warning\"",
        "cluster = \"media\"\n[drivers.files]\nread = [\"a=/there/is/none\"]",
    ] {
        fs::write(&path, wrong).unwrap();
        assert_eq!(check(&path).status.code(), Some(2), "{wrong}");
    }
}
