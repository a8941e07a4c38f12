//! Tests that use the dashboard as a user does, by clicking on named elements.

use crate::agents::{TestEnv, eventually};
use crate::browser::chromium::Browser;
use crate::browser::shop::{Shop, fragment};

/// Markup that runs a script if the page inserts untrusted text without escaping it.
const MARKUP: &str = "<img src=x onerror=document.title='obeyed'>";

/// The pages in the navigation menu.
pub(crate) const PAGES: [&str; 13] = [
    "Overview",
    "Nodes",
    "Tasks",
    "Jobs",
    "Batches",
    "Schedules",
    "Usage",
    "Placement",
    "Metrics",
    "Data",
    "Topics",
    "MQTT clients",
    "Discovery",
];

/// Returns the short form of a task's name, as the dashboard's lists show it.
fn short(task: &str) -> String {
    let (worker, caller) = task.split_once('@').unwrap();
    format!("{worker}#{}", caller.split_once('#').unwrap().1)
}

#[test]
#[ignore = "needs: chromium"]
fn user_drains_a_node() {
    let env = TestEnv::new();
    let shop = Shop::start(&env, &["zone;zone=a", "zone;zone=b"]);
    shop.apply_web();
    let mut browser = Browser::start();
    browser.open(&shop.link);
    browser.wait_for_text("No problems found");
    browser.wait_for_text("Cluster state");
    browser.wait_for_text("single-voter");
    assert!(
        !browser.evaluate("location.href").as_str().unwrap().contains("token"),
        "the token must not remain in the browser history"
    );
    browser.click("link", "Nodes");
    browser.click("link", "worker-1");
    browser.click("button", "Drain…");
    browser.wait_for_text("The worker stops accepting tasks.");
    browser.click("button", "Drain");
    browser.wait_for_text("No tasks remain");
    eventually("the worker is drained", || (shop.state_of("worker-1") == "stopped").then_some(()));
    browser.click("button", "Mark ready");
    browser.wait_for_text("worker-1 is ready.");
    assert_eq!(shop.state_of("worker-1"), "ready");
    assert!(browser.errors.is_empty(), "{:?}", browser.errors);
}

#[test]
#[ignore = "needs: chromium"]
fn user_scales_a_job_and_follows_a_task_log() {
    let env = TestEnv::new();
    let shop = Shop::start(&env, &["zone;zone=a"]);
    shop.apply_web();
    let mut browser = Browser::start();
    browser.open(&shop.link);
    browser.click("link", "Jobs");
    browser.click("link", "shop/web");
    browser.wait_for_text("2 instances, 2 running");
    browser.fill("spinbutton", "Count", "3");
    browser.click("button", "Scale");
    browser.wait_for_text("Scaled shop/web to 3 instances.");
    browser.wait_for_text("3 instances, 3 running");
    browser.wait_for_text("shop/web#0");

    // The task prints its second line only after the page has shown the first.
    let task =
        shop.run("worker-1", "echo first; until [ -e go ]; do sleep 0.1; done; echo second; exec sleep 600");
    browser.click("link", "Tasks");
    browser.click("link", &short(&task));
    browser.wait_for_text("first");
    std::fs::write(env.path("worker-1.work/go"), "").unwrap();
    browser.wait_for_text("second");
    browser.click("button", "Kill…");
    browser.wait_for_text("The task ends immediately");
    browser.click("button", "Kill");
    browser.wait_for_text("Task ended: ");
    browser.wait_for_text("killed");
    assert!(browser.errors.is_empty(), "{:?}", browser.errors);
}

/// A job that prints in colour, and then runs `{last}`.
const PAINT: &str = r#"
name = "paint"
count = 1
restart.when = "never"
health = { command = ["sh", "-c", "true"], every = "1s" }
process = { program = "sh", arguments = ["-c", 'printf "\033[1;31m<b>wet</b>\033[0m paint\n" >&2; {last}'] }
"#;

/// Parses colours that span two messages, and sequences that must remain text.
const ANSI: &str = r#"import("./parts/ansi.js").then(({ PLAIN, parseAnsi }) => {
    const first = parseAnsi("\x1b[38;5;21ma\x1b[48;2;1;1;1;8mb\x1b[3", PLAIN);
    return [...first.spans, ...parseAnsi("2mc\x1b[m\x1b[K\x1b[2Jd", first.parser).spans].join(" ");
})"#;

