//! Tests of a cluster that runs for a long time without an operator, on a faked wall clock.

use std::fs;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use test_kit::within;

use crate::agents::{Agent, CommandOutput, TestEnv, eventually};
use crate::notifications::{cli, delivered, environment, follow_advice, sender, start};

/// Returns an environment whose processes all read the offset of their wall clock from one file, with libfaketime.
fn environment_with_clock() -> TestEnv {
    let library = Command::new("faketime").args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]).output();
    let library = String::from_utf8(library.expect("faketime is installed").stdout).unwrap();

    let mut env = environment();
    let clock = env.path("clock").display().to_string();
    env.variables.extend([
        ("LD_PRELOAD", library.trim().to_owned()),
        ("FAKETIME_TIMESTAMP_FILE", clock),
        ("FAKETIME_NO_CACHE", "1".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ("FAKETIME_FORCE_MONOTONIC_FIX", "0".to_owned()),
        ("NO_FAKE_STAT", "1".to_owned()),
    ]);
    go_to_day(&env, 0);
    env
}

fn go_to_day(env: &TestEnv, day: u64) {
    env.write("next-clock", &format!("+{day}d\n")).unwrap();
    fs::rename(env.path("next-clock"), env.path("clock")).unwrap();
}

/// Runs a command on the machine `name`, which has its own login and no agent.
fn remotely(env: &TestEnv, name: &str, line: &str) -> CommandOutput {
    let mut command = env.command(&Vec::from_iter(line.split_whitespace()));
    CommandOutput::of(command.env("XDG_CONFIG_HOME", env.path(name)).env("XDG_RUNTIME_DIR", env.path(name)))
        .unwrap()
}

fn log_in(env: &TestEnv, name: &str, flags: &str) {
    let invitation = cli(env, "c1", &format!("invite operator {name} {flags} --out -")).exits_with(0).out;
    remotely(env, name, &format!("login {invitation}")).exits_with(0);
}

/// The finding that depends on the machine that runs the test.
const DISK_FULL: &str = "disk-full";

fn findings(env: &TestEnv) -> Vec<String> {
    let findings: Vec<Value> = serde_json::from_str(&cli(env, "c1", "doctor -o json").out).unwrap();
    let own = findings.iter().filter(|it| it["finding"] != DISK_FULL);
    own.map(|it| format!("{} {}", it["finding"].as_str().unwrap(), it["about"])).collect()
}

