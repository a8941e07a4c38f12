//! `cargo xtask python`: checks the Python package as users get it. Installs it with the debug executable
//! in a virtual environment, and runs pytest there. With `--lint`, runs ruff and mypy instead.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use crate::Workspace;
use crate::cargo::{BUILD_PROGRAM, cargo, run as execute};
use crate::interpreters::Version;

/// The directory of the Python package, relative to the workspace root.
const PYTHON_PACKAGE: &str = "crates/phalanx-python";

/// The packages that the checks need, relative to the Python package.
const REQUIREMENTS: &str = "tests/requirements.txt";

/// The executable that runs the Rust examples. The build of the Rust tests includes it.
const EXAMPLES: &str = "program-examples";

/// The tests of [`Suite::Oldest`], and the requirements that they need.
const SHORT_TESTS: &str = "tests/test_import.py";
const SHORT_REQUIREMENTS: [&str; 4] = ["cloudpickle", "hatchling", "pytest", "uv"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Suite {
    /// All tests, or the lints, on the newest available Python.
    Complete,
    /// An import and a call, on the oldest supported Python.
    Oldest,
}

impl Suite {
    /// Returns the environments in which the suite can run, best first.
    fn environments(self, Workspace { root, target, .. }: &Workspace) -> Vec<Environment> {
        let (name, versions) = match self {
            Self::Complete => ("python-package", Version::newest_first().collect()),
            Self::Oldest => ("python-oldest", vec![Version::OLDEST]),
        };

        let environment = |version| Environment {
            version,
            directory: target.join(format!("{name}-{version}")),
            requirements: root.join(PYTHON_PACKAGE).join(REQUIREMENTS),
        };
        versions.into_iter().map(environment).collect()
    }

    fn prepared(self, workspace: &Workspace) -> Option<Environment> {
        self.environments(workspace).into_iter().find(Environment::is_current)
    }

    /// Prepares the suite's environment, and returns it.
    fn environment(self, workspace: &Workspace) -> Result<Environment, String> {
        self.prepare(workspace);
        self.prepared(workspace).ok_or_else(|| {
            "cannot create a virtual environment: run `cargo xtask install-tools`, which installs Python"
                .to_owned()
        })
    }

    /// Returns the version on which the suite will run, if [`prepare`](Self::prepare) has succeeded.
    pub(crate) fn version(self, workspace: &Workspace) -> Option<Version> {
        self.prepared(workspace).map(|environment| environment.version)
    }

    /// Creates the best virtual environment that this machine allows, unless it is current. Failures are only printed.
    pub(crate) fn prepare(self, workspace: &Workspace) {
        for environment in self.environments(workspace) {
            if environment.is_current() {
                return;
            }
            let Some(python) = environment.version.interpreter(&workspace.target) else { continue };
            match environment.create(self, &python) {
                Ok(()) => return,
                Err(error) => println!("<== python {}: {error}\n", environment.version),
            }
        }
    }
}

/// A virtual environment in the target directory.
struct Environment {
    version: Version,
    directory: PathBuf,
    requirements: PathBuf,
}

impl Environment {
    fn create(&self, suite: Suite, python: &Path) -> Result<(), String> {
        println!("==> python {}: pip install from {PYTHON_PACKAGE}/{REQUIREMENTS}", self.version);
        execute(Command::new(python).args(["-m", "venv", "--clear"]).arg(&self.directory))?;

        let mut install = self.pip_install();
        match suite {
            Suite::Complete => install.arg("--requirement"),
            Suite::Oldest => install.args(SHORT_REQUIREMENTS).arg("--constraint"),
        };
        execute(install.arg(&self.requirements))?;

        let copied = fs::copy(&self.requirements, self.installed());
        copied.map(drop).map_err(|error| format!("cannot write {}: {error}", self.installed().display()))
    }

    /// The copy of the requirements that marks a complete installation.
    fn installed(&self) -> PathBuf {
        self.directory.join("requirements.txt")
    }

    fn is_current(&self) -> bool {
        let read = |path: &Path| fs::read(path).ok();
        self.python().exists()
            && read(&self.installed()).is_some_and(|it| Some(it) == read(&self.requirements))
    }

    fn python(&self) -> PathBuf {
        self.directory.join("bin/python")
    }

    fn module(&self, arguments: &str) -> Command {
        let mut command = Command::new(self.python());
        command.arg("-m").args(arguments.split(' '));
        // These would select other code than the wheel's.
        command.env_remove("PYTHONPATH").env_remove("PHALANX_PROGRAM");
        // Pip compiles nothing, so each new interpreter would otherwise compile scikit-learn again.
        command.env_remove("PYTHONDONTWRITEBYTECODE");
        command
    }

    fn pip_install(&self) -> Command {
        self.module("pip install --quiet --disable-pip-version-check --no-compile")
    }
}

/// Runs the checks. The arguments after the optional `--no-build` and `--oldest` go to pytest.
pub(crate) fn run(mut arguments: &[String]) -> Result<ExitCode, String> {
    let mut builds = true;
    let mut suite = Suite::Complete;
    while let [first, rest @ ..] = arguments {
        match first.as_str() {
            "--no-build" => builds = false,
            "--lint" => return lint(&Workspace::load()?),
            "--oldest" => suite = Suite::Oldest,
            _ => break,
        }
        arguments = rest;
    }

    let workspace = Workspace::load()?;
    let package = workspace.root.join(PYTHON_PACKAGE);
    if builds {
        execute(cargo(&workspace.root).args(BUILD_PROGRAM.split(' ')).args(["--bin", EXAMPLES]))?;
    }
    let [program, example] = ["phalanx", EXAMPLES].map(|name| workspace.target.join("debug").join(name));
    if let Some(missing) = [&program, &example].into_iter().find(|path| !path.exists()) {
        return Err(format!("{} is missing: run `cargo xtask python`, which builds it", missing.display()));
    }

    let environment = suite.environment(&workspace)?;
    println!("==> python: testing on Python {}", environment.version);

    // Compressing the debug executable would take long, so the wheel has a placeholder.
    let mut install = environment.pip_install();
    install.args(["--no-deps", "--force-reinstall", "--no-build-isolation"]).arg(&workspace.root);
    execute(install.env("PHALANX_WHEEL_PROGRAM", "/bin/sh"))?;
    let installed = environment.directory.join("bin/phalanx");
    let replaced = fs::remove_file(&installed).and_then(|()| fs::copy(&program, &installed));
    replaced.map_err(|error| format!("cannot replace {}: {error}", installed.display()))?;
    execute(environment.module("pip check --disable-pip-version-check").current_dir(&package))?;

    let mut pytest = environment.module("pytest --quiet -rfEs --durations 5");
    if suite == Suite::Oldest {
        pytest.arg(SHORT_TESTS);
    }
    execute(pytest.args(arguments).env("EXAMPLES_PROGRAM", example).current_dir(&package))?;
    Ok(ExitCode::SUCCESS)
}

fn lint(workspace: &Workspace) -> Result<ExitCode, String> {
    let environment = Suite::Complete.environment(workspace)?;
    execute(environment.module("ruff check --no-cache crates tests").current_dir(&workspace.root))?;

    let mut mypy = environment.module("mypy --cache-dir");
    execute(
        mypy.arg(environment.directory.join("mypy-cache")).current_dir(workspace.root.join(PYTHON_PACKAGE)),
    )?;
    Ok(ExitCode::SUCCESS)
}
