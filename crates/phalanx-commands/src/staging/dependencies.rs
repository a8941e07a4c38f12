//! Adds the hashes of the paths in `depends` to a batch's cache keys. The files themselves are not uploaded.
//!
//! A path is hashed at submission, but items read it later. If the path changes in between, results of the new content are
//! cached under the hash of the old content. Those results must not be used if the old content is restored. The keys
//! therefore also include a *generation*, which increases after a run unless the path is known to have stayed unmodified
//! during that run.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use blake3::Hasher;
use phalanx_batch::internal::{CacheSalt, FileHashes, HashKind, Patterns, Selection, Walk};
use serde::{Deserialize, Serialize};

use super::known_hashes::known_hashes;
use super::part::Part;
use super::user_records;
use crate::error::unreadable;
use crate::form::BatchForm;

type Digest = [u8; 32];

/// Records whether a path may have changed during a run that used it. Each content of each path has its own record.
#[derive(Default, Serialize, Deserialize)]
struct Usage {
    generation: u64,
    /// The `version` of the path at the start of the latest run. Cleared when that run succeeds with the path unmodified.
    unconfirmed: Option<Digest>,
}

/// A file or directory on which a cached batch depends.
#[derive(Clone)]
pub struct Dependency {
    pub(super) path: PathBuf,
    exclusions: Vec<String>,
    /// The canonical path of the output directory, whose files are not hashed.
    output: Option<PathBuf>,
    pub(super) content: Digest,
    pub(super) generation: u64,
    /// The hash of the files' inode numbers and change times. It differs after a write, even if the content is the same.
    version: Digest,
}

/// Hashes the dependencies of a cached batch or step into its cache salt. Relative paths are resolved against `directory`.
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

    let hashes = known_hashes(&part.spec).map(|hashes| &**hashes);
    let mut digest = Hasher::new();
    digest.update(&postcard::to_vec(&salt).map_err(|error| error.to_string())?);
    for path in &form.local.depends {
        let dependency = Dependency::read(&directory.join(path), form.upload_exclusions(), out, hashes)?;
        digest.update(&dependency.content).update(&dependency.generation.to_le_bytes());
        part.dependencies.push(dependency);
    }
    part.spec.fields.set(&CacheSalt::new(&digest.finalize().to_hex())).map_err(|error| error.to_string())
}

impl Dependency {
    fn read(
        path: &Path,
        exclusions: Vec<String>,
        out: Option<&Path>,
        hashes: Option<&FileHashes>,
    ) -> Result<Self, String> {
        let path = std::path::absolute(path).map_err(|error| unreadable(path, &error))?;
        // Before the first run, the output directory may not exist, and then cannot be canonicalized.
        let output = out.and_then(|out| out.canonicalize().or_else(|_| std::path::absolute(out)).ok());
        if output.is_some() && path.canonicalize().ok() == output {
            return Err(format!("{} is the output directory, which every run changes", path.display()));
        }

        let mut this = Self { path, exclusions, output, content: [0; 32], generation: 0, version: [0; 32] };
        this.version = this.digest(hash_version)?;
        this.content = this.digest(|path| hash_content(path, hashes))?;

        let usage: Usage = user_records::read(&this.record_name()).unwrap_or_default();
        this.generation =
            usage.generation + u64::from(usage.unconfirmed.is_some_and(|it| it != this.version));
        Ok(this)
    }

    /// Applies `hash` to the file. For a directory, combines the names and the hashes of all its files.
    fn digest(&self, hash: impl Fn(&Path) -> io::Result<Digest>) -> Result<Digest, String> {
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
        // Ignore the warnings of the walk. They only concern special files, which have no content to hash.
        let mut digest = Hasher::new_derive_key("phalanx directory dependency");
        for name in Walk::new(self.path.clone(), selection)? {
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

    /// Records that the path has stayed unmodified during a run that has succeeded. If the path was modified, returns a
    /// warning instead.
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

fn hash_content(path: &Path, hashes: Option<&FileHashes>) -> io::Result<Digest> {
    // Reading a pipe or a device may never end.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }

    let file = File::open(path)?;
    let lookup = hashes.map(|hashes| hashes.look_up(&file, HashKind::Plain)).transpose()?;
    if let Some(hash) = lookup.as_ref().and_then(|lookup| lookup.hash) {
        return Ok(hash);
    }

    let hash = Hasher::new().update_reader(&file)?.finalize().into();
    if let Some(lookup) = lookup {
        lookup.remember(hash, &file.metadata()?);
    }
    Ok(hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A record that cannot be read restarts at generation 0, whose cached results may be wrong.
    #[test]
    fn record_is_stable() {
        let usage = Usage { generation: 300, unconfirmed: Some([7; 32]) };
        assert_eq!(postcard::to_vec(&usage).unwrap(), [&[0xac, 2, 1][..], &[7; 32]].concat());

        let dependency = Dependency {
            path: "/d".into(),
            exclusions: Vec::new(),
            output: None,
            content: [1; 32],
            generation: 0,
            version: [2; 32],
        };
        assert_eq!(
            dependency.record_name(),
            "dependencies/c444dcd800cd0d35ff02d0c8c4215e3640562b512e5b4912c91e8495e0cbff3e"
        );
    }
}
