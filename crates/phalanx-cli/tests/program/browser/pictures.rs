//! Takes the screenshots for the dashboard guide, on a real cluster with a sample workload.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::agents::{Agent, Running, TestEnv, eventually, within};
use crate::browser::chromium::Browser;
use crate::browser::shop::{dashboard, data_worker, fragment, mqtt_client, run, worker};

/// The maximum size of a screenshot, so that the guide loads quickly.
const BYTES_MAX: usize = 80_000;

/// The minimum height of a screenshot, in pixels. Pages longer than `HEIGHT_MAX` are cropped.
const HEIGHT_MIN: u32 = 520;
const HEIGHT_MAX: u32 = 900;

/// How long to wait for the charts to collect enough samples.
const SAMPLING_TIMEOUT: Duration = Duration::from_secs(150);

/// A JavaScript function that reduces a PNG to a color palette.
const PALETTE: &str = include_str!("palette.js");

/// The pages that also get a screenshot on a phone, with the dark theme.
const NARROW: [&str; 4] = ["overview", "job", "batch", "frozen"];

const JOBS: [(&str, &str); 4] = [
    (
        "shop/web",
        "count = 4\nwhere = \"!gpu\"\n[process]\nprogram = \"sh\"\narguments = [\"-c\", \"echo open; exec sleep 3600\"]",
    ),
    (
        "shop/search",
        "count = 3\n[process]\nprogram = \"sh\"\narguments = [\"-c\", \"echo indexing; exec sleep 3600\"]",
    ),
    (
        "media/render",
        "count = 2\nwhere = \"gpu\"\n[process]\nprogram = \"sh\"\narguments = [\"-c\", \"echo out of paper; exit 7\"]",
    ),
    ("watch", "count = \"per-node\"\n[process]\nprogram = \"sh\"\narguments = [\"-c\", \"exec sleep 3600\"]"),
];

/// The script of the task whose log is shown. It prints some progress and then keeps a core slightly busy.
const FRAMES: &str = r#"for i in $(seq 40); do printf "\033[32mINFO\033[0m frame $i is encoded\n"
[ $((i % 13)) = 0 ] && echo "WARN frame $i is too dark" >&2; done
while seq 99999 | sort >/dev/null; do sleep 1; done"#;

/// The pipeline that is shown while it runs. The durations of its items vary.
const PIPELINE: &str = r#"
name = "weather"

[steps.convert]
range = "1..240"
command = ["sh", "-c", 'sleep 1.$(($1 * 37 % 100)); echo $1 >"$2"', "sh", "{}", "{out}"]
max-running = 7

[steps.analyse]
each = "convert"
command = ["sh", "-c", 'n=$(cat "$1"); sleep $((1 + n % 2)).$((n * 61 % 100)); echo $n', "sh", "{in}"]

[steps.report]
after = ["analyse"]
command = ["sh", "-c", 'cat "$1"/analyse/*', "sh", "{inputs}"]
"#;

/// Schedules, each with the exit code of its runs.
const SCHEDULES: [(&str, &str, u8); 3] =
    [("backup", "30 2 * * *", 0), ("invoices", "0 6 1 * *", 3), ("mirror", "15m", 0)];

/// A cluster of three control nodes and six workers.
struct DemoCluster {
    controls: Vec<Agent>,
    workers: Vec<Agent>,
    _subscriber: Running,
}

impl DemoCluster {
    fn start(env: &TestEnv) -> Self {
        let first = env.agent("control-1", &["--zone", "a", "--mqtt", "127.0.0.1:0", "--mqtt-open"]);
        let listen = first.listen();
        let others = [("control-2", "b"), ("control-3", "c")];
        let others = others.map(|(name, zone)| env.agent(name, &["--zone", zone, "--discover", &listen]));
        let controls: Vec<Agent> = [first].into_iter().chain(others).collect();
        let workers = (1..=6).map(|number| {
            let zone = ["a", "b", "c"][number % 3];
            let more = if number % 4 == 0 { ",gpu" } else { "" };
            let (name, labels) = (format!("worker-{number}"), format!("zone;zone={zone}{more}"));
            data_worker(env, &name, &listen, &["--labels", &labels])
        });
        let workers: Vec<Agent> = workers.collect();
        workers.iter().for_each(Agent::wait_until_ready);
        let subscribe = ["topic", "sub", "plant/+/heat", "--socket", "control-2.sock"];
        let subscriber = env.start(&subscribe, Stdio::null());
        Self { controls, workers, _subscriber: subscriber }
    }

