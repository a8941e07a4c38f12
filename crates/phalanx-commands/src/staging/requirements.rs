//! Pins Python requirements on the client, so that all workers install the same versions.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use phalanx_batch::BatchError;
use toml::{Table, Value};

use super::upload_paths::Root;
use super::uv_lock;
use super::warnings::WarningSink;
use crate::error::{invalid, storage_error, unreadable};
use crate::form::{BatchForm, FormError};

/// The minor versions of Python 3 that are tried, in order, as the oldest that a command's packages support.
const MINORS: std::ops::RangeInclusive<u32> = 10..=16;

/// The size of the requirements from which a command, whose size is limited, omits their hashes.
const HASHED_BYTES_MAX: usize = 128 << 10;

/// The package that workers never install. The name may belong to another project on an index.
const OWN_PACKAGE: &str = "phalanx";

/// The limit on nested `-r` lines.
const INCLUDE_DEPTH_MAX: usize = 16;

/// Returns the lines that pin `sources` for the interpreter `python`. If its packages suffice, the first line is
/// `# installed`, and nothing is pinned. With `has_wheels`, a directory of wheels decides the versions.
pub fn pin_for(python: &str, sources: &[String], has_wheels: bool) -> Result<Vec<String>, BatchError> {
    let mut list = Requirements::read(Path::new("."), sources, Some(python))?;
    if !list.is_locked() {
        if list.are_installed(python) {
            list.lines.insert(0, "# installed".to_owned());
        } else if !has_wheels {
            list.lines = lines(&stdout(&list.compile(["--python", python])?)?);
        }
    }
    if !has_wheels {
        list.lines.append(&mut list.index_pages);
    }
    list.check_self_contained()?;
    Ok(list.lines)
}

/// Replaces the requirements of a batch or step by pinned ones, and shares its wheels.
pub(super) fn pin(
    directory: &Path,
    form: &BatchForm,
    warnings: &WarningSink,
) -> Result<BatchForm, FormError> {
    let (mut form, refuse) = (form.clone(), |error| FormError::new("requirements", error));
    if form.requirements.is_empty() {
        return Ok(form);
    }
    let mut list =
        Requirements::read(&Path::new(".").join(directory), &form.requirements, None).map_err(refuse)?;
    if let Some(wheels) = &form.local.wheels {
        let root = Root::new(directory, wheels, true).map_err(|error| FormError::new("wheels", error))?;
        // A worker reads the requirements from `in/`.
        list.lines.extend(["--no-index".to_owned(), format!("--find-links ../{}", root.name.display())]);
        form.local.share.push(wheels.clone());
    } else {
        if !list.is_locked() {
            list.resolve().map_err(refuse)?;
        }
        list.lines.append(&mut list.index_pages);
    }
    list.check_self_contained().map_err(refuse)?;
    if list.lines.iter().map(String::len).sum::<usize>() > HASHED_BYTES_MAX {
        let warning = "the lock file has too many hashes, so workers check only the versions";
        warnings.strict(form.strict).input(warning).map_err(|error| FormError::new("requirements", error))?;
        list.lines.iter_mut().for_each(|line| line.truncate(line.find("--hash=").unwrap_or(line.len())));
    }
    let python = if list.python.is_empty() { "3".to_owned() } else { list.python.join(",") };
    form.requirements = [format!("# python: {python}")].into_iter().chain(list.lines).collect();
    Ok(form)
}

#[derive(Default)]
struct Requirements {
    /// The lines of a `requirements.txt`.
    lines: Vec<String>,
    /// How many of them come from lock files.
    locked: usize,
    /// The lines that name the pages of locked packages in further indexes. A worker that gets wheels needs none.
    index_pages: Vec<String>,
    /// The constraints on the version of Python.
    python: Vec<String>,
    /// The directory in which uv finds its settings.
    directory: PathBuf,
    /// The interpreter whose installed packages select the extras of a `uv.lock`.
    client: Option<String>,
}

impl Requirements {
    fn read(directory: &Path, sources: &[String], client: Option<&str>) -> Result<Self, BatchError> {
        let mut this =
            Self { directory: directory.to_owned(), client: client.map(str::to_owned), ..Self::default() };
        for source in sources {
            let path = directory.join(source);
            let kind = path.extension().and_then(|it| it.to_str()).filter(|_| !source.contains("://"));
            match kind.map(str::to_lowercase).as_deref() {
                Some(kind @ ("txt" | "in" | "py" | "toml" | "lock")) => this.read_file(&path, kind)?,
                Some("yml" | "yaml") if path.is_file() => {
                    let advice = "conda environments are not supported: use a requirements.txt";
                    return Err(invalid(format!("{source}: {advice}")));
                }
                _ => this.lines.extend(lines(source)),
            }
        }
        Ok(this)
    }

