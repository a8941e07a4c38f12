//! Reads the credentials that systemd provides in `$CREDENTIALS_DIRECTORY`. The agent looks them up itself,
//! because a unit file can refer to that directory only since systemd 251.
//!
//! <https://systemd.io/CREDENTIALS>

use std::path::Path;

use super::key;
use super::layers::{Layers, Origin};

/// The environment variable that names the credentials directory.
pub(super) const VARIABLE: &str = "CREDENTIALS_DIRECTORY";

/// The name of each systemd credential, and the configuration key that is set to its path.
const NAMES: [(&str, &str); 6] = [
    ("secret", "secret-file"),
    ("worker-credential", "worker-credential-file"),
    ("invitation", "invitation-file"),
    ("mqtt-certificate", "mqtt-certificate"),
    ("mqtt-key", "mqtt-key"),
    ("mqtt-client-authorities", "mqtt-client-authorities"),
];

/// Sets configuration keys to the paths of the systemd credentials found in `directory`. These take
/// precedence over the configuration file because, like environment variables, they are specific to this
/// start of the agent.
pub(super) fn read(layers: &mut Layers, directory: &Path) {
    for (name, key) in NAMES {
        let path = directory.join(name);
        if let (true, Some(key), Some(path)) = (path.is_file(), key::find(key), path.to_str()) {
            layers.set(key, vec![path.to_owned()], Origin::Credential(name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_credentials_override_the_file() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("mqtt-key"), "").unwrap();
        std::fs::write(directory.path().join("other"), "").unwrap();
        let mut layers = Layers::defaults();
        for key in ["secret-file", "mqtt-key"].map(|name| key::find(name).unwrap()) {
            layers.set(key, vec!["/etc/key".to_owned()], Origin::File("p.toml".into()));
        }
        read(&mut layers, directory.path());
        let value =
            |name| layers.given(name).map(|given| (given.values[0].clone(), given.origin.to_string()));
        let handed_over = directory.path().join("mqtt-key").display().to_string();
        assert_eq!(value("mqtt-key"), Some((handed_over, "credential: mqtt-key".to_owned())));
        assert_eq!(value("secret-file"), Some(("/etc/key".to_owned(), "p.toml".to_owned())));
        assert_eq!(value("worker-credential-file"), None);
        assert!(NAMES.iter().all(|(_, key)| key::find(key).is_some()));
    }
}
