//! Reads a local file, directory or tar archive as an artifact.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};

use flate2::bufread::MultiGzDecoder;
use phalanx_base::sorted::SharedSort;
use phalanx_jobs::items::CHUNK_BYTES;
use phalanx_jobs::items::artifact::{BYTES_MAX, ENTRIES_MAX, Entry, EntryKind, Tree, trailer};
use tar::{Archive, EntryType};
use toml::Value;

/// The endings of the archives that are unpacked, and of those that a user would expect to be.
const UNPACKED: [&str; 3] = [".tar", ".tar.gz", ".tgz"];
const UNSUPPORTED: [&str; 4] = [".zip", ".tar.xz", ".tar.bz2", ".tar.zst"];

/// The limit on an archive's headers between two files. The `tar` crate keeps them in memory.
const HEADERS_BYTES_MAX: u64 = 1 << 20;

/// The `tar` crate would unpack such a file's map of holes as its content.
const PAX_SPARSE: &str =
    "it has a sparse file in the pax format: create it without `-S`, or with `--format=gnu`";

/// Receives an artifact's bytes.
pub(super) type Sink<'a> = dyn FnMut(&[u8]) -> io::Result<()> + 'a;

/// A local element of the key `artifacts`.
#[derive(Debug, Clone)]
pub(super) struct Source {
    pub(super) path: PathBuf,
    /// The path below the task's directory, which is empty for that directory itself.
    destination: String,
    unpacks: bool,
    /// The canonical path of the job file. A directory omits it, so that scaling a job does not replace its tasks.
    job_file: Option<PathBuf>,
}

impl Source {
    /// Parses a path, or a table with `source`, `destination` and `unpack`.
    pub(super) fn parse(value: &Value, job_file: Option<&Path>) -> Result<Self, String> {
        const USAGE: &str =
            "use a path, or a table such as { source = \"a\", destination = \"b\", unpack = false }";
        let is_valid = |(key, value): (&String, &Value)| {
            matches!(
                (&**key, value),
                ("source" | "destination", Value::String(_)) | ("unpack", Value::Boolean(_))
            )
        };
        let source = match value {
            Value::Table(table) if table.iter().all(is_valid) => table.get("source").and_then(Value::as_str),
            value => value.as_str(),
        };
        let source = source.filter(|source| !source.is_empty()).ok_or(USAGE)?;
        let has_ending =
            |endings: &[&str]| endings.iter().any(|it| source.to_ascii_lowercase().ends_with(it));
        let unpacks = value.get("unpack").and_then(Value::as_bool);
        if source.contains("://") {
            return Err(format!("{source:?}: URLs are not supported: download the file, and name its path"));
        }
        if has_ending(&UNSUPPORTED) && unpacks != Some(false) {
            return Err(format!(
                "{source:?}: only tar and tar.gz archives can be unpacked: name the unpacked directory, or ship the \
                 file as it is with {{ source = {source:?}, unpack = false }}"
            ));
        }
        let unpacks = unpacks.unwrap_or_else(|| has_ending(&UNPACKED));
        let path = job_file.and_then(Path::parent).unwrap_or(Path::new("")).join(source);
        let is_below =
            Path::new(source).components().all(|it| matches!(it, Component::Normal(_) | Component::CurDir));
        let name = Path::new(source).file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let destination: &str = match value.get("destination").and_then(Value::as_str) {
            Some(parent)
                if matches!(parent.rsplit('/').next(), Some("" | ".")) && !unpacks && path.is_file() =>
            {
                &join(parent, name)
            }
            Some(destination) => destination,
            None if unpacks => "",
            None if is_below => source,
            None => name,
        };
        let job_file = job_file.and_then(|path| fs::canonicalize(path).ok());
        Ok(Self { path, destination: join("", destination), unpacks, job_file })
    }

    /// Returns the artifact's name, which does not depend on where the job file is.
    pub(super) fn name(&self) -> String {
        let name = match self.path.file_name() {
            Some(name) if self.unpacks => name.to_string_lossy(),
            _ if self.destination.is_empty() => ".".into(),
            _ => self.destination.as_str().into(),
        };
        name.chars().filter(|character| !character.is_control()).take(100).collect()
    }

    /// Passes the artifact's bytes to `sink`, and adds its entries to `tree`.
    pub(super) fn pack(&self, tree: &mut Tree, sink: &mut Sink<'_>) -> io::Result<()> {
        let mut packer = Packer { tree, sink, entries: Vec::new(), job_file: self.job_file.as_deref() };
        let path = fs::canonicalize(&self.path)?;
        match self.unpacks {
            true if !path.is_file() => {
                return Err(io::Error::other("it is not an archive: set unpack = false"));
            }
            true => packer.add_archive(&path, &self.destination)?,
            false => packer.add_path(&path, self.destination.clone())?,
        }
        (packer.sink)(&trailer(&packer.entries))
    }
}

/// Joins two paths, without empty components and `.`. An absolute `path` stays absolute, so that it is refused.
fn join(parent: &str, path: &str) -> String {
    if path.starts_with('/') {
        return path.to_owned();
    }
    let names = parent.split('/').chain(path.split('/')).filter(|name| !matches!(*name, "" | "."));
    format!("{}{}", if parent.starts_with('/') { "/" } else { "" }, names.collect::<Vec<_>>().join("/"))
}

