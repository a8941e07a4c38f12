//! Tests of users who share a cluster: who may change which work, and what a revocation leaves running.

use rustix::process::Signal;
use serde_json::json;

use crate::agents::{Agent, CommandOutput, TestEnv, eventually};

const JOB: &str = "name = 'web'\ncount = 1\n[process]\nprogram = 'sleep'\narguments = ['300']\n";

/// One node with the logins `ben`, and `laptop` and `desk` of the user `anna`.
struct Team {
    node: Agent,
    address: String,
    env: TestEnv,
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn start_node(env: &TestEnv, flags: &str) -> Agent {
    let policy = format!(
        "--drivers.process.programs sleep --drivers.process.programs bash --drivers.process.keep true --drivers.process.roots {} {flags}",
        env.path("root").display()
    );
    let node = env.agent("control-1", &words(&policy));
    node.wait_until_ready();
    node
}

impl Team {
    fn new(flags: &str) -> Self {
        let env = TestEnv::new();
        std::fs::create_dir(env.path("root")).unwrap();
        env.write("web.toml", JOB).unwrap();
        env.write("shared.toml", &format!("shared = true\n{JOB}")).unwrap();
        let node = start_node(&env, flags);
        let team = Self { address: node.listen(), node, env };
        for (login, user) in [("ben", ""), ("laptop", "--user anna"), ("desk", "--user anna")] {
            team.admin(&format!("invite operator {login} {user} --role run --out {login}.invitation"))
                .exits_with(0);
            team.env.run(&words(&format!("login {login}.invitation --as {login}"))).exits_with(0);
        }
        team
    }

    fn admin(&self, line: &str) -> CommandOutput {
        self.node.cli(&words(line))
    }

    fn run(&self, login: &str, line: &str) -> CommandOutput {
        let (command, program) = line.split_at(line.find(" -- ").unwrap_or(line.len()));
        self.env.run(&words(&format!("{command} --cluster {login} --address {} {program}", self.address)))
    }

    fn assert_refused(&self, line: &str) {
        let refused = self.run("ben", line);
        assert!(refused.code == 5 && refused.err.contains("owner anna"), "{line}: {refused:?}");
    }

