//! A test executable that cargo has built: lists its tests, and runs some of them as `cargo test` would.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command as Process, Stdio};
use std::{env, io};

use serde::Deserialize;
use test_kit::{CommandOutput, TestDirectory, set_home};

use super::supervisor::Supervisor;
use super::tally::Tally;
use crate::workspace::Target;

/// Names the `phalanx` executable for the package `tests`, which would otherwise ask cargo to build it.
const PROGRAM_VARIABLE: &str = "PHALANX_TEST_PROGRAM";

#[derive(Debug, Clone)]
pub(crate) struct Executable {
    /// The name of the package's directory, which equals that of the package.
    pub(super) package: String,
    /// The package, and the target of an integration test, such as `phalanx-cli program`.
    pub(super) name: String,
    /// Whether the target is in a `tests` directory. Such tests run the longest.
    pub(super) is_integration_test: bool,
    path: PathBuf,
    /// The directory of the package, in which its tests run.
    directory: PathBuf,
}

/// A line of cargo's JSON output that reports a compiled target.
#[derive(Deserialize)]
struct Artifact {
    manifest_path: PathBuf,
    target: Target,
    profile: Profile,
    executable: PathBuf,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

/// The result of running some tests of an executable.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) output: String,
    /// Why the run has failed, if it has.
    pub(crate) result: Result<(), String>,
}

impl Executable {
    /// Builds the tests that the arguments in `selection` select. `cargo` is a command without arguments.
    pub(crate) fn build(mut cargo: Process, selection: &str) -> Result<Vec<Self>, String> {
        cargo.args(["test", "--no-run", "--message-format=json-render-diagnostics"]);
        cargo.args(selection.split_whitespace()).stderr(Stdio::inherit());
        let output = cargo.output().map_err(|error| format!("cannot run cargo: {error}"))?;
        if !output.status.success() {
            return Err("the tests do not compile".to_owned());
        }

        let messages = String::from_utf8_lossy(&output.stdout);
        let artifacts = messages.lines().filter_map(|line| serde_json::from_str::<Artifact>(line).ok());
        Ok(artifacts.filter(|artifact| artifact.profile.test).map(Self::from).collect())
    }

    /// Returns the name of each test, with the reason if it is ignored.
    pub(crate) fn tests(&self) -> Result<BTreeMap<String, Option<String>>, String> {
        let mut tests: BTreeMap<_, _> = self.list(&[])?.into_iter().map(|name| (name, None)).collect();
        let ignored = self.list(&["--ignored"])?;
        if ignored.is_empty() {
            return Ok(tests);
        }

        // Only a run prints the reasons. This one selects nothing but ignored tests, and so executes none.
        let output =
            CommandOutput::of(Process::new(&self.path).arg("--exact").args(&ignored))?.with_code(0)?;
        for name in ignored {
            let prefix = format!("test {name} ... ignored, ");
            let reason = output.out.lines().find_map(|line| line.strip_prefix(&prefix));
            tests.insert(name, Some(reason.unwrap_or_default().to_owned()));
        }
        Ok(tests)
    }