    /// Starts the sample workload, and returns the name of the task whose log is shown.
    fn start_workload(&self, env: &TestEnv) -> String {
        let control = &self.controls[0];
        for (name, spec) in JOBS {
            fs::write(env.path("job.toml"), format!("name = \"{name}\"\n{spec}\n")).unwrap();
            control.cli(&["job", "apply", "job.toml"]).exits_with(0);
        }
        control.cli(&["data", "create", "photos", "--spread", "zone"]).exits_with(0);
        control.cli(&["data", "create", "metrics", "--copies", "2", "--keep", "30d"]).exits_with(0);
        for name in ["2026/may/harbour.jpg", "2026/june/market.jpg", "cover.jpg", "index.json"] {
            fs::write(env.path("object"), name.repeat(20_000)).unwrap();
            let put = || control.cli(&["data", "put", &format!("photos/{name}"), "object"]);
            eventually("the set accepts writes", || (put().code == 0).then_some(()));
        }
        control.cli(&["job", "scale", "shop/web", "6"]).exits_with(0);
        for heat in ["20.5", "21", "21.5"] {
            control.cli(&["topic", "pub", "plant/7/heat", heat, "--retain"]).exits_with(0);
        }
        control.cli(&["publish", "shift-change", "night"]).exits_with(0);
        let task = run(env, "worker-2", FRAMES);
        eventually("the jobs are running", || {
            let jobs = control.cli(&["job", "ls", "-o", "json"]).json();
            let runs = |name: &str, count: u64| {
                jobs.as_array().unwrap().iter().any(|job| job["name"] == name && job["running"] == count)
            };
            (runs("shop/web", 6) && runs("shop/search", 3)).then_some(())
        });
        task
    }
}

/// Sets the window's height to that of the page, between `HEIGHT_MIN` and `HEIGHT_MAX`.
fn fit(browser: &mut Browser, width: u32, is_dark: bool) {
    browser.set_window(width, HEIGHT_MIN, is_dark);
    let height = browser.evaluate("document.documentElement.scrollHeight").as_u64().unwrap();
    browser.set_window(width, u32::try_from(height).unwrap().min(HEIGHT_MAX), is_dark);
}

/// Takes a screenshot, and saves it with as many colours as fit in a file smaller than `BYTES_MAX`.
fn save_screenshot(browser: &mut Browser, packer: &mut Browser, file: &Path) {
    let picture = browser.screenshot();
    let packed = [(128, 30), (48, 150), (24, 400), (12, 800)].into_iter().map(|(colours, apart)| {
        let bytes: Value =
            packer.evaluate(&format!("({})({}, {colours}, {apart})", PALETTE.trim(), json!(picture)));
        serde_json::from_value::<Vec<u8>>(bytes).unwrap()
    });
    let small = packed.into_iter().find(|bytes| bytes.len() < BYTES_MAX);
    fs::write(file, small.expect("a reduced palette brings the screenshot under the size limit")).unwrap();
}