    fn assert_task_is_protected(&self, task: &str) {
        for (verb, argument) in [("stop", ""), ("kill", ""), ("signal", "TERM"), ("write", "a")] {
            self.assert_refused(&format!("task {verb} {task} {argument}"));
        }
        assert_eq!(self.run("ben", &format!("task describe {task} -o json")).json()["owner"], "anna");
    }
}

#[test]
fn only_its_owner_changes_a_job_until_it_is_shared() {
    let team = Team::new("--enforce-ownership true");
    team.run("laptop", "job apply web.toml").exits_with(0);
    let first_task = || team.admin("task ls -o json").json()["tasks"][0]["task"].as_str().map(str::to_owned);
    eventually("the job has a task", || first_task().is_some());
    let task = first_task().unwrap();
    for change in
        ["apply shared.toml", "scale web 2", "stop web", "start web", "restart web", "rollback web", "rm web"]
    {
        team.assert_refused(&format!("job {change}"));
    }
    team.assert_task_is_protected(&task);
    for view in ["job ls", "job describe web", "task ls"] {
        assert!(team.run("ben", view).out.contains("anna"), "{view}");
    }
    assert_eq!(team.run("desk", "job apply web.toml -o json").json()["unchanged"], true);

    assert!(team.admin("job apply shared.toml").exits_with(0).err.contains("belongs to anna"));
    assert_eq!(team.run("ben", "job apply shared.toml --dry-run -o json").json()["change"], "none");
    team.run("ben", &format!("task kill {task}")).exits_with(0);
    team.run("ben", "job scale web 0").exits_with(0);
    team.run("ben", "job rollback web --to 1").exits_with(0);
    team.assert_refused("job apply web.toml");
    let job = team.run("ben", "job describe web -o json").json();
    assert_eq!(json!([job["owner"], job["shared"]]), json!(["anna", true]));
    assert_eq!(team.run("ben", "job show web").exits_with(0).err, "", "the file must count as complete");
    team.run("ben", "job rm web --wait").exits_with(0);
}

#[test]
fn colleague_cannot_remove_the_data_set_of_a_batch() {
    let team = Team::new("--enforce-ownership true");
    for set in ["results", "unused"] {
        team.run("laptop", &format!("data create {set} --replicas 1")).exits_with(0);
    }
    team.run("laptop", "batch run --name daily --every @yearly --data results -- sleep 0").exits_with(0);

    team.assert_refused("data rm results --set");
    team.assert_refused("data create results --change --replicas 1 --keep 1s");
    team.run("ben", "data rm unused --set").exits_with(0);
    team.run("desk", "data rm results --set").exits_with(0);
    assert!(team.admin("audit --who desk").out.contains("results"));
}

#[test]
fn environment_is_hidden_from_colleagues() {
    let team = Team::new("--enforce-ownership true");
    team.env.write("web.toml", &format!("{JOB}environment.PASSWORD = 'swordfish'\n")).unwrap();
    team.run("laptop", "job apply web.toml").exits_with(0);
    team.run("laptop", "batch run --name once --range 1..1 --env PASSWORD=swordfish -- sleep 0")
        .exits_with(0);
    team.run("laptop", "batch run --name daily --every @yearly --env PASSWORD=swordfish -- sleep 0")
        .exits_with(0);

    for line in ["job show web", "job history web -o json", "batch show once", "schedule show daily"] {
        assert!(team.run("desk", line).out.contains("swordfish"), "{line}");
        assert!(team.admin(line).out.contains("swordfish"), "{line}");
        assert!(!team.run("ben", line).out.contains("swordfish"), "{line}");
    }

    assert!(team.run("ben", "job show web").out.contains("PASSWORD = \"(hidden)\""));

    team.run("laptop", "job apply shared.toml").exits_with(0);
    team.assert_refused("job rollback web");

    team.env
        .write("script.toml", "name = 'script'\nevery = '@yearly'\nrange = '1..1'\nscript = 'echo $item'\n")
        .unwrap();
    team.run("laptop", "schedule apply script.toml").exits_with(0);
    team.run("ben", "schedule show script").exits_with(0);
}

#[test]
fn expired_login_loses_its_connection_and_its_further_use_is_audited() {
    let team = Team::new("");
    team.admin("invite operator guest --role read --lifetime 5s --out guest.invitation").exits_with(0);
    team.env.run(&words("login guest.invitation --as guest")).exits_with(0);

    let followed = team.run("guest", "events --follow");
    assert!(followed.code != 0 && followed.err.contains("has expired"), "{followed:?}");

    team.run("guest", "status").exits_with(5);
    eventually("the refusal is audited", || {
        team.admin("audit --who guest").out.contains("with a login that has expired").then_some(())
    });
}

#[test]
fn advised_invitation_keeps_the_end_of_a_login() {
    let team = Team::new("");
    team.admin("invite operator guest --role read --lifetime 2h --out guest.invitation").exits_with(0);
    team.env.run(&words("login guest.invitation --as guest")).exits_with(0);

    let refused = team.run("guest", "job apply web.toml").exits_with(5);
    assert!(refused.err.contains("--out FILE --lifetime 1"), "{refused:?}");
}

#[test]
fn logins_are_listed_after_a_loss_of_the_state_and_named_by_a_restore() {
    let mut team = Team::new("");
    team.admin("snapshot save early.snap").exits_with(0);
    for login in ["used", "unused", "desk"] {
        team.admin(&format!("invite operator {login} --role read --out {login}.later")).exits_with(0);
        team.env.run(&words(&format!("login {login}.later --as {login}"))).exits_with(0);
    }

    team.node.signal(Signal::TERM);
    team.node.exits_with(0);
    std::fs::remove_dir_all(team.env.path("control-1.data")).unwrap();
    team.node = start_node(&team.env, "");
    team.address = team.node.listen();

    for login in ["used", "desk"] {
        team.run(login, "whoami").exits_with(0);
        eventually("the login is listed", || team.admin("certificates").out.contains(login).then_some(()));
    }

    let restored = team.admin("snapshot restore early.snap").exits_with(0);
    assert!(restored.err.contains("ben (run), laptop (run)"), "{restored:?}");
    assert!(team.run("unused", "whoami").exits_with(5).err.contains("is not in the snapshot"));

    team.run("used", "whoami").exits_with(0);
    team.admin("revoke used").exits_with(0);
    team.run("used", "whoami").exits_with(5);
}

#[test]
fn kept_task_stays_protected_after_a_restart_without_the_setting() {
    let mut team = Team::new("--enforce-ownership true");
    let task = team.run("laptop", "task run control-1 --keep --stdin -- sleep 60").exits_with(0).out;
    team.assert_task_is_protected(&task);
    team.node.signal(Signal::KILL);
    team.node.wait();
    team.node = start_node(&team.env, "");
    team.address = team.node.listen();
    team.assert_task_is_protected(&task);
    team.run("desk", &format!("task kill {task}")).exits_with(0);
}

#[test]
fn revoking_a_user_covers_all_logins_and_names_the_active_work() {
    let team = Team::new("");
    team.run("laptop", "job apply web.toml").exits_with(0);
    team.run("ben", "job restart web").exits_with(0);
    team.run("desk", "task run control-1 -- sleep 300").exits_with(0);
    for login in ["ben", "laptop", "desk"] {
        team.run(login, &format!("batch run --name {login} --range 300..300 --detach -- sleep"))
            .exits_with(0);
    }
    team.run("laptop", "batch run --name daily --every 24h -- sleep 0").exits_with(0);
    let clash = team.run("ben", "batch run --name desk --range 0..0 -- sleep");
    assert!(clash.err.ends_with("owned by anna; choose another name\n"), "{clash:?}");
    team.assert_refused("batch cancel --owner anna");
    team.assert_refused("schedule pause daily");
    team.run("desk", "schedule resume daily").exits_with(0);
    team.run("desk", "batch pause --owner anna").exits_with(0);

    team.admin("revoke laptop").exits_with(0);
    assert_eq!(team.run("desk", "schedule describe daily -o json").json()["state"], "revoked");
    team.run("desk", "schedule resume daily").exits_with(0);
    let work = team.admin("revoke anna -o json").json()["work"].clone();
    let kinds: Vec<_> = work.as_array().unwrap().iter().map(|it| &it["kind"]).collect();
    assert_eq!(kinds, ["job", "batch", "batch", "task"]);
    team.run("desk", "job ls").exits_with(5);
    for verb in ["resume", "cancel", "rm"] {
        team.admin(&format!("batch {verb} --owner anna")).exits_with(0);
    }
    team.admin("batch rm --owner anna").exits_with(3);
    assert_eq!(team.admin("batch ls --owner ben -o json").json()[0]["state"], "running");
}

#[test]
fn quota_of_an_unknown_user_causes_a_warning() {
    let team = Team::new("");
    team.admin("invite operator cara --role run --out cara.invitation").exits_with(0);
    let mut users = vec!["default", "anna", "ana", "ben", "Ben", "cara"];
    users.retain(|user| {
        team.admin(&format!("quota set {user} --cores 1")).exits_with(0).err.contains("quota rm")
    });
    assert_eq!(users, ["ana", "Ben"]);
}

#[test]
fn invitation_refuses_an_ambiguous_name() {
    let team = Team::new("");
    for (arguments, reason) in [
        ("worker control-1", "is a control node"),
        ("operator phone --role run --user desk", "pass --user anna"),
        ("operator anna --role run --user ben", "is itself the user"),
    ] {
        let refused = team.admin(&format!("invite {arguments} --out refused")).exits_with(1);
        assert!(refused.err.contains(reason) && !team.env.path("refused").exists(), "{refused:?}");
    }
}
