//! Tests of named operators: invitation, login, permissions, the audit log, and revocation, including across
//! restarts.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use rustix::process::Signal;

use crate::agents::{Place, Said, eventually};

/// An operator's machine, which has a login but no local agent.
struct Laptop<'a>(&'a Place);

impl Laptop<'_> {
    fn run(&self, arguments: &[&str]) -> Said {
        let elsewhere = self.0.path("laptop");
        self.0.run_with(("XDG_RUNTIME_DIR", elsewhere.to_str().unwrap()), arguments)
    }
}

fn invite(place: &Place, agent: &crate::agents::Agent<'_>, arguments: &[&str]) -> Said {
    // Remove the file of any earlier invitation, which the command would not overwrite.
    let _ = fs::remove_file(place.path("invitation"));
    agent.ask(&[&["invite", "operator"], arguments, &["--out", "invitation"]].concat())
}

#[test]
fn an_operator_logs_in_keeps_to_the_rights_and_is_sent_away() {
    let place = Place::new();
    let laptop = Laptop(&place);
    let mut agent = place.agent("control-1", &[]);
    agent.wait_until_ready();
    assert_eq!(laptop.run(&["status"]).code, 4, "there is neither an agent nor a login yet");
    let said = invite(&place, &agent, &["night", "--may", "read"]).ends_with(0);
    assert!(said.err.contains("phalanx login"), "{said:?}");
    let mode = |path: &str| fs::metadata(place.path(path)).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode("invitation"), 0o600);
    laptop.run(&["login", "invitation"]).ends_with(0);
    assert_eq!(mode("settings/phalanx/logins/media"), 0o600);
    assert_eq!(laptop.run(&["status", "-o", "json"]).json()["cluster"], "media");
    laptop.run(&["node", "ls"]).ends_with(0);
    let refused = laptop.run(&["publish", "hello"]).ends_with(5);
    assert!(refused.err.contains("night lacks the right admin"), "{refused:?}");
    laptop.run(&["task", "ls"]).ends_with(0);
    laptop.run(&["audit"]).ends_with(5);
    let used = laptop.run(&["login", "invitation"]);
    assert!(used.code == 5 && used.err.contains("was already used"), "{used:?}");
    laptop.run(&["status"]).ends_with(0);

    // The login and the audit log survive a restart of the agent on another port.
    agent.signal(Signal::KILL);
    agent.end();
    let mut agent = place.agent("control-1", &[]);
    let listen = agent.listen();
    laptop.run(&["status", "--address", &listen]).ends_with(0);
    let audit = agent.ask(&["audit", "--who", "night", "-o", "json"]).json();
    let entry = |action: &str| audit.as_array().unwrap().iter().find(|entry| entry["action"] == action);
    let denied = entry("publish").unwrap_or_else(|| panic!("{audit}"));
    assert_eq!((&denied["object"], &denied["result"]), (&"hello".into(), &"denied".into()));
    assert!(denied["from"].as_str().unwrap().starts_with("127.0.0.1:") && denied["node"] == "control-1");
    assert_eq!(entry("login").unwrap()["result"], "done");
    assert_eq!(audit.as_array().unwrap().len(), 3, "read-only requests must not be audited: {audit}");

    agent.ask(&["revoke", "night"]).ends_with(0);
    let gone = laptop.run(&["status", "--address", &listen]);
    assert!(gone.code == 5 && gone.err.contains("was revoked"), "{gone:?}");
    assert_eq!(agent.ask(&["passports", "-o", "json"]).json()[0]["state"], "revoked");
    agent.signal(Signal::TERM);
    agent.ends_with(0);
    let agent = place.agent("control-1", &[]);
    let gone = laptop.run(&["status", "--address", &agent.listen()]);
    assert!(
        gone.code == 5 && gone.err.contains("was revoked"),
        "the revocation must survive a restart: {gone:?}"
    );
}

#[test]
fn nothing_is_done_that_cannot_be_written_down_where_it_must_be() {
    let place = Place::new();
    let mut agent = place.agent("control-1", &["--audit", "must"]);
    agent.wait_until_ready();
    agent.ask(&["publish", "one"]).ends_with(0);
    // A file in place of the directory makes writes fail, like a full disk.
    let folder = place.path("control-1.data/audit");
    fs::rename(&folder, place.path("moved")).unwrap();
    fs::remove_dir_all(place.path("moved")).unwrap();
    fs::write(&folder, "").unwrap();
    let refused = agent.ask(&["publish", "two"]).ends_with(1);
    assert!(
        refused.err.contains("nothing was done: cannot write this node's required audit log"),
        "{refused:?}"
    );
    agent.ask(&["status"]).ends_with(0);
    fs::remove_file(&folder).unwrap();
    agent.ask(&["publish", "three"]).ends_with(0);
    let lines = eventually("the audit log shows the change", || {
        let audit = agent.ask(&["audit", "-o", "json"]).json();
        let objects = audit.as_array().unwrap().iter().map(|entry| entry["object"].clone());
        Some(objects.collect::<Vec<_>>()).filter(|objects| !objects.is_empty())
    });
    assert_eq!(lines, ["three"]);
    agent.signal(Signal::TERM);
    agent.ends_with(0);
    fs::remove_dir_all(&folder).unwrap();
    fs::write(&folder, "").unwrap();
    let mut agent = place.agent("control-1", &["--audit", "must"]);
    agent.ends_with(1);
}

#[test]
fn wrong_files_and_rights_are_named() {
    let place = Place::new();
    let agent = place.agent("control-1", &[]);
    agent.wait_until_ready();
    let said = |output: Said, code: i32, words: &str| {
        assert!(output.code == code && output.err.contains(words), "{words}: {output:?}");
    };
    said(place.run(&["login", "secret"]), 2, "phalanx invite operator");
    said(place.run(&["login", "absent"]), 2, "absent");
    said(invite(&place, &agent, &["night", "--may", "write"]), 2, "read, run or admin");
    said(
        invite(&place, &agent, &["night", "--may", "read", "--classes", "kv"]),
        2,
        "classes can be listed only for the role run",
    );
    said(invite(&place, &agent, &["a/b", "--may", "read"]), 2, "a/b");
    said(invite(&place, &agent, &["night", "--may", "run", "--within", "2d"]), 2, "24h");
    assert!(!place.path("invitation").exists());
    invite(&place, &agent, &["night", "--may", "run", "--classes", "kv,process"]).ends_with(0);
    let there = agent.ask(&["invite", "operator", "day", "--may", "read", "--out", "invitation"]);
    said(there, 2, "specify a file that does not exist yet");
    // Encode the file as a Windows editor might: UTF-16 with a byte order mark and CRLF.
    let text = fs::read_to_string(place.path("invitation")).unwrap();
    let wide: Vec<u8> = format!("\u{feff}{text}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(place.path("invitation"), wide).unwrap();
    let login = place.run(&["login", "invitation", "-o", "json"]).json();
    assert_eq!(login["classes"], serde_json::json!(["kv", "process"]));
    let kept = login["file"].as_str().unwrap();
    said(place.run(&["login", kept]), 2, "another machine");
}
