//! A small disk, which a test fills and empties.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// A file system in memory. Only what [`Disk::command`] starts sees it; it goes with this value.
pub(crate) struct Disk {
    /// A process that does nothing but hold the namespace.
    holder: Child,
    /// The same folder, as seen from outside.
    folder: PathBuf,
}

impl Disk {
    /// Mounts one at a folder, which is made.
    pub(crate) fn mount(folder: &Path, size: &str) -> Self {
        fs::create_dir(folder).unwrap();
        let script = r#"mount -t tmpfs -o "size=$2" tmpfs "$1" && echo mounted && exec sleep infinity"#;
        let mut holder = Command::new("unshare");
        holder.args(["--mount", "sh", "-c", script, "sh"]).arg(folder).arg(size);
        let mut holder = holder.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let mut said = [0; 8];
        std::io::Read::read_exact(holder.stdout.as_mut().unwrap(), &mut said).expect("a disk can be mounted");
        let root = PathBuf::from(format!("/proc/{}/root", holder.id()));
        let folder = root.join(folder.strip_prefix("/").unwrap());
        Self { holder, folder }
    }

    /// A program that sees the disk. The process is the program's own.
    pub(crate) fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--mount=/proc/{}/ns/mnt", self.holder.id())).arg("--").arg(program);
        command
    }

    /// Leaves no room.
    pub(crate) fn fill(&self) {
        let mut file = File::create(self.folder.join("fill")).unwrap();
        while file.write_all(&[0; 4_096]).is_ok() {}
    }

    /// Leaves no room for another file, however small.
    pub(crate) fn fill_with_files(&self) {
        while File::create(self.folder.join(format!("fill-{}", fs::read_dir(&self.folder).unwrap().count())))
            .is_ok()
        {}
    }

    /// Takes that back.
    pub(crate) fn make_room(&self) {
        fs::remove_file(self.folder.join("fill")).unwrap();
    }

    pub(crate) fn has(&self, file: &str) -> bool {
        self.folder.join(file).exists()
    }

    /// Whether these words are in a file.
    pub(crate) fn contains(&self, file: &str, words: &str) -> bool {
        let bytes = fs::read(self.folder.join(file)).unwrap_or_default();
        bytes.windows(words.len()).any(|window| window == words.as_bytes())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // One that has ended already cannot be killed.
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}
