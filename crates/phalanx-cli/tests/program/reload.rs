//! Tests that an agent reloads its files on SIGHUP, and exits when its terminal closes.

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::process::Stdio;

use rcgen::{CertificateParams, KeyPair};
use rustix::fs::{Mode, OFlags};
use rustix::process::Signal;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use crate::agents::{Place, eventually};

const SOCKET: [&str; 2] = ["--socket", "a.sock"];

/// The agent's command line, with the settings that are not in its configuration file.
const FIXED: [&str; 9] =
    ["agent", "--config", "agent.toml", "--socket", "a.sock", "--listen", "127.0.0.1:0", "--preset", "local"];

fn configure(place: &Place, more: &str) {
    let own = "cluster = \"media\"\nsecret-file = \"secret\"\n";
    fs::write(place.path("agent.toml"), format!("{own}{more}")).unwrap();
}

/// Writes a new self-signed certificate and its key.
fn certify(place: &Place) {
    let key = KeyPair::generate().unwrap();
    let certificate =
        CertificateParams::new(vec!["localhost".to_owned()]).unwrap().self_signed(&key).unwrap();
    fs::write(place.path("c.pem"), certificate.pem()).unwrap();
    fs::write(place.path("k.pem"), key.serialize_pem()).unwrap();
}

fn wait_until_ready(place: &Place) {
    place.run(&[&["status", "--wait", "30s"][..], &SOCKET].concat()).ends_with(0);
}

#[test]
fn files_are_read_again_and_what_needs_a_restart_is_named() {
    let place = Place::new();
    let tls = "mqtt-tls = \"127.0.0.1:0\"\nmqtt-certificate = \"c.pem\"\nmqtt-key = \"k.pem\"\n";
    certify(&place);
    configure(&place, &format!("{tls}log = \"info\"\n"));
    let log = File::create(place.path("a.log")).unwrap();
    let mut agent = place.start_at(&FIXED, Stdio::null(), Stdio::null(), log.into());
    wait_until_ready(&place);
    let logged = |words: &str| {
        let log = || fs::read_to_string(place.path("a.log")).unwrap();
        eventually(&format!("the agent logs {words:?}: {}", log()), || log().contains(words).then_some(()));
    };

    certify(&place);
    configure(&place, &format!("{tls}log = \"debug\"\nweight = 2\n"));
    let secret = fs::read(place.path("secret")).unwrap();
    fs::write(place.path("secret"), [&secret[..], b"\n"].concat()).unwrap();
    agent.signal(Signal::HUP);
    logged("reloaded the log filter and the MQTT certificate");
    logged("reloaded the secret file");
    logged("only after the agent restarts: weight");
    // A failed operator call is logged only at debug level, so this line shows that the new filter is active.
    place.run(&["kv", "ls", "absent", "--socket", "a.sock"]).ends_with(3);
    logged(" DEBUG phalanx::audit: ");

    configure(&place, "weigth = 3\n");
    agent.signal(Signal::HUP);
    logged("did you mean \"weight\"?");
    configure(&place, tls);
    fs::write(place.path("k.pem"), "no key").unwrap();
    agent.signal(Signal::HUP);
    logged("cannot reload the MQTT certificate, so the previous one stays in use");
    wait_until_ready(&place);
    agent.signal(Signal::TERM);
    agent.end().ends_with(0);
}

/// Opens a pseudoterminal. Returns the master, which hangs up the terminal when dropped, and the slave as a
/// program's input.
fn open_terminal() -> (OwnedFd, Stdio) {
    let ours = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    grantpt(&ours).unwrap();
    unlockpt(&ours).unwrap();
    let name = ptsname(&ours, Vec::new()).unwrap();
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    (ours, rustix::fs::open(name, flags, Mode::empty()).unwrap().into())
}

#[test]
fn an_agent_ends_with_its_terminal_unless_it_is_to_stay() {
    for (by, stays) in [
        (["setsid", "--ctty", "sh", "-c", "exec \"$@\" 2> a.log", "sh"], false),
        (["setsid", "--ctty", "sh", "-c", "trap '' HUP; exec \"$@\" 2> a.log", "sh"], true),
    ] {
        let place = Place::new();
        configure(&place, "log = \"info\"\n");
        let (terminal, input) = open_terminal();
        let mut agent = place.start_by(&by, &FIXED, input);
        wait_until_ready(&place);
        // While the terminal is open, the signal only triggers a reload, with or without `nohup`.
        agent.signal(Signal::HUP);
        let log = || fs::read_to_string(place.path("a.log")).unwrap();
        eventually("the agent reloads", || log().contains("SIGHUP").then_some(()));
        wait_until_ready(&place);
        drop(terminal);
        if stays {
            wait_until_ready(&place);
            agent.signal(Signal::TERM);
        }
        agent.end().ends_with(0);
    }
}
