//! Tests of named operators: invitation, login, permissions, the audit log, and revocation, including across
//! restarts.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use rustix::process::Signal;

use crate::agents::{CommandOutput, TestEnv, eventually};

/// An operator's machine, which has a login but no local agent.
struct Laptop<'a>(&'a TestEnv);

impl Laptop<'_> {
    fn run(&self, arguments: &[&str]) -> CommandOutput {
        let elsewhere = self.0.path("laptop");
        self.0.run_with(("XDG_RUNTIME_DIR", elsewhere.to_str().unwrap()), arguments)
    }
}

fn invite(env: &TestEnv, agent: &crate::agents::Agent, arguments: &[&str]) -> CommandOutput {
    // Remove the file of any earlier invitation, which the command would not overwrite.
    let _ = fs::remove_file(env.path("invitation"));
    agent.cli(&[&["invite", "operator"], arguments, &["--out", "invitation"]].concat())
}

#[test]
fn operator_logs_in_is_limited_by_role_and_is_revoked() {
    let env = TestEnv::new();
    let laptop = Laptop(&env);
    let mut agent = env.agent("control-1", &[]);
    agent.wait_until_ready();
    assert_eq!(laptop.run(&["status"]).code, 4, "there is neither an agent nor a login yet");
    let output = invite(&env, &agent, &["night", "--may", "read"]).exits_with(0);
    assert!(output.err.contains("phalanx login"), "{output:?}");
    let mode = |path: &str| fs::metadata(env.path(path)).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode("invitation"), 0o600);
    laptop.run(&["login", "invitation"]).exits_with(0);
    assert_eq!(mode("settings/phalanx/logins/media"), 0o600);
    assert_eq!(laptop.run(&["status", "-o", "json"]).json()["cluster"], "media");
    laptop.run(&["node", "ls"]).exits_with(0);
    let refused = laptop.run(&["publish", "hello"]).exits_with(5);
    assert!(refused.err.contains("night lacks the admin role"), "{refused:?}");
    laptop.run(&["task", "ls"]).exits_with(0);
    laptop.run(&["audit"]).exits_with(5);
    let used = laptop.run(&["login", "invitation"]);
    assert!(used.code == 5 && used.err.contains("was already used"), "{used:?}");
    laptop.run(&["status"]).exits_with(0);

    // The login and the audit log survive a restart of the agent on another port.
    agent.signal(Signal::KILL);
    agent.wait();
    let mut agent = env.agent("control-1", &[]);
    let listen = agent.listen();
    laptop.run(&["status", "--address", &listen]).exits_with(0);
    let audit = agent.cli(&["audit", "--who", "night", "-o", "json"]).json();
    let entry = |action: &str| audit.as_array().unwrap().iter().find(|entry| entry["action"] == action);
    let denied = entry("publish").unwrap_or_else(|| panic!("{audit}"));
    assert_eq!((&denied["object"], &denied["result"]), (&"hello".into(), &"denied".into()));
    assert!(denied["from"].as_str().unwrap().starts_with("127.0.0.1:") && denied["node"] == "control-1");
    assert_eq!(entry("login").unwrap()["result"], "done");

    // The refusal of the used invitation has an entry too, but is not a request.
    let requests = audit.as_array().unwrap().iter().filter(|entry| entry["action"] != "connect");
    assert_eq!(requests.count(), 3, "read-only requests must not be audited: {audit}");

    let mistyped = agent.cli(&["revoke", "nihgt"]).exits_with(3);
    assert!(mistyped.err.contains("nothing was revoked"), "{mistyped:?}");
    assert!(agent.cli(&["revoke", "control-1"]).exits_with(2).err.contains("`phalanx remove control-1`"));
    assert!(agent.cli(&["revoke", "night"]).exits_with(0).err.contains("certificate of night"));
    let gone = laptop.run(&["status", "--address", &listen]);
    assert!(gone.code == 5 && gone.err.contains("was revoked"), "{gone:?}");
    assert_eq!(agent.cli(&["passports", "-o", "json"]).json()[0]["state"], "revoked");
    agent.signal(Signal::KILL);
    agent.wait();
    let agent = env.agent("control-1", &[]);
    let gone = laptop.run(&["status", "--address", &agent.listen()]);
    assert!(
        gone.code == 5 && gone.err.contains("was revoked"),
        "the revocation must survive a crash: {gone:?}"
    );
}

#[test]
fn revoking_an_admin_names_what_they_issued_and_can_revoke_it() {
    let env = TestEnv::new();
    let (laptop, agent) = (Laptop(&env), env.agent("control-1", &[]));
    agent.wait_until_ready();
    invite(&env, &agent, &["anna", "--role", "admin"]).exits_with(0);
    laptop.run(&["login", "invitation"]).exits_with(0);
    assert!(laptop.run(&["whoami"]).exits_with(0).out.starts_with("anna with role admin, valid until"));
    let long = laptop.run(&["token", "create", "board", "--role", "read", "--within", "365d"]).exits_with(0);
    assert!(long.err.contains("shortened to 30d"), "{long:?}");
    laptop.run(&["invite", "operator", "ben", "--role", "admin", "--out", "second"]).exits_with(0);
    laptop.run(&["login", "second"]).exits_with(0);
    laptop.run(&["invite", "worker", "camera", "--out", "third"]).exits_with(0);
    agent.cli(&["token", "create", "other", "--role", "read"]).exits_with(0);
    let names = |list: &serde_json::Value| -> Vec<String> {
        list.as_array().unwrap().iter().map(|item| item["name"].as_str().unwrap().to_owned()).collect()
    };

    let revoked = agent.cli(&["revoke", "anna", "-o", "json"]).json();
    assert_eq!(names(&revoked["credentials"]), ["anna"]);
    assert_eq!(names(&revoked["remaining"]), ["ben", "board", "camera"]);
    laptop.run(&["status"]).exits_with(0);
    let revoked = agent.cli(&["revoke", "anna", "--issued", "-o", "json"]).json();
    assert_eq!(names(&revoked["credentials"]), ["ben", "board", "camera"]);
    laptop.run(&["status"]).exits_with(5);
    assert_eq!(names(&agent.cli(&["token", "ls", "-o", "json"]).json()), ["other"]);
    agent.cli(&["revoke", "unrecorded", "--force"]).exits_with(0);

    laptop.run(&["logout", "--cluster", "video"]).exits_with(3);
    laptop.run(&["logout"]).exits_with(0);
    laptop.run(&["whoami"]).exits_with(4);
}

