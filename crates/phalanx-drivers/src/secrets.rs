//! Passes secrets from the cluster's vault to a program or a container, as environment variables or as files in memory.
//!
//! Each task's files are in a directory of their own below [`MEMORY`]. Its name identifies the worker and the task, so
//! that a supervisor or a restarted worker can remove it, and ends with a random number, because other users can create
//! directories there too.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use phalanx_jobs::internal::{SecretRef, SecretValues};

/// The memory-backed file system that every Linux machine and container has.
const MEMORY: &str = "/dev/shm";

/// The subdirectory that holds the files. A container mounts it, and the private parent keeps the host's users out.
const FILES: &str = "files";

type Environment = BTreeMap<String, String>;

/// Returns the environment variables for `values`, if the program finds their files in `directory`.
pub(crate) fn variables(values: &SecretValues, directory: &Path) -> Environment {
    let mut variables = Environment::new();
    for (reference, value) in &values.0 {
        let text = match reference.is_file() {
            true => directory.join(reference.variable()).to_string_lossy().into_owned(),
            false => String::from_utf8_lossy(value).into_owned(),
        };
        variables.insert(reference.variable().to_owned(), text);
    }
    variables
}

fn short_hash(text: &[u8]) -> String {
    blake3::hash(text).to_hex()[..16].to_owned()
}

/// The directories of one worker's tasks.
#[derive(Debug, Clone)]
pub(crate) struct SecretStore {
    prefix: String,
}

impl SecretStore {
    /// `owner` distinguishes the worker from others on its machine, and survives its restart.
    pub(crate) fn new(owner: &Path) -> Self {
        Self { prefix: format!("phalanx-secrets-{}-", short_hash(owner.as_os_str().as_encoded_bytes())) }
    }

    fn prefix_of(&self, task: &str) -> String {
        format!("{}{}-", self.prefix, short_hash(task.as_bytes()))
    }

    /// Writes the values that are files, for the worker's own user or for `user`. Without a `user`, everyone who can
    /// reach the inner directory may read them, because a container's image chooses its user.
    pub(crate) fn write(
        &self,
        task: &str,
        values: &SecretValues,
        user: Option<(u32, u32)>,
    ) -> io::Result<SecretFiles> {
        if !values.references().any(SecretRef::is_file) {
            return Ok(SecretFiles::default());
        }
        let written = check_memory().and_then(|()| {
            let mut random = [0; 16];
            File::open("/dev/urandom")?.read_exact(&mut random)?;
            let path = Path::new(MEMORY).join(self.prefix_of(task) + &short_hash(&random));
            DirBuilder::new().mode(0o700).create(&path)?;
            let files = SecretFiles(Some(path.clone()));
            fill(&path, values, user).map(|()| files)
        });
        written.map_err(|error| {
            crate::fault::described(format!("cannot write the secret files to {MEMORY}: {error}"), error)
        })
    }

    /// Removes the files of all tasks but those in `running`.
    pub(crate) fn clear(&self, running: &[&str]) {
        let running: Vec<String> = running.iter().map(|task| self.prefix_of(task)).collect();
        remove_where(|name| name.starts_with(&self.prefix) && !running.iter().any(|it| name.starts_with(it)));
    }
}

/// Removes the files of the program whose logs are in `directory`.
#[cfg(all(feature = "process", target_os = "linux"))]
pub(crate) fn remove_for(directory: &Path) {
    if let (Some(logs), Some(task)) = (directory.parent(), directory.file_name()) {
        let prefix = SecretStore::new(logs).prefix_of(&task.to_string_lossy());
        remove_where(|name| name.starts_with(&prefix));
    }
}

fn remove_where(is_selected: impl Fn(&str) -> bool) {
    let entries = fs::read_dir(MEMORY).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_str().is_some_and(&is_selected))
        .for_each(|it| remove(&it.path()));
}

fn remove(path: &Path) {
    if let Err(error) = fs::remove_dir_all(path)
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(directory = %path.display(), %error, "cannot remove a task's secret files");
    }
}