#[test]
#[ignore = "needs: chromium"]
fn user_follows_a_failure_to_its_log_and_rolls_the_job_back() {
    let env = TestEnv::new();
    let shop = Shop::start(&env, &["zone;zone=a"]);
    let apply = |last: &str| {
        std::fs::write(env.path("paint.toml"), PAINT.replace("{last}", last)).unwrap();
        shop.control.cli(&["job", "apply", "paint.toml"]).exits_with(0);
    };
    let mut browser = Browser::start();
    browser.open(&shop.link);
    apply("exit 7");
    browser.click("link", "Jobs");
    browser.click("link", "paint");
    browser.click("link", "paint#0 attempt 1");
    browser.wait_for_text("The program exited with code 7.");
    assert_eq!(browser.text_of(".log .stderr .ansi-red.ansi-bold"), "<b>wet</b>");
    assert_eq!(browser.evaluate(ANSI), r"ansi-blue,a ansi-blue,b ansi-green,c ,\u{1b}[2Jd");

    apply("exec sleep 600");
    browser.visit(&fragment("job", "name", "paint"));
    browser.wait_for_text("passing");
    browser.wait_for_text("iB");
    browser.click("link", "Logs");
    browser.wait_for_text("<b>wet</b> paint");
    browser.click("link", "Definition");
    browser.wait_for_text("exec sleep 600");
    browser.click("link", "Versions");
    browser.click("button", "Roll back…");
    browser.click("button", "Roll back");
    browser.wait_for_text("Restored version 1 as version 3.");
    assert!(browser.errors.is_empty(), "{:?}", browser.errors);
}

#[test]
#[ignore = "needs: chromium"]
fn user_reads_the_log_of_a_failed_item_and_removes_the_batch() {
    let env = TestEnv::new();
    let shop = Shop::start(&env, &["zone;zone=a"]);
    let script = format!("echo \"{MARKUP}\" >&2; echo last >&2; exit $1");
    let run = ["batch", "run", "--socket", "control-1.sock", "--name", "codes", "--range", "0..1"];
    env.run(&[&run[..], &["--", "sh", "-c", &script, "sh"]].concat()).exits_with(1);
    let mut browser = Browser::start();
    browser.open(&shop.link);
    browser.click("link", "Batches");
    browser.click("link", "codes");
    browser.wait_for_text("2 attempts, 1 failed");
    browser.click("link", "Item 2");
    browser.wait_for_text(&format!("{MARKUP}\nlast"));
    assert_eq!(browser.unnamed(), [""; 0]);
    assert!(browser.errors.is_empty(), "{:?}", browser.errors);
    // The page's last poll can find the batch gone, which the browser logs as an error.
    browser.click("button", "Remove…");
    browser.click("button", "Remove");
    browser.wait_for_text("No batches");
}

#[test]
#[ignore = "needs: chromium"]
fn user_finds_reads_and_cancels_a_hung_item() {
    let env = TestEnv::new();
    let shop = Shop::start(&env, &["zone;zone=a"]);
    let script = "echo solving $1; [ $1 != 7 ] || sleep 600";
    let run = [
        "batch",
        "run",
        "--socket",
        "control-1.sock",
        "--name",
        "sweep",
        "--range",
        "1..9",
        "-d",
        "--cores",
        "0.5",
    ];
    env.run(&[&run[..], &["--", "sh", "-c", script, "sh"]].concat()).exits_with(0);
    let mut browser = Browser::start();
    browser.open(&shop.link);
    browser.wait_for_text("reserved");
    browser.click("link", "sweep");
    browser.wait_for_text("9 attempts, 0 failed, 1 running");
    browser.wait_for_text("Stragglers");
    browser.click("link", "Item 7");
    browser.wait_for_text("solving 7");
    assert_eq!(browser.unnamed(), [""; 0]);
    browser.click("button", "Cancel item…");
    browser.click("button", "Cancel item");
    browser.wait_for_text("Cancelled item 7.");
    browser.wait_for_text("8 succeeded, 1 failed");
    browser.wait_for_text("Download 7.stdout (10 B)");
    assert!(browser.errors.is_empty(), "{:?}", browser.errors);
}

/// A schedule whose pipeline fails in its second step.
const LEAP: &str = r#"
name = "leap"
every = "30 2 29 feb *"
tz = "Europe/Berlin"
steps.make = { range = "1..2", command = ["sh", "-c", "echo $1", "sh"] }
steps.check = { each = "make", command = ["sh", "-c", "exit 3", "sh", "{in}"] }
steps.report = { after = ["make", "check"], command = ["sh", "-c", "true"] }
"#;

