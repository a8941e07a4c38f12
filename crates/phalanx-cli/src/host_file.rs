//! The file with which a user's node shows other machines that it is running, and where.
//!
//! Login nodes share a home directory, and so the node's socket and data. Another machine cannot connect to that socket,
//! and may not see the node's locks. It therefore takes neither for a sign that the node has ended.

use std::fs::{self, DirBuilder};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use phalanx::Address;
use serde::{Deserialize, Serialize};

use crate::exit::Failure;

/// The magic numbers of the file systems that no other machine mounts directly: ext4, XFS, Btrfs, ZFS, F2FS, tmpfs and overlayfs.
#[cfg(target_os = "linux")]
const LOCAL_FILE_SYSTEMS: [u32; 7] =
    [0xef53, 0x5846_5342, 0x9123_683e, 0x2fc1_2fc1, 0xf2f5_2010, 0x0102_1994, 0x794c_7630];

/// The contents of the file, in JSON.
#[derive(Serialize, Deserialize)]
pub(crate) struct Host {
    pub(crate) name: String,
    /// Whether the machine has the directory on a network file system.
    is_shared: bool,
    /// The addresses of a control node.
    addresses: Vec<String>,
}

pub(crate) fn own_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

fn path_beside(socket: &Path) -> PathBuf {
    socket.with_file_name("host.json")
}

#[cfg(target_os = "linux")]
fn is_shared(socket: &Path) -> bool {
    let status = rustix::fs::statfs(socket.with_file_name(""));
    status.is_ok_and(|status| !LOCAL_FILE_SYSTEMS.contains(&(status.f_type as u32)))
}

#[cfg(not(target_os = "linux"))]
fn is_shared(_socket: &Path) -> bool {
    false
}

impl Host {
    /// Returns the other machine that runs the node of this socket, or on which it was killed.
    pub(crate) fn other(socket: &Path) -> Option<Self> {
        let host: Self = serde_json::from_slice(&fs::read(path_beside(socket)).ok()?).ok()?;
        // A laptop or a container gets another name without becoming another machine.
        (host.name != own_name() && (host.is_shared || is_shared(socket))).then_some(host)
    }

    pub(crate) fn addresses(&self) -> Vec<Address> {
        self.addresses.iter().filter_map(|address| address.parse().ok()).collect()
    }

    /// Says how to start the node if it no longer runs.
    pub(crate) fn advice(&self, socket: &Path) -> String {
        format!(
            "if it has ended, start it again on {}; to move it here, make sure that it has ended, and delete {}",
            self.name,
            path_beside(socket).display()
        )
    }

    pub(crate) fn conflict(&self, socket: &Path) -> Failure {
        Failure::failed(format!(
            "this node runs on {}, which shares its directory with this machine",
            self.name
        ))
        .with_hint(&self.advice(socket))
    }
}

/// The claim of this machine to a node's directory. Dropping it deletes the file.
pub(crate) struct HostFile(PathBuf);

impl HostFile {
    /// Fails if another machine runs the node. Call this before anything else touches the node's files.
    pub(crate) fn check(socket: &Path) -> Result<(), Failure> {
        Host::other(socket).map_or(Ok(()), |host| Err(host.conflict(socket)))
    }

    /// Records that this machine runs the node. Call this once the socket shows that no other process here does.
    pub(crate) fn create(socket: &Path, addresses: &[Address]) -> Result<Self, Failure> {
        let path = path_beside(socket);
        let addresses = addresses.iter().map(Address::to_string).collect();
        let host = Host { name: own_name(), is_shared: is_shared(socket), addresses };
        let temporary = path.with_extension(format!("{}.{}", host.name, std::process::id()));

        let write = || {
            DirBuilder::new().recursive(true).mode(0o700).create(socket.with_file_name(""))?;
            let mut file = fs::File::create(&temporary)?;
            file.write_all(&serde_json::to_vec(&host)?)?;
            file.sync_all()?;

            // Of two machines that start at once, only one can create the link.
            match fs::hard_link(&temporary, &path) {
                Err(_) if Host::other(socket).is_some() => Err(ErrorKind::AlreadyExists.into()),
                Err(_) => fs::rename(&temporary, &path),
                Ok(()) => Ok(()),
            }
        };
        let written: std::io::Result<()> = write();
        let _ = fs::remove_file(&temporary);

        Self::check(socket)?;
        match written {
            Ok(()) => Ok(Self(path)),
            Err(error) => Err(Failure::failed(format!("cannot write {}: {error}", path.display()))),
        }
    }
}

impl Drop for HostFile {
    fn drop(&mut self) {
        // A file that is left behind only ties the node to this machine.
        let _ = fs::remove_file(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_machine_on_a_shared_directory_keeps_the_node_from_starting() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("control.sock");
        let leave = |name: &str, is_shared| {
            let host = Host { name: name.to_owned(), is_shared, addresses: Vec::new() };
            fs::write(path_beside(&socket), serde_json::to_vec(&host).unwrap()).unwrap();
        };

        leave("login-2.invalid", true);
        let refusal = HostFile::create(&socket, &[]).err().unwrap().to_string();
        assert!(refusal.contains("runs on login-2.invalid") && Host::other(&socket).is_some(), "{refusal}");

        leave(&own_name(), true);
        drop(HostFile::create(&socket, &[]).unwrap());
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);

        leave("former-name.invalid", false);
        assert_eq!(HostFile::check(&socket).is_err(), is_shared(&socket));
    }

    #[test]
    fn file_of_version_0_1_15_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let released = r#"{"name":"login-2.invalid","is_shared":true,"addresses":["192.0.2.1:7"]}"#;
        fs::write(directory.path().join("host.json"), released).unwrap();

        let host = Host::other(&directory.path().join("control.sock")).unwrap();
        assert_eq!(serde_json::to_string(&host).unwrap(), released);
    }
}