    fn list(&self, flags: &[&str]) -> Result<Vec<String>, String> {
        let output = CommandOutput::of(Process::new(&self.path).arg("--list").args(flags))?.with_code(0)?;
        Ok(output.out.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    }

    /// Runs exactly `tests`, on the threads of one process.
    ///
    /// The process gets its own temporary directory and an empty home directory. Under plain `cargo test` it would have
    /// the user's home directory, so the run fails if a test writes there.
    pub(crate) fn run(&self, tests: &[String], threads: usize, supervisor: &Supervisor) -> Run {
        self.try_run(tests, threads, supervisor).unwrap_or_else(|error| Run {
            output: String::new(),
            result: Err(format!("cannot run {}: {error}", self.path.display())),
        })
    }

    fn try_run(&self, tests: &[String], threads: usize, supervisor: &Supervisor) -> io::Result<Run> {
        let scratch = shared_temporary_directory()?;
        let home = scratch.path().join("home");
        fs::create_dir(&home)?;

        // A pipe would stay open for as long as any daemon that a test has left behind.
        let log_path = scratch.path().join("log");
        let log = File::options().create(true).append(true).open(&log_path)?;

        let mut process = supervisor.command(&self.path, Some(scratch.path()));
        process.arg(format!("--test-threads={threads}")).args(["--include-ignored", "--exact"]).args(tests);
        process.current_dir(&self.directory).env("CARGO_MANIFEST_DIR", &self.directory);
        set_home(process.env("TMPDIR", scratch.path()), &home);
        keep_toolchain(&mut process);
        if env::var_os(PROGRAM_VARIABLE).is_none() {
            process.env(PROGRAM_VARIABLE, self.program());
        }

        let mut result = supervisor.wait(process.stdout(log.try_clone()?).stderr(log).spawn()?)?;
        if let Some(entry) = fs::read_dir(&home)?.flatten().next() {
            let name = entry.file_name();
            result =
                result.and(Err(format!("a test has written ~/{}; give it its own HOME", name.display())));
        }
        Ok(Run { output: String::from_utf8_lossy(&fs::read(log_path)?).into_owned(), result })
    }

    /// Returns the path of the `phalanx` executable that was built with these tests, which are in `deps`.
    fn program(&self) -> PathBuf {
        // A test is in PROFILE/build/PACKAGE/HASH/out.
        self.path.ancestors().nth(5).unwrap_or(&self.path).join("phalanx")
    }
}

/// Lets a process with another `HOME` find the user's toolchain and crates, because some tests run cargo or rustc.
fn keep_toolchain(process: &mut Process) {
    let Some(home) = env::home_dir() else { return };
    for (name, default) in [("CARGO_HOME", ".cargo"), ("RUSTUP_HOME", ".rustup")] {
        if env::var_os(name).is_none() {
            process.env(name, home.join(default));
        }
    }
}

/// Creates a directory that all users can write to, like `/tmp`, because some tests run programs as another user.
fn shared_temporary_directory() -> io::Result<TestDirectory> {
    let directory = TestDirectory::new();
    #[cfg(unix)]
    fs::set_permissions(&directory, std::os::unix::fs::PermissionsExt::from_mode(0o1777))?;
    Ok(directory)
}

impl From<Artifact> for Executable {
    fn from(Artifact { mut manifest_path, target, executable, .. }: Artifact) -> Self {
        manifest_path.pop();
        let package = manifest_path.file_name().unwrap_or_default().display().to_string();
        let is_integration_test = target.kind == ["test"];
        let name = if is_integration_test { format!("{package} {}", target.name) } else { package.clone() };
        Self { package, name, is_integration_test, path: executable, directory: manifest_path }
    }
}

impl Run {
    /// Returns those of `tests` that have not passed: they have failed, or the process has ended without their result.
    pub(crate) fn not_passed<'a>(&self, tests: &'a [String]) -> Vec<&'a String> {
        let passed: Vec<&str> = self.output.lines().filter_map(passed_test).collect();
        tests.iter().filter(|name| !passed.contains(&name.as_str())).collect()
    }

    /// Returns the counts in the executable's last line, or `None` if it has ended early.
    pub(super) fn tally(&self) -> Option<Tally> {
        self.output.lines().rfind(|line| line.starts_with("test result: ")).map(Tally::of_line)
    }

    /// Returns the output without the lines of the tests that have passed.
    pub(crate) fn failures(&self) -> String {
        self.output.lines().filter(|line| passed_test(line).is_none()).flat_map(|line| [line, "\n"]).collect()
    }
}

fn passed_test(line: &str) -> Option<&str> {
    let name = line.strip_prefix("test ")?.strip_suffix(" ... ok")?;
    Some(name.trim_end_matches(" - should panic"))
}

#[cfg(all(test, unix))]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Workspace;

    const SOURCE: &str = r#"
        #[test] fn passes() {}
        #[test] fn fails() { panic!("wrong answer") }
        #[test] fn hangs() { loop { std::thread::park() } }
        #[test] fn litters() { std::fs::write(std::env::home_dir().unwrap().join("litter"), "").unwrap() }
        #[test] #[ignore = "needs: root"] #[should_panic] fn with_reason() { panic!() }
        #[test] #[ignore] fn without_reason() {}"#;

    #[test]
    fn tests_of_a_real_executable_are_listed_and_judged() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("a.rs"), SOURCE).unwrap();
        let compiled = Process::new("rustc").args(["--test", "a.rs"]).current_dir(&directory).status();
        assert!(compiled.unwrap().success());
        let executable = Executable {
            package: "a".to_owned(),
            name: "a".to_owned(),
            is_integration_test: false,
            path: directory.path().join("a"),
            directory: directory.path().to_owned(),
        };

        let tests = executable.tests().unwrap();
        let reasons = ["passes", "with_reason", "without_reason"].map(|name| tests[name].as_deref());
        assert_eq!((tests.len(), reasons), (6, [None, Some("needs: root"), Some("")]));

        let workspace = Workspace::load().unwrap();
        let run = |names: &str, seconds| {
            let names: Vec<String> = names.split(' ').map(str::to_owned).collect();
            let timeout = Some(Duration::from_secs(seconds));
            let supervisor = Supervisor::new(&workspace, "executable self-test", timeout).unwrap();
            let run = executable.run(&names, 2, &supervisor);
            (run.not_passed(&names).into_iter().cloned().collect::<Vec<_>>(), run)
        };

        let (not_passed, passing) = run("passes with_reason", 60);
        assert!(not_passed.is_empty() && passing.result.is_ok(), "{passing:?}");
        assert_eq!(passing.tally(), Some(Tally { passed: 2, failed: 0, skipped: 0 }));

        let (not_passed, failing) = run("passes fails", 60);
        assert_eq!(not_passed, ["fails"]);
        assert!(failing.result.is_err() && failing.failures().contains("wrong answer"), "{failing:?}");

        let (not_passed, hanging) = run("hangs", 1);
        assert_eq!(not_passed, ["hangs"]);
        assert!(hanging.result.unwrap_err().contains("still running"));

        assert!(run("litters", 60).1.result.unwrap_err().contains("~/litter"));
    }
}