#[test]
#[ignore = "by hand: writes the screenshots of docs/guides/dashboard.md; needs: chromium"]
fn take_screenshots_for_the_dashboard_guide() {
    let env = TestEnv::new();
    let cluster = DemoCluster::start(&env);
    let task = cluster.start_workload(&env);
    let (_dashboard, link) = dashboard(&env, "control-1.sock");
    let (mut browser, mut packer) = (Browser::start(), Browser::start());
    browser.open(&link);
    browser.wait_for_text("Latest events");
    cluster.controls[0].cli(&["node", "standby", "worker-5"]).exits_with(0);
    let _clients =
        ["boiler-1", "boiler-2", "gate", "sensor-7"].map(|id| mqtt_client(&cluster.controls[0], id));
    // A task's charts fill while its page is open.
    browser.visit(&fragment("task", "task", &task));
    within(SAMPLING_TIMEOUT, "the charts have a minute of samples", || {
        let points = browser.evaluate("document.querySelector('.line')?.getAttribute('d').split('L').length");
        (points.as_u64() >= Some(30)).then_some(())
    });
    let pages = [
        ("task", fragment("task", "task", &task), "frame 40"),
        ("metrics", "#/metrics".to_owned(), "Memory"),
        ("overview", "#/".to_owned(), "to see each instance"),
        ("nodes", "#/nodes".to_owned(), "9 nodes"),
        ("node", fragment("node", "name", "worker-2"), "frame $i"),
        ("tasks", "#/tasks".to_owned(), "echo open"),
        ("jobs", "#/jobs".to_owned(), "4 jobs"),
        ("job", fragment("job", "name", "media/render"), "Last ended attempts"),
        ("placement", "#/placement?where=zone%3Da".to_owned(), "The next task"),
        ("versions", fragment("job", "name", "shop/web") + "&tab=versions", "Roll back"),
        ("clients", "#/clients".to_owned(), "sensor-7"),
        ("topics", "#/topics".to_owned(), "plant/+/heat"),
        ("discovery", "#/discovery".to_owned(), "control-3"),
    ];
    save_pages(&mut browser, &mut packer, &pages);
    cluster.workers[5].signal(Signal::KILL);
    eventually("the worker is missed", || browser.text_of(".bar").contains("not connected").then_some(()));
    let pages = [
        ("set", fragment("set", "name", "photos"), "unreachable"),
        ("data", "#/data".to_owned(), "under-replicated"),
    ];
    save_pages(&mut browser, &mut packer, &pages);
    browser.visit("#/nodes");
    browser.wait_for_text("worker-6");
    cluster.controls[0].signal(Signal::STOP);
    browser.wait_for_banner("is not responding");
    save_pages(&mut browser, &mut packer, &[("frozen", "#/nodes".to_owned(), "9 nodes")]);
}

#[test]
#[ignore = "by hand: writes screenshots of docs/guides/dashboard.md, one of which the README shows; needs: chromium"]
fn take_screenshots_of_a_pipeline_and_schedules() {
    let env = TestEnv::new();
    let control = env.agent("control-1", &[]);
    let start =
        |number| worker(&env, &format!("worker-{number}"), &control.listen(), &["--resources", "cores=3"]);
    let workers = [1, 2, 3, 4].map(start);
    workers.iter().for_each(Agent::wait_until_ready);
    for (name, every, code) in SCHEDULES {
        let command = format!("command = ['sh', '-c', 'exit {code}']");
        let file = format!("name = '{name}'\nevery = '{every}'\ntz = 'Europe/Berlin'\n{command}\n");
        fs::write(env.path("schedule.toml"), file).unwrap();
        control.cli(&["schedule", "apply", "schedule.toml"]).exits_with(0);
        control.cli(&["schedule", "run", name]).exits_with(0);
    }
    let (_dashboard, link) = dashboard(&env, "control-1.sock");
    let (mut browser, mut packer) = (Browser::start(), Browser::start());
    browser.open(&link);
    browser.wait_for_text("Latest events");
    fs::write(env.path("weather.toml"), PIPELINE).unwrap();
    control.cli(&["batch", "run", "--file", "weather.toml", "--detach"]).exits_with(0);
    within(SAMPLING_TIMEOUT, "a third of the items have passed both steps", || {
        let step = control.cli(&["batch", "describe", "weather:analyse", "-o", "json"]).json();
        (step["succeeded"].as_u64() >= Some(80)).then_some(())
    });
    let pages = [
        ("batch", fragment("batch", "name", "weather"), "Timeline of the last"),
        ("schedules", "#/schedules".to_owned(), "invoices"),
    ];
    save_pages(&mut browser, &mut packer, &pages);
}

/// Saves a screenshot of each page, given by its name, its URL fragment and a text to wait for.
fn save_pages(browser: &mut Browser, packer: &mut Browser, pages: &[(&str, String, &str)]) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/guides/dashboard");
    fs::create_dir_all(&dir).unwrap();
    for (name, fragment, text) in pages {
        browser.visit(fragment);
        eventually(&format!("the page {name} is shown"), || {
            let contents = browser.contents();
            (contents.contains(text) && !contents.contains("Loading…") && !contents.contains("Checking"))
                .then_some(())
        });
        let sizes = [(1_400, false), (400, true)];
        for &(width, is_dark) in &sizes[..=usize::from(NARROW.contains(name))] {
            fit(browser, width, is_dark);
            save_screenshot(browser, packer, &dir.join(format!("{name}-{width}.png")));
        }
    }
    assert!(!browser.errors.iter().any(|error| error.contains("exceptionDetails")), "{:?}", browser.errors);
}
