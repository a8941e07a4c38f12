//! Adds the content of the paths in `depends` to a batch's cache keys, without sending it.
//!
//! Items read such a path later than it is hashed. If it changes in between, their results are cached under the old content,
//! and must not be used when that content returns. So the keys also have a *generation*, which advances unless the path is
//! known to have stayed untouched during every run.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use blake3::Hasher;
use phalanx_batch::internal::{CacheSalt, Patterns};
use serde::{Deserialize, Serialize};

use super::part::Part;
use super::user_records;
use super::walk::{Selection, Walk};
use super::warnings::WarningSink;
use crate::error::unreadable;
use crate::form::BatchForm;

type Digest = [u8; 32];

/// Records whether a path may have changed during a run that used it. Each content of each path has its own record.
#[derive(Default, Serialize, Deserialize)]
struct Usage {
    generation: u64,
    /// The version of the path at the start of a run that was not seen to end.
    unconfirmed: Option<Digest>,
}

/// A file or directory on which a cached batch depends.
#[derive(Clone)]
pub struct Dependency {
    pub(super) path: PathBuf,
    exclusions: Vec<String>,
    /// The real path of the output directory, which is skipped.
    output: Option<PathBuf>,
    pub(super) content: Digest,
    pub(super) generation: u64,
    /// The hash of the inodes and their change times.
    version: Digest,
}

/// Hashes the dependencies of a cached batch or step into its salt. Relative paths start at `directory`.
pub(super) fn attach(
    part: &mut Part,
    form: &BatchForm,
    directory: &Path,
    out: Option<&Path>,
) -> Result<(), String> {
    let Some(salt) = form.cache_salt() else { return Ok(()) };
    if form.local.depends.is_empty() || phalanx_base::planted!("dependencies-are-ignored") {
        return Ok(());
    }

    let mut digest = Hasher::new();
    digest.update(&postcard::to_extend(&salt, Vec::new()).map_err(|error| error.to_string())?);
    for path in &form.local.depends {
        let dependency = Dependency::read(&directory.join(path), form.upload_exclusions(), out)?;
        digest.update(&dependency.content).update(&dependency.generation.to_le_bytes());
        part.dependencies.push(dependency);
    }
    part.spec.fields.set(&CacheSalt::new(&digest.finalize().to_hex())).map_err(|error| error.to_string())
}

impl Dependency {
    fn read(path: &Path, exclusions: Vec<String>, out: Option<&Path>) -> Result<Self, String> {
        let path = std::path::absolute(path).map_err(|error| unreadable(path, &error))?;
        // The first run creates the output directory only later.
        let output = out.and_then(|out| out.canonicalize().or_else(|_| std::path::absolute(out)).ok());
        if output.is_some() && path.canonicalize().ok() == output {
            return Err(format!("{} is the output directory, which every run changes", path.display()));
        }

        let mut this = Self { path, exclusions, output, content: [0; 32], generation: 0, version: [0; 32] };
        this.version = this.digest(hash_version)?;
        this.content = this.digest(hash_content)?;

        let usage: Usage = user_records::read(&this.record_name()).unwrap_or_default();
        this.generation =
            usage.generation + u64::from(usage.unconfirmed.is_some_and(|it| it != this.version));
        Ok(this)
    }

    /// Combines the names and the hashes of all files.
    fn digest(&self, hash: fn(&Path) -> io::Result<Digest>) -> Result<Digest, String> {
        let hash = |path: &Path| hash(path).map_err(|error| unreadable(path, &error));
        if !self.path.is_dir() {
            return hash(&self.path);
        }

        let selection = Selection {
            include: Patterns::default(),
            exclude: Patterns::new(&self.exclusions)?,
            follows_links: true,
            output: self.output.clone(),
        };
        // The only warning is about special files, which have no content.
        let mut digest = Hasher::new_derive_key("phalanx directory dependency");
        for name in Walk::new(self.path.clone(), selection, WarningSink::new(|_| ()))? {
            let name = name?;
            digest
                .update(&hash(&self.path.join(&name))?)
                .update(name.as_os_str().as_encoded_bytes())
                .update(&[0]);
        }
        Ok(digest.finalize().into())
    }

    fn record_name(&self) -> String {
        format!(
            "dependencies/{}",
            blake3::keyed_hash(&self.content, self.path.as_os_str().as_encoded_bytes())
        )
    }

    /// Records that items may read the path from now on.
    pub(super) fn begin_run(&self) {
        user_records::write(
            &self.record_name(),
            &Usage { generation: self.generation, unconfirmed: Some(self.version) },
        );
    }

    /// Records that the batch has succeeded, or returns a warning if the path has been touched meanwhile.
    pub fn end_run(&self) -> Option<String> {
        if self.digest(hash_version) != Ok(self.version) {
            let path = self.path.display();
            return Some(format!(
                "{path} changed during the run, so items may have read different versions: run the batch again"
            ));
        }
        user_records::write(&self.record_name(), &Usage { generation: self.generation, unconfirmed: None });
        None
    }
}

fn hash_version(path: &Path) -> io::Result<Digest> {
    let metadata = fs::metadata(path)?;
    let numbers = [metadata.ino().cast_signed(), metadata.ctime(), metadata.ctime_nsec()];
    Ok(blake3::hash(numbers.map(i64::to_le_bytes).as_flattened()).into())
}

fn hash_content(path: &Path) -> io::Result<Digest> {
    // Reading a pipe or a device may never end.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    Ok(Hasher::new().update_reader(File::open(path)?)?.finalize().into())
}
