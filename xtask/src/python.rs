//! `cargo xtask python`: checks the Python package as users get it. Installs it with the debug executable
//! in a virtual environment, and runs ruff, mypy and pytest there.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use crate::Workspace;
use crate::cargo::{BUILD_PROGRAM, cargo, run as execute};

/// The directory of the Python package, relative to the workspace root.
const PYTHON_PACKAGE: &str = "crates/phalanx-python";

/// The packages that the checks need, relative to the Python package.
const REQUIREMENTS: &str = "tests/requirements.txt";

/// The virtual environment in the target directory.
struct Environment {
    directory: PathBuf,
    requirements: PathBuf,
}

impl Environment {
    fn of(Workspace { root, target, .. }: &Workspace) -> Self {
        let requirements = root.join(PYTHON_PACKAGE).join(REQUIREMENTS);
        Self { directory: target.join("python-package"), requirements }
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

/// Returns why the checks cannot run, if [`prepare`] has not succeeded.
pub(crate) fn missing_prerequisite(workspace: &Workspace) -> Option<&'static str> {
    (!Environment::of(workspace).is_current()).then_some(
        "ruff, mypy and pytest are not installed (they need Python 3.10 or later with venv and pip)",
    )
}

/// Creates the virtual environment with the tools and the tests' dependencies, unless it is current.
pub(crate) fn prepare(workspace: &Workspace) -> Result<(), String> {
    let environment = Environment::of(workspace);
    if environment.is_current() {
        return Ok(());
    }
    println!("==> python: pip install --requirement {PYTHON_PACKAGE}/{REQUIREMENTS}");
    execute(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&environment.directory))?;
    execute(environment.pip_install().arg("--requirement").arg(&environment.requirements))?;
    let copied = fs::copy(&environment.requirements, environment.installed());
    copied.map(drop).map_err(|error| format!("cannot write {}: {error}", environment.installed().display()))
}

/// Runs the checks. The arguments after an optional `--no-build` go to pytest.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let workspace = Workspace::load()?;
    let (environment, package) = (Environment::of(&workspace), workspace.root.join(PYTHON_PACKAGE));
    let rest = arguments.strip_prefix(&["--no-build".to_owned()]);
    if rest.is_none() {
        execute(cargo(&workspace.root).args(BUILD_PROGRAM.split(' ')).args(["--bin", "resize"]))?;
    }
    let [program, example] = ["phalanx", "resize"].map(|name| workspace.target.join("debug").join(name));
    if let Some(missing) = [&program, &example].into_iter().find(|path| !path.exists()) {
        return Err(format!("{} is missing: run `cargo xtask python`, which builds it", missing.display()));
    }
    prepare(&workspace)?;
    // Compressing the debug executable would take long, so the wheel has a placeholder.
    let mut install = environment.pip_install();
    install.args(["--no-deps", "--force-reinstall", "--no-build-isolation"]).arg(&workspace.root);
    execute(install.env("PHALANX_WHEEL_PROGRAM", "/bin/sh"))?;
    let installed = environment.directory.join("bin/phalanx");
    let replaced = fs::remove_file(&installed).and_then(|()| fs::copy(&program, &installed));
    replaced.map_err(|error| format!("cannot replace {}: {error}", installed.display()))?;
    execute(environment.module("pip check --disable-pip-version-check").current_dir(&package))?;
    execute(environment.module("ruff check --no-cache crates tests").current_dir(&workspace.root))?;
    let cache = environment.directory.join("mypy-cache");
    execute(environment.module("mypy --cache-dir").arg(cache).current_dir(&package))?;
    let mut pytest = environment.module("pytest --quiet --durations 5");
    execute(pytest.args(rest.unwrap_or(arguments)).env("RESIZE_EXAMPLE", example).current_dir(&package))?;
    Ok(ExitCode::SUCCESS)
}
