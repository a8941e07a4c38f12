//! Tests that an agent reloads its files on SIGHUP, and exits when its terminal closes.

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::process::Stdio;

use rcgen::{CertificateParams, KeyPair};
use rustix::fs::{Mode, OFlags};
use rustix::process::Signal;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use crate::agents::{TestEnv, eventually};

const SOCKET: [&str; 2] = ["--socket", "a.sock"];

/// The agent's command line, with the settings that are not in its configuration file.
const AGENT_ARGS: [&str; 9] =
    ["agent", "--config", "agent.toml", "--socket", "a.sock", "--listen", "127.0.0.1:0", "--preset", "local"];

fn configure(env: &TestEnv, more: &str) {
    let own = "cluster = \"media\"\nsecret-file = \"secret\"\n";
    fs::write(env.path("agent.toml"), format!("{own}{more}")).unwrap();
}

/// Writes a new self-signed certificate and its key.
fn write_certificate(env: &TestEnv) {
    let key = KeyPair::generate().unwrap();
    let certificate =
        CertificateParams::new(vec!["localhost".to_owned()]).unwrap().self_signed(&key).unwrap();
    fs::write(env.path("c.pem"), certificate.pem()).unwrap();
    fs::write(env.path("k.pem"), key.serialize_pem()).unwrap();
}

fn wait_until_ready(env: &TestEnv) {
    env.run(&[&["status", "--wait", "30s"][..], &SOCKET].concat()).exits_with(0);
}

#[test]
fn sighup_reloads_files_and_lists_settings_that_need_a_restart() {
    let env = TestEnv::new();
    let tls = "mqtt-tls = \"127.0.0.1:0\"\nmqtt-certificate = \"c.pem\"\nmqtt-key = \"k.pem\"\n";
    write_certificate(&env);
    configure(&env, &format!("{tls}log = \"info\"\n"));
    let log = File::create(env.path("a.log")).unwrap();
    let mut agent = env.start_with(&AGENT_ARGS, Stdio::null(), Stdio::null(), log.into());
    wait_until_ready(&env);
    let logged = |text: &str| {
        let log = || fs::read_to_string(env.path("a.log")).unwrap();
        eventually(&format!("the agent logs {text:?}: {}", log()), || log().contains(text).then_some(()));
    };

    write_certificate(&env);
    configure(&env, &format!("{tls}log = \"debug\"\nweight = 2\n"));
    let secret = fs::read(env.path("secret")).unwrap();
    fs::write(env.path("secret"), [&secret[..], b"\n"].concat()).unwrap();
    agent.signal(Signal::HUP);
    logged("reloaded the log filter and the MQTT certificate");
    logged("reloaded the secret file");
    logged("only after the agent restarts: weight");
    // A failed operator call is logged only at debug level, so this line shows that the new filter is active.
    env.run(&["kv", "ls", "absent", "--socket", "a.sock"]).exits_with(3);
    logged(" DEBUG phalanx::audit: ");

    configure(&env, "weigth = 3\n");
    agent.signal(Signal::HUP);
    logged("did you mean \"weight\"?");
    configure(&env, tls);
    fs::write(env.path("k.pem"), "no key").unwrap();
    agent.signal(Signal::HUP);
    logged("cannot reload the MQTT certificate, so the previous one stays in use");
    wait_until_ready(&env);
    agent.signal(Signal::TERM);
    agent.wait().exits_with(0);
}

#[test]
fn reload_explains_that_a_systemd_credential_is_not_renewed() {
    let env = TestEnv::new();
    write_certificate(&env);
    fs::create_dir(env.path("credentials")).unwrap();
    fs::copy(env.path("k.pem"), env.path("credentials/mqtt-key")).unwrap();
    configure(&env, "mqtt-tls = \"127.0.0.1:0\"\nmqtt-certificate = \"c.pem\"\n");
    let systemd = ["sh", "-c", r#"exec env CREDENTIALS_DIRECTORY="$PWD/credentials" "$0" "$@" 2>a.log"#];
    let mut agent = env.start_wrapped(&systemd, &AGENT_ARGS, Stdio::null());
    wait_until_ready(&env);
    write_certificate(&env);
    agent.signal(Signal::HUP);
    for text in ["a reload cannot renew mqtt-key", "does not belong to the certificate"] {
        eventually(text, || fs::read_to_string(env.path("a.log")).unwrap().contains(text).then_some(()));
    }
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
fn agent_exits_with_its_terminal_unless_sighup_is_ignored() {
    for (wrapper, stays) in [
        (["setsid", "--ctty", "sh", "-c", "exec \"$@\" 2> a.log", "sh"], false),
        (["setsid", "--ctty", "sh", "-c", "trap '' HUP; exec \"$@\" 2> a.log", "sh"], true),
    ] {
        let env = TestEnv::new();
        configure(&env, "log = \"info\"\n");
        let (terminal, input) = open_terminal();
        let mut agent = env.start_wrapped(&wrapper, &AGENT_ARGS, input);
        wait_until_ready(&env);
        // While the terminal is open, the signal only triggers a reload, with or without `nohup`.
        agent.signal(Signal::HUP);
        let log = || fs::read_to_string(env.path("a.log")).unwrap();
        eventually("the agent reloads", || log().contains("SIGHUP").then_some(()));
        wait_until_ready(&env);
        drop(terminal);
        if stays {
            wait_until_ready(&env);
            agent.signal(Signal::TERM);
        }
        agent.wait().exits_with(0);
    }
}