fn text(path: &Path) -> io::Result<&str> {
    path.to_str().ok_or_else(|| io::Error::other(format!("the name {path:?} is not UTF-8: rename it")))
}

fn special(path: &str) -> io::Error {
    io::Error::other(format!("{path:?} is not a regular file, a directory or a link: remove it"))
}

struct Packer<'a, 'b> {
    tree: &'a mut Tree,
    sink: &'a mut Sink<'b>,
    entries: Vec<Entry>,
    job_file: Option<&'a Path>,
}

impl Packer<'_, '_> {
    fn add(&mut self, path: String, kind: EntryKind) -> io::Result<()> {
        if path.is_empty() && kind == EntryKind::Directory {
            return Ok(());
        }
        let entry = Entry { path, kind };
        self.tree.add(&entry).map_err(io::Error::other)?;
        self.entries.push(entry);
        Ok(())
    }

    fn add_file(&mut self, path: String, mode: u32, len: u64, source: &mut dyn Read) -> io::Result<()> {
        let truncated = format!("{path:?} is truncated, or has changed while it was read");
        self.add(path, EntryKind::File { len, is_executable: mode & 0o111 != 0 })?;
        let (mut rest, mut buffer) = (source.take(len), Vec::new());
        while rest.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut buffer)? > 0 {
            (self.sink)(&buffer)?;
            buffer.clear();
        }
        if rest.limit() == 0 { Ok(()) } else { Err(io::Error::other(truncated)) }
    }

    /// Adds a file or directory in the order of the names. The tree limits the depth.
    fn add_path(&mut self, local: &Path, path: String) -> io::Result<()> {
        let named = |error: io::Error| io::Error::other(format!("cannot read {}: {error}", local.display()));
        let metadata = fs::symlink_metadata(local).map_err(named)?;
        if metadata.is_symlink() {
            return self.add(path, EntryKind::Link(text(&fs::read_link(local)?)?.to_owned()));
        }
        if metadata.is_file() {
            let mut file = File::open(local).map_err(named)?;
            return self.add_file(path, metadata.permissions().mode(), metadata.len(), &mut file);
        }
        if !metadata.is_dir() {
            return Err(special(&path));
        }
        self.add(path.clone(), EntryKind::Directory)?;
        let names =
            fs::read_dir(local).map_err(named)?.take(ENTRIES_MAX + 2).map(|entry| Ok(entry?.file_name()));
        let mut names = names.collect::<io::Result<Vec<_>>>()?;
        names.shared_sort();
        for name in names {
            let child = local.join(&name);
            if self.job_file != Some(&child) {
                self.add_path(&child, join(&path, text(name.as_ref())?))?;
            }
        }
        Ok(())
    }

    fn add_archive(&mut self, local: &Path, destination: &str) -> io::Result<()> {
        let mut file = BufReader::new(File::open(local)?);
        let reader: Box<dyn Read> = match file.fill_buf()? {
            [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(file)),
            _ => Box::new(file),
        };
        let budget = std::cell::Cell::new(HEADERS_BYTES_MAX);
        let mut archive = Archive::new(Budgeted(reader, &budget));
        for (count, entry) in archive.entries()?.enumerate() {
            let mut entry = entry.map_err(invalid_archive)?;
            if count >= ENTRIES_MAX {
                return Err(io::Error::other(format!("it has more than {ENTRIES_MAX} entries")));
            }
            let path = join(destination, text(&entry.path()?)?);
            let link = entry.link_name()?.unwrap_or_default();
            let link = text(&link)?.to_owned();
            match entry.header().entry_type() {
                EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                    let mut extensions = entry.pax_extensions()?.into_iter().flatten().flatten();
                    if extensions.any(|it| it.key_bytes().starts_with(b"GNU.sparse.")) {
                        return Err(io::Error::other(PAX_SPARSE));
                    }
                    budget.set(entry.size().min(BYTES_MAX));
                    self.add_file(path, entry.header().mode()?, entry.size(), &mut entry)?;
                }
                EntryType::Directory => self.add(path, EntryKind::Directory)?,
                EntryType::Symlink => self.add(path, EntryKind::Link(link))?,
                EntryType::Link => {
                    let target = "../".repeat(path.matches('/').count()) + &join(destination, &link);
                    self.add(path, EntryKind::Link(target))?;
                }
                EntryType::XGlobalHeader => {}
                _ => return Err(special(&path)),
            }
            budget.set(HEADERS_BYTES_MAX);
        }
        // A tar archive ends with two empty blocks, and gzip's checksum follows them.
        match io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(invalid_archive)? {
            0 => Err(invalid_archive(io::ErrorKind::UnexpectedEof)),
            _ => Ok(()),
        }
    }
}

fn invalid_archive(error: impl std::fmt::Display) -> io::Error {
    let error: String = error.to_string().chars().take(80).collect();
    io::Error::other(format!("it is not a complete tar or tar.gz archive ({})", error.escape_debug()))
}

/// A reader that fails once it has used up a number of bytes.
struct Budgeted<'a>(Box<dyn Read>, &'a std::cell::Cell<u64>);

impl Read for Budgeted<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.0.read(buffer)?;
        let left = self.1.get().checked_sub(len as u64);
        self.1.set(left.ok_or_else(|| io::Error::other("its headers or its padding are too large"))?);
        Ok(len)
    }
}
