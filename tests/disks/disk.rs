//! A small disk that a test can fill and free.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use test_kit::{Launcher, Process};

/// A file system that only processes started with [`Disk::attach`] can see. It is unmounted on drop.
pub(crate) struct Disk {
    /// An idle process that keeps the mount namespace alive.
    holder: Process,
    /// The mount point as seen from outside the namespace, through `/proc`.
    directory: PathBuf,
}

impl Disk {
    /// Creates `directory` and mounts a tmpfs of the given size on it.
    pub(crate) fn mount(directory: &Path, size: &str) -> Self {
        Self::mount_with(directory, &["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"])
    }

    /// Creates `directory` and mounts the file system in the file `image` on it.
    pub(crate) fn mount_image(directory: &Path, image: &Path) -> Self {
        Self::mount_with(directory, &["-o", "loop", image.to_str().unwrap()])
    }

    fn mount_with(directory: &Path, arguments: &[&str]) -> Self {
        fs::create_dir(directory).unwrap();
        let script = r#"mount "$@" && echo mounted && exec sleep infinity"#;
        let mut holder = Command::new("unshare");
        holder.args(["--mount", "sh", "-c", script, "sh"]).args(arguments).arg(directory);
        let mut holder = Process::spawn(holder.stdin(Stdio::null()).stdout(Stdio::piped())).unwrap();
        let mut confirmation = [0; 8];
        std::io::Read::read_exact(&mut holder.take_stdout(), &mut confirmation)
            .expect("the disk should be mounted");
        let root = PathBuf::from(format!("/proc/{}/root", holder.id()));
        let directory = root.join(directory.strip_prefix("/").unwrap());
        Self { holder, directory }
    }

    /// Returns a launcher whose agents run in the disk's mount namespace.
    pub(crate) fn attach(&self, launcher: &Launcher) -> Launcher {
        let namespace = format!("--mount=/proc/{}/ns/mnt", self.holder.id());
        launcher.wrapped(&["nsenter", &namespace, "env", "--chdir", launcher.directory.to_str().unwrap()])
    }

    /// Uses up all free space with one file.
    pub(crate) fn fill(&self) {
        let mut file = File::create(self.directory.join("fill")).unwrap();
        while file.write_all(&[0; 4_096]).is_ok() {}
    }

    /// Uses up all free inodes, so that not even an empty file can be created.
    pub(crate) fn fill_with_files(&self) {
        while File::create(
            self.directory.join(format!("fill-{}", fs::read_dir(&self.directory).unwrap().count())),
        )
        .is_ok()
        {}
    }

    /// Deletes the file that [`Self::fill`] created.
    pub(crate) fn free_space(&self) {
        fs::remove_file(self.directory.join("fill")).unwrap();
    }

    /// Empties a reserve file, and fills the disk again.
    pub(crate) fn use_up(&self, file: &str) {
        File::options().write(true).truncate(true).open(self.directory.join(file)).unwrap();
        self.fill();
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.directory.join(file)
    }

    pub(crate) fn has(&self, file: &str) -> bool {
        self.directory.join(file).exists()
    }
}