/// Fails unless [`MEMORY`] is a memory-backed file system.
fn check_memory() -> io::Result<()> {
    let mounts = fs::read_to_string("/proc/self/mounts")?;
    let real = fs::canonicalize(MEMORY)?;
    let fields = mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    let holders = fields.filter(|fields| fields.len() > 2 && real.starts_with(fields[1]));
    match holders.max_by_key(|fields| fields[1].len()).map(|fields| fields[2]) {
        Some("tmpfs" | "ramfs" | "devtmpfs") => Ok(()),
        _ => Err(io::Error::other(
            "it is not memory-backed: mount a tmpfs there, or use an environment variable",
        )),
    }
}

fn fill(path: &Path, values: &SecretValues, user: Option<(u32, u32)>) -> io::Result<()> {
    let inner = path.join(FILES);
    fs::create_dir(&inner)?;
    fs::set_permissions(&inner, Permissions::from_mode(0o755))?;
    for (reference, value) in values.0.iter().filter(|(reference, _)| reference.is_file()) {
        let mut options = OpenOptions::new();
        let mut file =
            options.write(true).create_new(true).mode(0o400).open(inner.join(reference.variable()))?;
        file.write_all(value)?;
        match user {
            Some((user, group)) => fchown(&file, Some(user), Some(group))?,
            None => file.set_permissions(Permissions::from_mode(0o444))?,
        }
    }
    user.map_or(Ok(()), |_| fs::set_permissions(path, Permissions::from_mode(0o711)))
}

/// The secret files of a task, if it has any. Dropping this removes them.
#[derive(Debug, Default)]
pub(crate) struct SecretFiles(Option<PathBuf>);

impl SecretFiles {
    /// Returns the directory of the files.
    pub(crate) fn directory(&self) -> Option<PathBuf> {
        self.0.as_ref().map(|path| path.join(FILES))
    }

    /// Returns the environment variables for a program on this machine.
    #[cfg(all(feature = "process", target_os = "linux"))]
    pub(crate) fn variables(&self, values: &SecretValues) -> Environment {
        variables(values, &self.directory().unwrap_or_default())
    }

    /// Leaves the files to a program that outlives the worker. Its supervisor removes them.
    #[cfg(all(feature = "process", target_os = "linux"))]
    pub(crate) fn keep(&mut self) {
        self.0 = None;
    }
}

impl Drop for SecretFiles {
    fn drop(&mut self) {
        self.0.iter().for_each(|path| remove(path));
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use phalanx_jobs::internal::Extensions;

    use super::*;
    use crate::compat::environment::{store_secrets as store, take_secrets as take};

    fn values() -> SecretValues {
        SecretValues(vec![
            ("A=a".parse().unwrap(), "one".into()),
            ("B=file:b".parse().unwrap(), "two".into()),
        ])
    }

    #[test]
    fn references_without_their_values_are_refused() {
        let mut environment = Environment::new();
        store(&values().references().cloned().collect::<Vec<_>>(), &mut environment);
        assert!(
            take(&Extensions::default(), &mut environment.clone()).unwrap_err().contains("did not arrive")
        );
        let extensions = Extensions::default().with(&values()).unwrap();
        assert_eq!((take(&extensions, &mut environment), environment.len()), (Ok(values()), 0));
    }

    #[test]
    fn files_are_private_and_only_those_of_running_tasks_survive_a_restart() {
        let owner = tempfile::tempdir().unwrap();
        let store = SecretStore::new(owner.path());
        let [running, ended] = ["running", "ended"].map(|task| store.write(task, &values(), None).unwrap());
        let directory = running.directory().unwrap();
        assert_eq!(fs::metadata(directory.parent().unwrap()).unwrap().permissions().mode() & 0o777, 0o700);
        store.clear(&["running"]);
        let variables = variables(&values(), &directory);
        assert_eq!((&*variables["A"], &*fs::read_to_string(&variables["B"]).unwrap()), ("one", "two"));
        assert!(!directory.join("A").exists() && !ended.directory().unwrap().exists());
        drop(running);
        assert!(!directory.exists());
    }
}
