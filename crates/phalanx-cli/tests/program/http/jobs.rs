//! Tests of the routes that export, compare and restart jobs.

use std::fs;

use serde_json::json;

use super::client::Site;
use super::protection::agent_with;
use crate::agents::TestEnv;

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
        json!({"name": "web", "class": "process/1", "file": JOB, "complete": true, "hidden": false})
    );
    assert_eq!(diff(&admin, JOB)["change"], "none");
    assert_eq!(diff(&admin, &JOB.replace("hunter2", "other"))["change"], "replace");

    for site in [user(&["board", "--may", "read"]), user(&["night", "--may", "run", "--classes", "docker"])] {
        assert_eq!(site.get("v1/job/file?name=web").json_with(200)["hidden"], true);
        for path in ["v1/job/file?name=web", "v1/job?name=web", "v1/jobs"] {
            assert!(!site.get(path).body.contains("hunter2"), "{path}");
        }
        let same = diff(&site, JOB);
        assert_eq!((&same["change"], &same["current_file"]), (&"unknown".into(), &same["new_file"]));
        assert_eq!(diff(&site, &JOB.replace("hunter2", "other")), same, "a guess must not be confirmed");
        for verb in ["scale?to=2&", "stop?", "start?", "restart?"] {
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
        assert_eq!(changed, json!({"name": "web", "version": version, "task_version": task_version}));
    }
    let audit = agent.cli(&["audit"]).exits_with(0).out;
    let has = |words: [&str; 3]| audit.lines().any(|line| words.iter().all(|word| line.contains(word)));
    assert!(has(["anna", "restart_job", "done"]) && has(["night", "apply_job", "denied"]), "{audit}");
}
