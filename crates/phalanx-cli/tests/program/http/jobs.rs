//! Tests of the routes that export, compare, restart and roll back jobs, with and without a quorum.

use std::fs;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::json;

use super::client::Site;
use super::protection::agent_with;
use crate::agents::{TestEnv, eventually};

/// A job that no worker can run, so that its state changes only on request.
const JOB: &str = "name = \"web\"\ncount = 1\nwhere = \"absent\"\n\n[process]\nprogram = \"sh\"\n\n\
                   [process.environment]\nKEY = \"hunter2\"\n";

#[test]
fn job_files_are_applied_shown_and_compared_without_leaking_the_task_definition() {
    let env = TestEnv::new();
    let (agent, admin) = agent_with(&env, &[]);
    let user = |arguments: &[&str]| {
        let token = agent.cli(&[&["token", "create"], arguments].concat()).exits_with(0).out;
        Site { token: token.trim().to_owned(), ..admin.clone() }
    };
    let diff = |site: &Site, file: &str| site.request("POST", "v1/job/diff", &[], file).json_with(200);
    assert_eq!(diff(&admin, JOB)["change"], "create");
    admin.get("v1/job/file?name=web").json_with(404);

    let saved_on_windows = format!("\u{feff}{}", JOB.replace('\n', "\r\n"));
    assert_eq!(admin.request("PUT", "v1/job", &[], &saved_on_windows).json_with(200)["version"], 1);
    let invalid = saved_on_windows.replace("\"absent\"", "“absent”");
    fs::write(env.path("web.toml"), &invalid).unwrap();
    let printed = agent.cli(&["job", "apply", "web.toml"]).exits_with(2).err;
    let returned = admin.request("PUT", "v1/job", &[], &invalid).json_with(400);
    let message = returned["error"].as_str().unwrap().strip_prefix("job file:3: ").unwrap();
    assert!(printed.contains(&format!("web.toml:3: {message}")), "{printed}");

    let shown = admin.get("v1/job/file?name=web").json_with(200);
    assert_eq!(
        shown,
        json!({"name": "web", "owner": "anna", "class": "process/1", "file": JOB, "complete": true, "hidden": false})
    );
    assert_eq!(diff(&admin, JOB)["change"], "none");
    assert_eq!(diff(&admin, &JOB.replace("hunter2", "other"))["change"], "replace");

    for site in [user(&["board", "--may", "read"]), user(&["night", "--may", "run", "--classes", "docker"])] {
        assert_eq!(site.get("v1/job/file?name=web").json_with(200)["hidden"], true);
        for path in ["v1/job/file?name=web", "v1/job?name=web", "v1/job/history?name=web", "v1/jobs"] {
            assert!(!site.get(path).body.contains("hunter2"), "{path}");
        }
        let same = diff(&site, JOB);
        assert_eq!((&same["change"], &same["current_file"]), (&"unknown".into(), &same["new_file"]));
        assert_eq!(diff(&site, &JOB.replace("hunter2", "other")), same, "a guess must not be confirmed");
        for verb in ["scale?to=2&", "stop?", "start?", "restart?", "rollback?"] {
            site.post(&format!("v1/job/{verb}name=web")).json_with(403);
        }
        site.request("DELETE", "v1/job?name=web", &[], "").json_with(403);
        site.request("PUT", "v1/job", &[], JOB).json_with(403);
    }

    assert_eq!(admin.get("v1/job/update?name=web").json_with(200)["pause_reason"], json!(null));
    admin.get("v1/job/update?name=other").json_with(404);
    admin.post("v1/job/restart?name=other").json_with(404);
    for (verb, version, task_version) in [("stop", 2, 1), ("start", 3, 3), ("restart", 4, 4)] {
        let changed = admin.post(&format!("v1/job/{verb}?name=web")).json_with(200);
        let expected =
            json!({"name": "web", "version": version, "task_version": task_version, "unchanged": false});
        assert_eq!(changed, expected);
    }
    let audit = agent.cli(&["audit"]).exits_with(0).out;
    let has = |words: [&str; 3]| audit.lines().any(|line| words.iter().all(|word| line.contains(word)));
    assert!(has(["anna", "restart_job", "done"]) && has(["night", "apply_job", "denied"]), "{audit}");
}