#[test]
fn retiring_a_secret_names_the_logins_that_it_locks_out() {
    let env = TestEnv::new();
    let (laptop, agent) = (Laptop(&env), env.agent("control-1", &[]));
    agent.wait_until_ready();
    invite(&env, &agent, &["night", "--role", "read"]).exits_with(0);
    laptop.run(&["login", "invitation"]).exits_with(0);
    env.run(&["secret", "rotate", "secret"]).exits_with(0);
    agent.wait_until_logged("accepts both the current and the previous secret");
    agent.cli(&["token", "create", "board", "--role", "read"]).exits_with(0);
    for flags in [&["--dry-run"][..], &[]] {
        let warning = agent.cli(&[&["secret", "retire", "secret"], flags].concat()).exits_with(0).err;
        assert!(warning.contains("certificate of night") && !warning.contains("board"), "{warning}");
    }
    eventually("the login is listed as locked out", || {
        (agent.cli(&["passports", "-o", "json"]).json()[0]["state"] == "locked-out").then_some(())
    });
    let refused = laptop.run(&["node", "ls"]).exits_with(5);
    assert!(refused.err.contains("phalanx invite operator night"), "{refused:?}");
    invite(&env, &agent, &["night", "--role", "read"]).exits_with(0);
    assert!(laptop.run(&["login", "invitation"]).exits_with(0).err.contains("a copy is in"));
    laptop.run(&["node", "ls"]).exits_with(0);
}

#[test]
fn required_audit_log_blocks_changes_while_it_is_unwritable() {
    let env = TestEnv::new();
    let mut agent = env.agent("control-1", &["--audit", "must"]);
    agent.wait_until_ready();
    agent.cli(&["publish", "one"]).exits_with(0);
    // A file in place of the directory makes writes fail, like a full disk.
    let dir = env.path("control-1.data/audit");
    fs::rename(&dir, env.path("moved")).unwrap();
    fs::remove_dir_all(env.path("moved")).unwrap();
    fs::write(&dir, "").unwrap();
    let refused = agent.cli(&["publish", "two"]).exits_with(1);
    assert!(
        refused.err.contains("nothing was done: cannot write this node's required audit log"),
        "{refused:?}"
    );
    agent.cli(&["status"]).exits_with(0);
    fs::remove_file(&dir).unwrap();
    agent.cli(&["publish", "three"]).exits_with(0);
    let lines = eventually("the audit log shows the change", || {
        let audit = agent.cli(&["audit", "-o", "json"]).json();
        let objects = audit.as_array().unwrap().iter().map(|entry| entry["object"].clone());
        Some(objects.collect::<Vec<_>>()).filter(|objects| !objects.is_empty())
    });
    assert_eq!(lines, ["three"]);
    agent.signal(Signal::TERM);
    agent.exits_with(0);
    fs::remove_dir_all(&dir).unwrap();
    fs::write(&dir, "").unwrap();
    let mut agent = env.agent("control-1", &["--audit", "must"]);
    agent.exits_with(1);
}

#[test]
fn invalid_files_and_roles_have_specific_errors() {
    let env = TestEnv::new();
    let agent = env.agent("control-1", &[]);
    agent.wait_until_ready();
    let check = |output: CommandOutput, code: i32, text: &str| {
        assert!(output.code == code && output.err.contains(text), "{text}: {output:?}");
    };
    check(env.run(&["login", "secret"]), 2, "phalanx invite operator");
    check(env.run(&["login", "absent"]), 2, "absent");
    check(invite(&env, &agent, &["night", "--may", "write"]), 2, "read, logs, run or admin");
    check(
        invite(&env, &agent, &["night", "--may", "read", "--classes", "kv"]),
        2,
        "classes can be listed only for the role `run`",
    );
    check(invite(&env, &agent, &["a/b", "--may", "read"]), 2, "a/b");
    check(invite(&env, &agent, &["night", "--may", "run", "--within", "2d"]), 2, "24h");
    assert!(!env.path("invitation").exists());
    invite(&env, &agent, &["night", "--may", "run", "--classes", "kv,process"]).exits_with(0);
    let existing = agent.cli(&["invite", "operator", "day", "--may", "read", "--out", "invitation"]);
    check(existing, 2, "specify a file that does not exist yet");
    // Encode the file as a Windows editor might: UTF-16 with a byte order mark and CRLF.
    let text = fs::read_to_string(env.path("invitation")).unwrap();
    let wide: Vec<u8> = format!("\u{feff}{text}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(env.path("invitation"), wide).unwrap();
    let login = env.run(&["login", "invitation", "-o", "json"]).json();
    assert_eq!(login["classes"], serde_json::json!(["kv", "process"]));
    let saved = login["file"].as_str().unwrap();
    check(env.run(&["login", saved]), 2, "another machine");
}