#[test]
#[ignore = "needs: chromium"]
fn user_runs_a_schedule_and_finds_the_failed_step_of_its_pipeline() {
    let env = TestEnv::new();
    let shop = Shop::start(&env, &["zone;zone=a"]);
    std::fs::write(env.path("leap.toml"), LEAP).unwrap();
    shop.control.cli(&["schedule", "apply", "leap.toml"]).exits_with(0);
    let mut browser = Browser::start();
    browser.open(&shop.link);
    browser.click("link", "Schedules");
    browser.click("link", "leap");
    browser.wait_for_text("-02-29 02:30");
    browser.click("button", "Run now");
    browser.wait_for_text("Acknowledge");
    assert_eq!(browser.unnamed(), [""; 0]);
    browser.click("link", "Overview");
    browser.click("link", "phalanx schedule describe leap");
    browser.wait_for_text("manual run");
    browser.evaluate("document.querySelector('main tbody a').click()");
    browser.wait_for_text("upstream-failed");
    browser.wait_for_text("2 failed items in check");
    let graph =
        "['.step', '.step.bad', '.arrows g'].map((it) => document.querySelectorAll(it).length).join()";
    assert_eq!(browser.evaluate(graph), "3,2,3");
    assert_eq!(browser.unnamed(), [""; 0]);
    browser.set_window(400, 900, true);
    let fits =
        "document.documentElement.scrollWidth <= 400 && document.querySelector('.step').offsetWidth > 250";
    eventually("the graph fits a phone", || (browser.evaluate(fits) == true).then_some(()));
    browser.click("link", "check");
    browser.wait_for_text("Items from");
    assert!(browser.errors.is_empty(), "{:?}", browser.errors);
}

#[test]
#[ignore = "needs: chromium"]
fn rows_do_not_move_under_the_pointer() {
    let env = TestEnv::new();
    let shop = Shop::start(&env, &["zone;zone=a"]);
    let (first, second) = (shop.run("worker-1", "exec sleep 600"), shop.run("worker-1", "exec sleep 601"));
    let mut browser = Browser::start();
    browser.open(&shop.link);
    browser.click("link", "Tasks");
    browser.wait_for_text("2 tasks");
    browser.hover("link", &short(&second));
    shop.control.cli(&["task", "kill", &first]).exits_with(0);
    browser.wait_for_text("1 removed: refresh list");
    assert!(browser.text().contains("exec sleep 600"), "the row must stay until the user refreshes the list");
    browser.click("button", "1 removed: refresh list");
    eventually("the row is gone", || (!browser.text().contains("exec sleep 600")).then_some(()));
    assert!(browser.text().contains("exec sleep 601"));
}

#[test]
#[ignore = "needs: chromium"]
fn controls_have_accessible_names_and_untrusted_text_is_escaped() {
    let env = TestEnv::new();
    let shop = Shop::start(&env, &["<b>bold</b>"]);
    shop.apply_web();
    shop.control.cli(&["publish", "deploy", MARKUP]).exits_with(0);
    let task = shop.run("worker-1", &format!("echo \"{MARKUP}\"; exec sleep 600"));
    let mut browser = Browser::start();
    browser.open(&shop.link);
    browser.wait_for_text(MARKUP);
    browser.click("link", "Nodes");
    browser.wait_for_text("<b>bold</b>");
    for page in PAGES {
        browser.click("link", page);
        eventually("the page is shown", || {
            browser.text().starts_with(if page == "Overview" { "media" } else { page }).then_some(())
        });
        assert_eq!(browser.unnamed(), [""; 0], "on the page {page}");
    }
    for (list, one) in [("Nodes", "worker-1"), ("Jobs", "shop/web"), ("Tasks", &short(&task))] {
        browser.click("link", list);
        browser.click("link", one);
        eventually("the page is shown", || browser.text().starts_with(&format!("{list}\n")).then_some(()));
        assert_eq!(browser.unnamed(), [""; 0], "on the details page of {one}");
    }
    browser.wait_for_text(MARKUP);
    let injected = browser
        .evaluate("document.title == 'obeyed' || document.querySelectorAll('main img, main b').length > 0");
    assert_eq!(injected, false);
    assert!(browser.errors.is_empty(), "{:?}", browser.errors);
}
