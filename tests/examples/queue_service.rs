//! The example service, as three processes.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use phalanx::Secret;
use test_kit::{Process, free_port, within};
use tests::DEADLINE;

use super::http::request;

struct Service<'a> {
    directory: &'a Path,
    secret: String,
    http: [u16; 3],
    listen: [String; 3],
}

impl Service<'_> {
    fn start(&self, instance: usize, release: &str) -> Process {
        let mut command = Command::new(env!("CARGO_BIN_EXE_program-examples"));
        command.current_dir(self.directory).envs([
            ("EXAMPLE", "queue_service"),
            ("SECRET", &self.secret),
            ("NAME", &format!("web-{instance}")),
            ("DATA", &format!("web-{instance}.redb")),
            ("HTTP", &format!("127.0.0.1:{}", self.http[instance])),
            ("LISTEN", &self.listen[instance]),
            ("PEERS", &self.listen.join(",")),
            ("INSTANCES", "3"),
            ("RELEASE", release),
        ]);
        Process::logged(&mut command, self.directory.join(format!("web-{instance}.log"))).unwrap()
    }

    fn wait_until_ready(&self) {
        for port in self.http {
            within(DEADLINE, "the instance is ready", || request(port, "GET", "/ready", ""));
        }
    }

    /// Tries the instances in turn, as a load balancer would.
    fn any(&self, first: usize, method: &str, path: &str, body: &str) -> Result<String, String> {
        let mut responses = (first..first + 3).map(|turn| request(self.http[turn % 3], method, path, body));
        responses
            .find(Result::is_ok)
            .unwrap_or_else(|| Err(format!("no instance has served {method} {path}")))
    }

    fn wait_for(&self, path: &str, start: &str) {
        within(DEADLINE, &format!("{path} is {start}"), || {
            self.any(0, "GET", path, "")
                .and_then(|state| if state.starts_with(start) { Ok(()) } else { Err(state) })
        });
    }

    /// Returns how often each line is in the logs.
    fn lines(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for instance in 0..3 {
            let log = std::fs::read_to_string(self.directory.join(format!("web-{instance}.log"))).unwrap();
            log.lines().for_each(|line| *counts.entry(line.to_owned()).or_default() += 1);
        }
        counts
    }
}

/// Ends the load, also if the test panics.
struct Load<'a>(&'a AtomicBool);

impl Drop for Load<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "slow: restarts every node of a cluster in real time"]
fn rolling_deploy_of_a_new_class_version_runs_every_report_once() {
    let directory = tempfile::tempdir().unwrap();
    let service = Service {
        directory: directory.path(),
        secret: Secret::random().expose().to_string(),
        http: [(); 3].map(|()| free_port()),
        listen: [(); 3].map(|()| format!("127.0.0.1:{}", free_port())),
    };
    let mut instances = [0, 1, 2].map(|instance| service.start(instance, "1"));
    service.wait_until_ready();

    // Each client keeps one report in flight, and together they keep most slots busy.
    let is_loaded = AtomicBool::new(true);
    let paths = Mutex::new(Vec::new());
    let client = |number: usize| {
        for round in (0..).take_while(|_| is_loaded.load(Ordering::Relaxed)) {
            let order = format!("/reports/{number}-{round}");
            let path = service.any(number + round, "POST", &order, "40").unwrap();
            service.wait_for(&path, "done: 40 pages");
            paths.lock().unwrap().push(path);
        }
    };
    std::thread::scope(|scope| {
        let _load = Load(&is_loaded);
        for number in 0..8 {
            scope.spawn(move || client(number));
        }

        for (number, instance) in instances.iter_mut().enumerate() {
            within(DEADLINE, "the instance runs a report", || {
                let log = instance.log();
                log.matches("started").count() > log.matches("finished").count()
            });
            instance.signal("TERM").unwrap();
            assert!(instance.wait_for_exit(DEADLINE).unwrap().success());

            *instance = service.start(number, "2");
            service.wait_until_ready();
        }
    });

    let paths = paths.into_inner().unwrap();
    let lines = service.lines();
    assert!(["/v1/", "/v2/"].iter().all(|version| paths.iter().any(|path| path.starts_with(version))));
    for path in &paths {
        let runs = ["started", "finished"].map(|event| lines.get(&format!("{event} {path}")));
        assert_eq!(runs, [Some(&1); 2], "{path}");
    }
    assert_eq!(lines.keys().filter(|line| line.starts_with("started")).count(), paths.len());

    // Keys, progress, cancellation and a final failure work through every instance.
    let path = service.any(0, "POST", "/reports/long", "100000").unwrap();
    assert_eq!(service.any(1, "POST", "/reports/long", "100000").unwrap(), path);
    service.wait_for(&path, "running: ");
    assert_eq!(service.any(2, "DELETE", &path, "").unwrap(), "cancelled");
    service.wait_for(&path, "cancelled");
    within(DEADLINE, "the handler cleans up", || service.lines().contains_key(&format!("gave up {path}")));

    let path = service.any(0, "POST", "/reports/empty", "0").unwrap();
    service.wait_for(&path, "failed: ");
    assert_eq!(service.lines()[&format!("started {path}")], 1);
}
