//! Tests that an agent's files and memory are private, and that callers and programs cannot gain privileges.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;

use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit, umask};

use crate::agents::{Place, Said};
use crate::workers::{Cluster, another, at_control};

/// Returns the paths under a directory that grant any permission to the group or to others.
fn open_to_others(folder: &Path) -> Vec<String> {
    let mut open = Vec::new();
    for entry in fs::read_dir(folder).unwrap().flatten() {
        let mode = entry.metadata().unwrap().permissions().mode() & 0o777;
        if mode & 0o077 != 0 {
            open.push(format!("{} {mode:o}", entry.path().display()));
        }
        if entry.file_type().unwrap().is_dir() {
            open.extend(open_to_others(&entry.path()));
        }
    }
    open
}

#[test]
fn what_an_agent_writes_is_for_its_owner_alone_and_its_memory_for_nobody() {
    umask(Mode::empty());
    let cores = getrlimit(Resource::Core);
    setrlimit(Resource::Core, Rlimit { current: cores.maximum, ..cores }).unwrap();
    let place = Place::new();
    let mut cluster = Cluster::start(&place);
    place.run(&at_control(&["exec", "worker-1"], &["sh", "-c", "echo secret"])).ends_with(0);
    let mode = |path: &str| fs::metadata(place.path(path)).unwrap().permissions().mode() & 0o777;
    let store = place.path("worker-1.data/node.redb");
    let folders = ["worker-1.data", "control-1.data"].map(|folder| place.path(folder));
    for folder in &folders {
        assert_eq!(open_to_others(folder), Vec::<String>::new());
    }
    assert_eq!((mode("worker-1.data"), mode("worker-1.sock")), (0o700, 0o600));

    // Simulate a world-readable store from an older version, in a directory that was deliberately opened to
    // the group.
    cluster.worker.signal(Signal::ABORT);
    assert!(!cluster.worker.end().core_dumped(), "the agent must not dump core");
    fs::set_permissions(&store, fs::Permissions::from_mode(0o644)).unwrap();
    fs::set_permissions(&folders[0], fs::Permissions::from_mode(0o750)).unwrap();
    cluster.worker = another(&place, "worker-1", &cluster.listen);
    assert_eq!((mode("worker-1.data"), mode("worker-1.data/node.redb")), (0o750, 0o600));
}

fn at(place: &Place, worker: &str, variable: &str, program: &[&str]) -> Said {
    place.run(&at_control(&["exec", worker, "--env", variable], program))
}

#[test]
fn callers_bring_no_code_and_programs_gain_no_privileges_unless_the_configuration_says_so() {
    let place = Place::new();
    let cluster = Cluster::start(&place);
    let status = &["cat", "/proc/self/status"];
    let gains = |said: &Said| {
        let line = said.out.lines().find_map(|line| line.strip_prefix("NoNewPrivs:"));
        line.map(str::trim) == Some("0")
    };
    let refused = at(&place, "worker-1", "LD_PRELOAD=/nowhere.so", status).ends_with(255);
    assert!(refused.err.contains("environment-allowed"), "{refused:?}");
    let as_before = at(&place, "worker-1", "LD_LIBRARY_PATH=/nowhere", status).ends_with(0);
    assert_eq!(gains(&as_before), gains(&Said { out: fs::read_to_string(status[1]).unwrap(), ..as_before }));

    let allowed = fs::read_to_string(place.path("worker.toml")).unwrap()
        + "no-new-privileges = true\nenvironment-allowed = [\"LD_PRELOAD\"]\n";
    fs::write(place.path("worker.toml"), &allowed).unwrap();
    let _careful = another(&place, "worker-2", &cluster.listen);
    // The dynamic loader warns about the missing library and continues.
    let said = at(&place, "worker-2", "LD_PRELOAD=/nowhere.so", status).ends_with(0);
    assert!(said.err.contains("/nowhere.so") && !gains(&said), "{said:?}");

    for (wrong, right) in [("LD_PRELOAD", "ld_preload"), ("no-new-privileges", "no-new-privilege")] {
        fs::write(place.path("wrong.toml"), allowed.replace(wrong, right)).unwrap();
        let told = place.run(&["config", "check", "--config", "wrong.toml"]).ends_with(2).err;
        assert!(told.contains("did you mean") && told.contains(wrong), "{told}");
    }
    let secret =
        ["config", "check", "--config", "worker.toml", "--role", "control", "--secret-file", "secret"];
    let told = place.run(&[&secret[..], &["--data-dir", "data"]].concat()).ends_with(0).err;
    assert!(told.contains("drivers.process.user"), "{told}");
}
