//! Tests that a cluster of version 0.1.15 continues its work. `tests/stored/README.md` lists the fixture's contents.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use phalanx::{BatchError, job_class};
use phalanx_operator::Client;
use serde_json::{Value, json};

use super::{columns, query, run, set_clock, unpack, words};
use crate::agents::{Agent, CommandOutput, TestEnv, eventually};
use crate::notifications::delivered;

const ARCHIVE: &[u8] = include_bytes!("../../stored/version-0.1.15/cluster.tar.gz");

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

job_class! {
    /// The class of a queue of commands. An array is encoded without its length, so the item's value is that text.
    struct Commands = "process", version 1 { task: [u8; 3] => () }
}

job_class! {
    /// A class that no worker has.
    struct Mail = "mail", version 1 { task: String => () }
}

fn start_control(env: &TestEnv, flags: &str) -> Agent {
    let control = env.agent("control-1", &words(flags));
    control.wait_until_ready();
    control
}

/// Starts the node so that it runs items and delivers notices.
fn start_working(env: &TestEnv) -> Agent {
    let programs = "--drivers.process.programs sh --drivers.process.programs bash";
    let [root, notify] = ["work", "notify"].map(|name| env.path(name).display().to_string());
    start_control(env, &format!("{programs} --drivers.process.roots {root} --notify {notify}"))
}

fn read(env: &TestEnv, path: &str) -> String {
    fs::read_to_string(env.path(path)).unwrap()
}

/// Pushes the fixture's items, and returns their indexes.
async fn push_items(socket: &Path) -> Result<[u64; 3], BatchError> {
    let batches = Client::connect_socket(socket).await.unwrap().batches();
    let inbox = batches.attach::<Commands>("inbox").await?;
    let outbox = batches.batch::<Mail>([]).name("outbox").open().await?;

    Ok([
        inbox.push(*b"day").key("delayed").delay(DAY).await?.index(),
        inbox.push(*b"now").key("immediate").await?.index(),
        outbox.push("anna".to_owned()).key("letter").await?.index(),
    ])
}

#[tokio::test]
#[ignore = "needs: faketime"]
async fn pushed_items_keep_their_keys_and_delays() {
    let env = unpack(ARCHIVE);
    let control = start_working(&env);
    assert_eq!(query(&control, "batch describe outbox")["items"], 1);

    let repeated =
        tokio::time::timeout(Duration::from_secs(60), push_items(&env.path("control-1.sock"))).await;
    assert_eq!(repeated, Ok(Ok([0, 1, 0])));

    // Items start in order, so the delayed one would precede the other two.
    run(&control, "batch add inbox new");
    eventually("two items succeed", || {
        (query(&control, "batch describe inbox")["succeeded"] == 2).then_some(())
    });
    let items = columns(&query(&control, "batch items inbox"), "item state");
    assert_eq!(items, json!([[1, "waiting"], [2, "succeeded"], [3, "succeeded"]]));
    assert_eq!(run(&control, "batch logs inbox 2"), "now\n");
}

#[test]
#[ignore = "needs: faketime"]
fn delay_renewal_and_backup_are_due_after_two_days() {
    let mut env = unpack(ARCHIVE);
    let written_at: i64 = read(&env, "written-at").parse().unwrap();
    set_clock(&mut env, written_at + 2 * DAY.as_secs().cast_signed());
    let control = start_working(&env);

    run(&control, "batch add inbox --close");
    run(&control, "batch wait inbox");
    assert_eq!(run(&control, "batch logs inbox 1"), "day\n");

    let ends = || columns(&query(&control, "certificates"), "until");
    let before = ends();
    let address = control.listen();
    for login in ["alice", "bob", "carol"] {
        env.run(&["whoami", "--cluster", login, "--address", &address]).exits_with(0);
    }
    let after = ends();
    assert_eq!([0, 1, 2].map(|login| after[login] != before[login]), [true, false, false]);

    assert!(control.cli(&["doctor"]).out.contains("backup-overdue"));
}

#[test]
#[ignore = "needs: faketime"]
fn logins_and_invitations_keep_their_terms() {
    let env = unpack(ARCHIVE);
    let control = start_control(&env, "");
    env.run(&["login", "dave.invitation", "--as", "dave", "--address", &control.listen()]).exits_with(0);

    let terms = |login: &Value| {
        let time = |key: &str| humantime::parse_rfc3339(login[key].as_str().unwrap()).unwrap();
        let lifetime = time("until").duration_since(time("issued")).unwrap();
        json!([login["name"], lifetime.as_secs() / DAY.as_secs(), login["renews"] == true])
    };
    let logins: Value = query(&control, "certificates").as_array().unwrap().iter().map(terms).collect();
    assert_eq!(
        logins,
        json!([["alice", 30, true], ["bob", 90, false], ["carol", 30, false], ["dave", 10, false]])
    );
}