    fn read_file(&mut self, path: &Path, kind: &str) -> Result<(), BatchError> {
        let refuse = |why: &str| invalid(format!("{} {why}", path.display()));
        let mut text = read_text(path)?;
        self.directory = path.parent().unwrap_or(path).to_owned();
        if kind == "py" {
            let advice = "has no `# /// script` block: add one with `uv add --script`";
            text = script_metadata(&text).ok_or_else(|| refuse(advice))?;
        } else if matches!(kind, "txt" | "in") || (kind == "lock" && text.parse::<Table>().is_err()) {
            return self.include(path, 0);
        }
        let file =
            Value::from(text.parse::<Table>().map_err(|it| refuse(&format!("has invalid TOML: {it}")))?);
        let table = file.get("project").unwrap_or(&file);
        self.python.extend(table.get("requires-python").and_then(Value::as_str).map(str::to_owned));
        let list = |key| table.get(key).and_then(Value::as_array).into_iter().flatten();
        if path.ends_with("uv.lock") {
            self.export(&file)?;
        } else if table.get("lock-version").is_some() {
            let pins = list("packages").filter(|it| it.get("directory").is_none()).map(locked_package);
            let pins = pins.collect::<Option<String>>();
            self.add(
                &pins.ok_or_else(|| refuse("has a package from a URL: export a requirements.txt"))?,
                true,
            );
        } else if kind == "py" || table.get("dependencies").is_some() {
            list("dependencies").filter_map(Value::as_str).for_each(|line| self.add(line, false));
        } else {
            return Err(refuse("lists no dependencies: use a uv.lock, pylock.toml or requirements.txt"));
        }
        Ok(())
    }

    /// Adds the packages of the `uv.lock` in the current directory.
    fn export(&mut self, lock: &Value) -> Result<(), BatchError> {
        let mut arguments = vec![OWN_PACKAGE];
        for (extra, lines) in uv_lock::extras(lock) {
            let needed = Self { lines, directory: self.directory.clone(), ..Self::default() };
            if self.client.as_ref().is_some_and(|python| needed.are_installed(python)) {
                arguments.extend(["--extra", extra]);
            }
        }
        let pins = stdout(&self.uv("export --frozen --no-emit-local --prune", &arguments)?)?;

        let project =
            read_text(&self.directory.join("pyproject.toml")).ok().and_then(|it| it.parse::<Table>().ok());
        for page in uv_lock::index_pages(lock, &project.unwrap_or_default().into(), &pins) {
            self.index_pages.push(format!("--find-links {page}"));
        }
        self.add(&pins, true);
        Ok(())
    }

    /// Adds a `requirements.txt` and the files that it includes, which workers do not have.
    fn include(&mut self, path: &Path, depth: usize) -> Result<(), BatchError> {
        if depth > INCLUDE_DEPTH_MAX {
            return Err(invalid(format!("{} includes itself: remove an -r line", path.display())));
        }
        let text = read_text(path)?;
        let is_locked = text.contains("--hash=");
        for line in lines(&text) {
            if let Some(name) = named_file(&line, ["-r", "--requirement"]) {
                self.include(&path.with_file_name(name), depth + 1)?;
            } else if let Some(name) = named_file(&line, ["-c", "--constraint"]) {
                self.lines.push(format!(
                    "-c {}",
                    std::path::absolute(path.with_file_name(name)).map_err(storage_error)?.display()
                ));
            } else {
                self.add(&line, is_locked);
            }
        }
        Ok(())
    }

    /// Fails if constraints remain, as they do if wheels replace the resolution.
    fn check_self_contained(&self) -> Result<(), BatchError> {
        let advice =
            "cannot be used with wheels: pin the versions with `uv pip compile`, or remove the -c line";
        let constraints = self.lines.iter().find_map(|line| named_file(line, ["-c", "--constraint"]));
        constraints.map_or(Ok(()), |name| Err(invalid(format!("the constraints {name} {advice}"))))
    }

    fn add(&mut self, text: &str, is_locked: bool) {
        let lines = lines(text);
        self.locked += if is_locked { lines.len() } else { 0 };
        self.lines.extend(lines);
    }

    fn is_locked(&self) -> bool {
        self.locked == self.lines.len()
    }

    fn are_installed(&self, python: &str) -> bool {
        let check = "pip install --dry-run --offline --no-index --break-system-packages -r - --python";
        self.lines.iter().all(|line| line.starts_with(char::is_alphanumeric) && !line.contains('/'))
            && self.uv(check, &[python]).is_ok_and(|output| output.status.success())
    }

    /// Pins the requirements for as many versions of Python as possible, because those of the workers are unknown.
    fn resolve(&mut self) -> Result<(), BatchError> {
        for minor in MINORS {
            let output = self.compile(["--python-version", &format!("3.{minor}")])?;
            // uv exits with 1 if there is no solution, and with 2 after other errors.
            if output.status.code() != Some(1) || minor == *MINORS.end() {
                self.lines = lines(&stdout(&output)?);
                self.python.push(format!(">=3.{minor}"));
                break;
            }
        }
        Ok(())
    }

