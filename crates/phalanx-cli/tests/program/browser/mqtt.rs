//! Tests MQTT.js, the most common MQTT library for browsers, against a real agent.

use std::fs;
use std::process::{Command, Stdio};

use rcgen::{CertificateParams, KeyPair};
use test_kit::{Process, TimedCommand};

use crate::agents::{TestEnv, eventually};
use crate::browser::site::Site;

/// The npm package of MQTT.js.
const LIBRARY: &str = "mqtt@5";

/// The usual names of the browser's executable.
const BROWSERS: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];

/// Returns whether `program --version` succeeds on this machine.
fn is_installed(program: &str) -> bool {
    let version = Command::new(program).arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
    version.is_ok_and(|status| status.success())
}

/// Downloads the browser build of MQTT.js. Returns `None` if npm cannot fetch it.
fn library(env: &TestEnv) -> Option<Vec<u8>> {
    let dir = env.path("library");
    fs::create_dir(&dir).unwrap();
    // npm keeps the user's home, whose configuration may name a mirror.
    let mut npm = Command::new("npm");
    npm.args(["pack", "--silent", LIBRARY]).env("npm_config_cache", env.path("npm-cache"));
    let packed = npm.current_dir(&dir).timed_output().unwrap();
    let archive = String::from_utf8(packed.stdout).unwrap();
    let unpacked = Command::new("tar").args(["xzf", archive.trim()]).current_dir(&dir).output().unwrap();
    if !(packed.status.success() && unpacked.status.success()) {
        return None;
    }
    Some(fs::read(dir.join("package/dist/mqtt.min.js")).unwrap())
}

/// Opens a page in a browser that can reach only this machine, and that prints the DOM when the page has
/// loaded.
fn open(browser: &str, env: &TestEnv, page: &str) -> Process {
    let mut command = env.other_program(browser);
    command.args([
        "--headless",
        "--no-sandbox",
        "--disable-gpu",
        "--no-first-run",
        "--disable-background-networking",
    ]);
    command.args([
        "--ignore-certificate-errors",
        "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
    ]);
    command.arg(format!("--user-data-dir={}", env.path("browser").display()));
    Process::spawn(command.args(["--dump-dom", page]).stdout(Stdio::piped()).stderr(Stdio::null())).unwrap()
}

fn dumped_dom(browser: Process) -> String {
    String::from_utf8(browser.output().unwrap().stdout).unwrap()
}

#[test]
#[ignore = "slow: downloads an npm package; needs: chromium, npm"]
fn page_publishes_and_subscribes_only_from_an_allowed_origin() {
    let env = TestEnv::new();
    let browser = BROWSERS.into_iter().find(|browser| is_installed(browser));
    let browser = browser.expect("this test needs a browser (Debian: apt-get install chromium)");
    assert!(is_installed("npm"), "this test needs npm (Debian: apt-get install npm)");
    let library = library(&env).unwrap_or_else(|| panic!("npm cannot download {LIBRARY}"));
    let site = Site::start(library);
    let key = KeyPair::generate().unwrap();
    let certificate =
        CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap().self_signed(&key).unwrap();
    fs::write(env.path("certificate.pem"), certificate.pem()).unwrap();
    fs::write(env.path("key.pem"), key.serialize_pem()).unwrap();
    let origin = format!("http://127.0.0.1:{}", site.port);
    let plain = ["--mqtt-websocket", "127.0.0.1:0", "--mqtt-open", "--mqtt-websocket-tls", "127.0.0.1:0"];
    let tls = ["--mqtt-certificate", "certificate.pem", "--mqtt-key", "key.pem"];
    let control =
        env.agent("control-1", &[&plain[..], &tls, &["--mqtt-websocket-origins", &origin]].concat());
    control.wait_until_ready();
    let password = control.cli(&["mqtt", "password", "page"]).exits_with(0).out;
    let plain = format!("url=ws://127.0.0.1:{}", control.mqtt_port("mqtt-websocket"));
    let tls = format!("url=wss://127.0.0.1:{}/mqtt", control.mqtt_port("mqtt-websocket-tls"));
    for query in [&plain, &format!("{tls}&password={}", password.trim())] {
        site.reset();
        let page = open(browser, &env, &format!("{origin}/?{query}"));
        eventually("the page has published", || {
            let output = control.cli(&["topic", "retained", "clients/page/state"]);
            (output.out == "clients/page/state listening\n").then_some(())
        });
        assert_eq!(control.cli(&["mqtt", "ls", "-o", "json"]).json()["clients"][0]["client"], "page");
        control.cli(&["topic", "pub", "clients/page/heat", "21.5"]).exits_with(0);
        let dom = dumped_dom(page);
        assert!(dom.contains("<li>clients/page/heat 21.5</li>"), "{dom}");
        control.cli(&["topic", "pub", "clients/page/state", "", "--retain"]).exits_with(0);
    }

    site.reset();
    let foreign = format!("http://localhost:{}", site.port);
    let dom = dumped_dom(open(browser, &env, &format!("{foreign}/?{plain}")));
    assert!(dom.contains("<li>closed</li>") && !dom.contains("<li>connected</li>"), "{dom}");
    control.wait_until_logged(&format!("Origin: {foreign}"));
}