#[test]
fn jobs_are_applied_conditionally_and_rolled_back() {
    let env = TestEnv::new();
    let (agent, admin) = agent_with(&env, &[]);
    let apply = |file: &str, flags: &[&str]| {
        fs::write(env.path("web.toml"), file).unwrap();
        agent.cli(&[&["job", "apply", "web.toml"], flags].concat())
    };
    apply(JOB, &["--if-version", "0"]).exits_with(0);
    assert!(apply(JOB, &["--if-version", "0"]).exits_with(1).err.contains("already exists, at version 1"));
    assert_eq!(apply(JOB, &["--dry-run"]).exits_with(0).out, "web is unchanged.\n");
    assert!(apply(JOB, &[]).exits_with(0).err.contains("web is unchanged at version 1"));

    let other = JOB.replace("hunter2", "other");
    apply(&other, &["--if-version", "2", "--dry-run"]).exits_with(1);
    for (condition, status) in [("", 400), ("2", 409), ("1", 200)] {
        admin.request("PUT", &format!("v1/job?if_version={condition}"), &[], &other).json_with(status);
    }
    agent.cli(&["job", "scale", "web", "0"]).exits_with(0);
    let rolled_back = agent.cli(&["job", "rollback", "web", "--to", "1"]).exits_with(0).err;
    assert!(rolled_back.contains("web is at version 4, which restores version 1"), "{rolled_back}");
    assert_eq!(agent.cli(&["job", "show", "web"]).exits_with(0).out, JOB);
    // This restores the count 0, which settles without a worker.
    agent.cli(&["job", "rollback", "web", "--wait"]).exits_with(0);
    agent.cli(&["job", "rollback", "web", "--to", "99"]).exits_with(3);

    let history = agent.cli(&["job", "history", "web", "-o", "json"]).json();
    assert_eq!(history, admin.get("v1/job/history?name=web").json_with(200));
    assert_eq!((&history[0]["version"], &history[0]["count"]), (&5.into(), &0.into()));
    assert_eq!((&history[2]["change"], &history[4]["file"]), (&"scaled".into(), &JOB.into()));
    assert_eq!(agent.cli(&["job", "history", "web"]).exits_with(0).out.lines().count(), 6);
}

#[cfg(feature = "docker")]
#[test]
fn rollback_needs_permission_for_both_classes() {
    let env = TestEnv::new();
    let (agent, admin) = agent_with(&env, &[]);
    let token = agent.cli(&["token", "create", "night", "--may", "run", "--classes", "docker"]).exits_with(0);
    let night = Site { token: token.out.trim().to_owned(), ..admin.clone() };
    admin.request("PUT", "v1/job", &[], JOB).json_with(200);
    let container = "name = \"web\"\ncount = 0\n[docker]\nimage = \"app\"\n";
    night.request("PUT", "v1/job", &[], container).json_with(403);
    admin.request("PUT", "v1/job", &[], container).json_with(200);
    night.post("v1/job/rollback?name=web").json_with(403);
    assert_eq!(night.post("v1/job/stop?name=web").json_with(200)["version"], 3);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test times real processes")]
fn without_a_quorum_changes_are_refused_and_reads_are_marked_as_stale() {
    let env = TestEnv::new();
    let (agent, admin) = agent_with(&env, &[]);
    let listen = agent.listen();
    let others = ["control-2", "control-3"].map(|node| env.agent(node, &["--discover", &listen]));
    let wait_for_voters = |reachable: usize| {
        eventually(&format!("{reachable} voters are reachable"), || {
            let state = agent.cli(&["state", "-o", "json"]).json();
            let members = state["members"].as_array()?.iter();
            let count = members.filter(|it| it["voter"] == true && it["reachable"] == true).count();
            (count == reachable && state["leader"].is_string() == (reachable > 1)).then_some(())
        });
    };
    fs::write(env.path("web.toml"), JOB).unwrap();
    agent.cli(&["job", "apply", "web.toml"]).exits_with(0);
    wait_for_voters(3);
    eventually("reads are current", || admin.get("v1/jobs").header("phalanx-stale").is_none().then_some(()));

    others.iter().for_each(|agent| agent.signal(Signal::KILL));
    wait_for_voters(1);
    for command in ["job apply web.toml", "job scale web 2", "job rm web", "token create bob --may read"] {
        let started = Instant::now();
        let refused = agent.cli(&command.split(' ').collect::<Vec<_>>()).exits_with(1);
        assert!(started.elapsed() < Duration::from_secs(10), "{command}");
        assert!(refused.err.contains("control-2, control-3"), "{refused:?}");
    }
    assert_eq!(admin.post("v1/job/stop?name=web").json_with(503)["code"], 1);

    let warnings = |command: &str| {
        let output = agent.cli(&command.split(' ').collect::<Vec<_>>());
        output.err.matches("may be stale").count()
    };
    for command in
        ["job ls", "job describe web", "job history web", "job apply web.toml --dry-run", "data ls"]
    {
        assert_eq!(warnings(command), 1, "{command}");
    }
    for command in ["status", "node ls", "doctor"] {
        assert_eq!(warnings(command), 0, "{command}");
    }
    agent.cli(&["node", "describe", "worker-9"]).exits_with(4);
    admin.get("v1/node?name=worker-9").json_with(503);
    let jobs = admin.get("v1/jobs");
    let job = &jobs.json_with(200)[0];
    assert_eq!((&job["version"], &job["status"]), (&1.into(), &"unknown".into()));
    assert_eq!(jobs.header("phalanx-stale"), Some("true"));
    assert_eq!(admin.get("v1/job?name=other").header("phalanx-stale"), Some("true"));
    assert_eq!(admin.get("v1/overview").json_with(200)["stale"], true);
    assert_eq!(admin.stream("v1/watch?list=jobs").next(), Some(("stale".to_owned(), true.into())));
}