    fn compile(&self, python: [&str; 2]) -> Result<Output, BatchError> {
        // The client's own index may be unreachable for workers, and its URL may have a password.
        let names_index = self.lines.iter().any(|line| line.starts_with("-i") || line.contains("index-url"));
        let index = if names_index { " --emit-index-url" } else { "" };
        let words = format!("pip compile --universal --no-python-downloads --override /dev/fd/3 -{index}");
        let lines = [&self.lines[..], &self.index_pages].concat();
        Self { lines, directory: self.directory.clone(), ..Self::default() }.uv(&words, &python)
    }

    /// Runs uv with the requirements as its input. Its file descriptor 3 has the override that drops [`OWN_PACKAGE`], even
    /// if another package depends on it.
    fn uv(&self, words: &str, arguments: &[&str]) -> Result<Output, BatchError> {
        let script = format!("exec \"$0\" \"$@\" 3<<END\n{OWN_PACKAGE}; python_version < '0'\nEND");
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", &script])
            .arg(super::uv::find()?)
            .args(["--color=never", "--quiet"])
            .args(words.split(' '))
            .args(arguments)
            .current_dir(&self.directory);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(storage_error)?;
        // If uv does not read its input, its exit status has the reason.
        let _ = child.stdin.take().map(|mut input| input.write_all(self.lines.join("\n").as_bytes()));
        child.wait_with_output().map_err(storage_error)
    }
}

fn read_text(path: &Path) -> Result<String, BatchError> {
    let text = std::fs::read_to_string(path).map_err(|error| invalid(unreadable(path, &error)))?;
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}

/// Returns the local file that a line names with one of these options.
fn named_file<'a>(line: &'a str, options: [&str; 2]) -> Option<&'a str> {
    let name = options.into_iter().find_map(|option| line.strip_prefix(option))?;
    Some(name.trim_start_matches(['=', ' ', '\t'])).filter(|name| !name.contains("://"))
}

fn stdout(output: &Output) -> Result<String, BatchError> {
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(invalid(format!("uv failed: {}", String::from_utf8_lossy(&output.stderr).trim()))),
    }
}

/// Returns the logical lines of a `requirements.txt`, without comments and [`OWN_PACKAGE`].
fn lines(text: &str) -> Vec<String> {
    let is_kept = |line: &&str| {
        let name = line.split(|it: char| !it.is_alphanumeric() && !"._-".contains(it)).next();
        !line.is_empty()
            && !line.starts_with('#')
            && !name.is_some_and(|it| it.eq_ignore_ascii_case(OWN_PACKAGE))
    };
    let text = text.replace("\\\n", " ");
    text.lines()
        .filter_map(|line| line.split(" #").next())
        .map(str::trim)
        .filter(is_kept)
        .map(str::to_owned)
        .collect()
}

/// Returns the TOML of a script's PEP 723 block.
fn script_metadata(script: &str) -> Option<String> {
    let mut lines = script.lines().map(str::trim_end);
    lines.find(|line| *line == "# /// script")?;
    let block = lines.take_while(|line| *line != "# ///").map(|line| line.strip_prefix('#'));
    Some(block.collect::<Option<Vec<_>>>()?.join("\n"))
}

/// Returns the line for a package of a `pylock.toml` that comes from an index.
fn locked_package(package: &Value) -> Option<String> {
    let text = |key| package.get(key).and_then(Value::as_str);
    package
        .get("wheels")
        .or(package.get("sdist"))
        .or(package.get("name").filter(|it| it.as_str() == Some(OWN_PACKAGE)))?;
    let marker = text("marker").map(|marker| format!(" ; {marker}")).unwrap_or_default();
    Some(format!("{}=={}{marker}\n", text("name")?, text("version").unwrap_or("0")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_file_gives_its_requirements_without_phalanx() {
        let directory = tempfile::tempdir().unwrap();
        let read = |name: &str, text| {
            std::fs::write(directory.path().join(name), text).unwrap();
            let list = Requirements::read(directory.path(), &[name.to_owned()], None).ok()?;
            Some((list.lines.join("|"), list.is_locked()))
        };
        for (name, text, lines, is_locked) in [
            (
                "a.py",
                "# /// script\n# dependencies = ['Phalanx>0', 'phalanx-x']\n# ///\n",
                "phalanx-x",
                false,
            ),
            ("a.txt", "# b\na==1\\\n--hash=x # via b\nphalanx @ git+x\n", "a==1 --hash=x", true),
            ("b.TXT", "\u{feff}# c\r-r a.txt\rb\r", "a==1 --hash=x|b", false),
            ("requirements.lock", "a==1", "a==1", false),
            ("pyproject.toml", "project.dependencies = ['a', 'b']", "a|b", false),
            ("pylock.toml", "lock-version='1'\npackages=[{name='a',version='1',wheels=[]}]", "a==1", true),
        ] {
            assert_eq!(read(name, text), Some((lines.to_owned(), is_locked)));
        }
        assert_eq!([read("b.py", "import a"), read("poetry.lock", "package = []")], [None, None]);
        assert_eq!([read("c.txt", "-rc.txt"), read("environment.yml", "")], [None, None]);
    }
}
