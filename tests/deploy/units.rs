//! Validates the systemd units with `systemd-analyze` where it is installed, and against a list of known keys
//! everywhere.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use test_kit::TimedCommand;
use tests::program;

use crate::deploy::files::files;

/// The path of the `phalanx` binary in the units.
const INSTALLED: &str = "/usr/local/bin/phalanx";

/// The keys that the units use, each checked against systemd.unit(5), systemd.service(5), systemd.exec(5) or
/// systemd.kill(5).
const KEYS: &[(&str, &str)] = &[
    ("Unit", "Description Wants After"),
    (
        "Service",
        "Type NotifyAccess ExecStart ExecReload TimeoutStopSec KillMode Restart RestartSec RestartPreventExitStatus \
         LoadCredential Environment DynamicUser User StateDirectory StateDirectoryMode RuntimeDirectory \
         RuntimeDirectoryMode UMask RestrictAddressFamilies CapabilityBoundingSet NoNewPrivileges ProtectSystem \
         ProtectHome ProtectClock ProtectControlGroups ProtectHostname ProtectKernelLogs ProtectKernelModules \
         ProtectKernelTunables ProtectProc PrivateDevices PrivateTmp PrivateUsers LockPersonality \
         MemoryDenyWriteExecute RestrictNamespaces RestrictRealtime RestrictSUIDSGID SystemCallArchitectures \
         SystemCallFilter SystemCallErrorNumber LimitNOFILE Delegate ExecPaths",
    ),
    ("Install", "WantedBy"),
];

/// Parses a unit into its section, key and value entries, in order.
fn parse(text: &str) -> Result<Vec<(String, String, String)>, String> {
    let (mut section, mut entries) = (String::new(), Vec::new());
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            section = name.to_owned();
        } else if let Some((key, value)) = line.split_once('=') {
            entries.push((section.clone(), key.to_owned(), value.to_owned()));
        } else {
            return Err(format!("{line:?} is neither a section header nor an assignment"));
        }
    }
    Ok(entries)
}

fn unknown_keys(text: &str) -> Result<Vec<String>, String> {
    let is_known = |section: &str, key: &str| {
        KEYS.iter().any(|(name, keys)| *name == section && keys.split_whitespace().any(|known| known == key))
    };
    let entries = parse(text)?.into_iter();
    Ok(entries
        .filter(|(section, key, _)| !is_known(section, key))
        .map(|(section, key, _)| format!("[{section}] {key}"))
        .collect())
}

#[test]
fn units_use_only_known_keys() {
    for path in files("systemd", "service").into_iter().chain(files("systemd", "conf")) {
        let text = fs::read_to_string(&path).unwrap();
        assert_eq!(unknown_keys(&text).unwrap(), [""; 0], "{}", path.display());
    }
    assert_eq!(unknown_keys("[Service]\nNotifyAcess=main\n").unwrap(), ["[Service] NotifyAcess"]);
    assert!(unknown_keys("[Service]\nNotifyAccess\n").is_err());
}

#[test]
fn state_and_work_directories_are_executable() {
    for path in files("systemd", "service") {
        let entries = parse(&fs::read_to_string(path).unwrap()).unwrap();
        let value = |name| &entries.iter().find(|(_, key, _)| key == name).unwrap().2;
        assert_eq!(*value("ExecPaths"), format!("-%S/{0} -%S/{0}-work", value("StateDirectory")));
    }
}

/// Returns the diagnostics of `systemd-analyze verify` for a unit, with the built binary in place of the
/// installed one.
fn verify(name: &str, text: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(name);
    fs::write(&path, text.replace(INSTALLED, program().to_str().unwrap())).unwrap();
    let output = Command::new("systemd-analyze")
        .arg("verify")
        .arg(&path)
        .timed_output()
        .expect("systemd-analyze should be installed");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() || !stderr.is_empty() { stderr } else { format!("{}", output.status) }
}

#[test]
#[ignore = "needs: systemd-analyze"]
fn systemd_finds_nothing_wrong() {
    for path in files("systemd", "service") {
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        let text = fs::read_to_string(&path).unwrap();
        assert_eq!(verify(&name, &text), "", "{name}");
        let with_typo = verify(&name, &text.replace("NotifyAccess=main", "NotifyAcess=main"));
        assert!(with_typo.contains("NotifyAcess"), "a misspelled key should be reported: {with_typo}");
    }
}

/// The units may only use specifiers that systemd 249 (Ubuntu 22.04) supports; see "Specifiers" in
/// systemd.unit(5). That version treats newer specifiers as literal text.
#[test]
fn units_use_only_specifiers_of_systemd_249() {
    for path in files("systemd", "service") {
        let text = fs::read_to_string(&path).unwrap();
        let used: BTreeSet<&str> = text.split('%').skip(1).map(|rest| &rest[..1]).collect();
        let known = BTreeSet::from(["S", "i", "l", "t"]);
        assert!(used.is_subset(&known), "{}: {used:?}", path.display());
    }
}

#[test]
fn unit_directives_match_the_agent_environment() {
    for path in files("systemd", "service") {
        let entries = parse(&fs::read_to_string(&path).unwrap()).unwrap();
        let value = |key: &str| {
            let found = entries.iter().find(|(_, name, _)| name == key);
            found.map(|(.., value)| value.as_str()).unwrap_or_default()
        };
        assert_eq!((value("Type"), value("NotifyAccess")), ("notify", "main"), "{}", path.display());
        let environment: BTreeSet<&str> = entries
            .iter()
            .filter(|(_, key, _)| key == "Environment")
            .map(|(.., value)| value.as_str())
            .collect();
        let data = format!("PHALANX_DATA_DIR=%S/{}", value("StateDirectory"));
        assert!(environment.contains(data.as_str()), "{environment:?}");
        let socket = format!("PHALANX_SOCKET=%t/{}/", value("RuntimeDirectory"));
        assert!(environment.iter().any(|variable| variable.starts_with(&socket)), "{environment:?}");
        // These are the credential names that the agent looks for.
        let credential = value("LoadCredential").split(':').next().unwrap();
        assert!(["secret", "worker-credential"].contains(&credential), "{credential}");
    }
}