#[test]
#[ignore = "needs: faketime"]
fn logins_in_use_outlast_a_month_and_doctor_reports_what_lapses() {
    let env = environment_with_clock();
    let node = start(&env, "c1", "");
    node.wait_until_ready();
    log_in(&env, "archivist", "--role admin");
    log_in(&env, "night", "--role run --classes process,secret:db*");
    log_in(&env, "guest", "--role read --lifetime 26d");
    remotely(&env, "night", "token create night --role read").exits_with(0);
    remotely(&env, "archivist", "backup save backups").exits_with(0);

    // A login whose file cannot be replaced is used, but not renewed.
    go_to_day(&env, 25);
    let blocked = env.wrapped(&["sh", "-c", "mkdir night/phalanx/logins/.media.$$ && exec \"$0\" \"$@\""]);
    let mut command = blocked.command(&["whoami"]);
    let command = command.env("XDG_CONFIG_HOME", env.path("night")).env("XDG_RUNTIME_DIR", env.path("night"));
    assert!(CommandOutput::of(command).unwrap().exits_with(0).err.contains("cannot be renewed"));
    assert!(remotely(&env, "guest", "whoami").exits_with(0).err.contains("expires soon"));
    assert_eq!(remotely(&env, "archivist", "whoami").exits_with(0).err, "");

    let expected = [r#"login-expiring ["night"]"#, "backup-overdue []"];
    eventually("doctor reports both", || (findings(&env) == expected).then_some(()));

    go_to_day(&env, 33);
    remotely(&env, "guest", "whoami").exits_with(5);
    remotely(&env, "archivist", "backup save backups").exits_with(0);

    follow_advice(&env, &cli(&env, "c1", "doctor").exits_with(1).out, "Invite it again").exits_with(0);
    remotely(&env, "night", "login FILE").exits_with(0);
    let identity = remotely(&env, "night", "whoami -o json").json();
    assert_eq!(identity["classes"], serde_json::json!(["process", "secret:db*"]));
    assert_eq!(findings(&env), [""; 0]);

    cli(&env, "c1", "renew night --never").exits_with(0);
    cli(&env, "c1", "renew nobody").exits_with(3);
    assert_eq!(remotely(&env, "night", "whoami -o json").json()["renews"], Value::Null);
}

/// The days between two ticks. A schedule waits for 30 seconds after the clock has jumped, so daily ticks would take hours.
const PERIOD: u64 = 40;

/// The day on which the scheduled run fails, the days without backups, and the day on which two nodes are dead.
const FAILED_NIGHT: u64 = 3 * PERIOD;
const NO_BACKUPS: std::ops::RangeInclusive<u64> = 185..=200;
const OUTAGE: u64 = 200;

/// The time within which a finding gives a notice.
const FINDING_TIMEOUT: Duration = Duration::from_secs(10 * 60);

fn restart(agent: &mut Agent, start: impl FnOnce() -> Agent) {
    agent.signal(Signal::TERM);
    agent.wait();
    *agent = start();
    agent.wait_until_ready();
}

#[test]
#[ignore = "slow: takes a quarter of an hour; needs: faketime"]
fn cluster_runs_400_days_and_each_failure_gives_one_notice() {
    let env = environment_with_clock();
    let first = start(&env, "c1", "--expected-controls 3");
    let flags = format!("--expected-controls 3 --discover {}", first.listen());
    let (_second, mut third) = (start(&env, "c2", &flags), start(&env, "c3", &flags));
    third.wait_until_ready();
    sender(&env);

    cli(&env, "c1", "invite worker w --out w.invitation").exits_with(0);
    let start_worker = || env.agent("w", &["--role", "worker", "--invitation-file", "w.invitation"]);
    let mut worker = start_worker();
    worker.wait_until_ready();

    log_in(&env, "archivist", "--role admin");
    log_in(&env, "anna", "--role run");
    let [fault, ticks] = ["fault", "ticks"].map(|name| env.path(name).display().to_string());
    env.write("job.sh", &format!("echo $PHALANX_TICK >> {ticks}; [ ! -e {fault} ]")).unwrap();
    remotely(&env, "anna", &format!("batch run --name night --every {PERIOD}d --upload job.sh -- sh job.sh"))
        .exits_with(0);

    let is_planted = |notice: &String| !notice.starts_with("alive") && !notice.ends_with(DISK_FULL);
    let notices = || Vec::from_iter(delivered(&env).into_iter().filter(is_planted));
    let await_notices = |count| {
        within(FINDING_TIMEOUT, "the notices arrive", || {
            Some(notices()).filter(|all| all.len() >= count).ok_or(format!("{:?}", notices()))
        })
    };
    for day in 1..=400 {
        if day == FAILED_NIGHT {
            env.write("fault", "").unwrap();
        }
        go_to_day(&env, day);

        // Timers follow the monotonic clock. A change of any batch makes the nodes read the wall clock at once.
        remotely(&env, "anna", "batch run --retention 1h --range 1..1 -- true").exits_with(0);
        if day % PERIOD == 0 {
            eventually("the night's run has ended", || {
                let schedule = cli(&env, "c1", "schedule describe night -o json").try_json().ok()?;
                let count = |key: &str| schedule["totals"][key].as_u64().unwrap();
                (count("succeeded") + count("failed") == day / PERIOD).then_some(())
            });
        }

        if day == FAILED_NIGHT {
            await_notices(1);
            fs::remove_file(&fault).unwrap();
        }
        if day % 7 == 0 && !NO_BACKUPS.contains(&day) {
            remotely(&env, "archivist", "backup save backups").exits_with(0);
        }
        // The hourly check for workers' certificates never comes on this clock, but a reconnection has the same effect.
        if day % 30 == 0 {
            restart(&mut worker, start_worker);
        }
        if day == OUTAGE {
            for node in [&mut worker, &mut third] {
                node.signal(Signal::KILL);
                node.wait();
            }
            await_notices(4);

            worker = start_worker();
            third = start(&env, "c3", &flags);
            remotely(&env, "archivist", "backup save backups").exits_with(0);
            await_notices(7);
        }
    }

    let notices = notices();
    let codes = ["backup-overdue", "control-node-down", "workers-missing"];
    let expected =
        ["finding", "finding-cleared"].map(|kind| codes.map(|code| format!("{kind} {code}"))).concat();
    assert!(notices[0].starts_with("batch-failed night-"), "{notices:?}");
    assert_eq!(notices[1..], expected);

    assert_eq!(fs::read_to_string(ticks).unwrap().lines().count() as u64, 400 / PERIOD);
    remotely(&env, "archivist", "backup verify backups").exits_with(0);
    assert_eq!(findings(&env), [""; 0]);
}