#[test]
#[ignore = "needs: faketime"]
fn pipeline_continues_under_its_edition_and_each_notice_is_delivered_once() {
    let env = unpack(ARCHIVE);
    let control = start_working(&env);
    let definition = run(&control, "batch show squares");
    assert!(
        definition.starts_with("edition = 2027\n") && definition.contains(r#"join = ["count", "square"]"#)
    );

    run(&control, "batch resume squares");
    run(&control, "batch wait squares");
    run(&control, "batch get squares out");
    assert_eq!(read(&env, "out/pair/09"), "9=81\n");
    assert_eq!(read(&env, "out/report/all"), "81\n100\n121\n");
    assert!(env.path("out/modes/empty").is_dir());
    assert_eq!(env.path("out/modes/private").metadata().unwrap().permissions().mode() & 0o077, 0);

    eventually("both notices are delivered", || (delivered(&env).len() >= 2).then_some(()));
    assert_eq!(delivered(&env), ["batch-failed undelivered", "batch-succeeded squares"]);
}

#[test]
#[ignore = "needs: faketime"]
fn work_that_was_accepted_before_the_crash_finishes() {
    let env = unpack(ARCHIVE);
    let control = start_working(&env);

    // The input of the last item is in the tail of a pack.
    run(&control, "batch add tail --close");
    run(&control, "batch wait tail");
    assert_eq!(run(&control, "batch logs tail 3"), "330000\n");

    run(&control, "batch wait dated");
    assert_eq!(run(&control, "batch logs dated 1"), "1000000000\n");

    run(&control, "batch wait lost");
    run(&control, "batch get lost upper");
    assert_eq!([1, 2].map(|item| run(&control, &format!("batch logs lost {item}"))), ["old\n", "new\n"]);
    assert!(read(&env, "upper/b") == "B".repeat(5_000));

    assert!(run(&control, "schedule show yearly").contains(r#"every = "30 2 1 7 *""#));
    let schedule = query(&control, "schedule describe yearly");
    let batch = schedule["runs"][0]["batch"].as_str().unwrap();
    run(&control, &format!("batch wait {batch}"));
    assert_eq!(run(&control, &format!("batch logs {batch} 1")), "2026-07-01T02:30:00+00:00\n");

    // An in-place batch would be running unless its publication is read.
    assert_eq!(query(&control, "batch describe placed")["state"], "succeeded");
}

#[test]
#[ignore = "needs: faketime"]
fn later_runs_recognize_cached_and_saved_results() {
    let env = unpack(ARCHIVE);
    let control = start_working(&env);

    // The keys cover TZ and the locale, and the results belong to the holder of the secret.
    let submit = |arguments: &str| {
        let target = format!("--address {} --cluster media --secret-file secret", control.listen());
        let mut command = env.command(&words(&format!("batch run {target} {arguments}")));
        command.env_clear().envs(env.variables.iter().cloned()).env("XDG_CACHE_HOME", env.path("cache"));
        CommandOutput::of(&mut command).unwrap().exits_with(0);
    };

    submit("--name again -f cached.toml --out second");
    assert_eq!(query(&control, "batch describe again")["cached"], 3);
    for name in ["repeat/a", "repeat/a@2"] {
        let [first, second] = ["first", "second"].map(|out| fs::read(env.path(out).join(name)).unwrap());
        assert_eq!(first, second, "{name}");
    }

    // The manifest has the result's time in nanoseconds, which unpacking does not restore.
    let modified = UNIX_EPOCH + Duration::from_nanos(read(&env, "saved-modified").parse().unwrap());
    File::open(env.path("saved/old")).unwrap().set_modified(modified).unwrap();

    let copy =
        std::process::Command::new("cp").arg("-a").args([env.path("saved"), env.path("converted")]).status();
    assert!(copy.unwrap().success());
    submit("--edition 2028 --strict --out converted --upload saved.sh -- sh saved.sh {outdir} ::: 1");
    assert_eq!(fs::read_dir(env.path("converted")).unwrap().count(), 1);
    assert_eq!(read(&env, ".converted.phalanx-kept/files/old.~1~"), read(&env, "saved/old"));

    submit("--edition 2027 --out saved --upload saved.sh -- sh saved.sh {outdir} ::: 1");
    assert!(env.path("saved/new").exists());
    assert!(!env.path("saved/old").exists(), "the earlier run's result must move to .replaced");
}
