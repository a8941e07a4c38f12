//! The Unix socket through which local operators reach a node.
//!
//! The socket's file mode is the only access control: anyone who can open it can operate the node.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};

use tokio::net::{UnixListener, UnixSocket, UnixStream};

/// Only the owner may enter the directory and open the socket.
const DIRECTORY_MODE: u32 = 0o700;
const SOCKET_MODE: u32 = 0o600;

/// The maximum number of connections that may wait to be accepted.
const BACKLOG: u32 = 1_024;

/// The runtime directory for sockets when the user has none.
const SYSTEM_RUNTIME_DIRECTORY: &str = "/run";

/// An error from binding the operator socket. Any existing file at the path is left in place.
#[derive(Debug, thiserror::Error)]
pub enum SocketError {
    /// Another node is listening on the socket.
    #[error("another node is listening on {}: stop it, or give this node another socket path", path.display())]
    InUse {
        /// The path of the socket.
        path: PathBuf,
    },
    /// The path exists, but is not a socket.
    #[error("{} exists and is not a socket: remove it, or give another path", path.display())]
    NoSocket {
        /// The path that is occupied.
        path: PathBuf,
    },
    /// Creating the socket or its directory failed with an I/O error.
    #[error("cannot listen on {}: {error}; give a path that this user can write to", path.display())]
    System {
        /// The path of the socket.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        error: io::Error,
    },
}

/// Returns a node's default socket path: `phalanx/NAME.sock` in the given runtime directory
/// (`$XDG_RUNTIME_DIR`), or in `/run` if there is none. `name` is the cluster's name.
#[must_use]
pub fn default_socket(runtime_directory: Option<&Path>, name: &str) -> PathBuf {
    let directory = runtime_directory.unwrap_or(Path::new(SYSTEM_RUNTIME_DIRECTORY));
    directory.join("phalanx").join(format!("{name}.sock"))
}

/// A listening Unix socket that only its owner may open. Dropping it removes the file. Connections wait until
/// a [`Server`](crate::Server) accepts them.
#[derive(Debug)]
pub struct Socket {
    listener: UnixListener,
    path: PathBuf,
}

impl Socket {
    /// Listens at `path`, and creates its directory if needed. Replaces a stale socket left by a dead node,
    /// but not that of a running one. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Returns a [`SocketError`] if the path is in use or cannot be bound. Any existing file is left in
    /// place.
    pub async fn bind(path: impl AsRef<Path>) -> Result<Self, SocketError> {
        let path = path.as_ref();
        let system = |error| SocketError::System { path: path.to_owned(), error };
        let directory =
            path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
        fs::DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(directory).map_err(system)?;
        // Lock the directory, so that a node cannot mistake the new socket of one that starts concurrently
        // for a stale one.
        let lock_file = File::open(directory).map_err(system)?;
        lock_file.lock().map_err(system)?;
        remove_stale(path).await?;
        let unbound = UnixSocket::new_stream().map_err(system)?;
        // On Linux the file inherits the mode of the unbound socket, so no other user can open it even
        // briefly.
        let only_owner = || fs::Permissions::from_mode(SOCKET_MODE);
        let opened = File::from(unbound.as_fd().try_clone_to_owned().map_err(system)?);
        let _ = opened.set_permissions(only_owner());
        unbound.bind(path).map_err(system)?;
        let socket = Self { listener: unbound.listen(BACKLOG).map_err(system)?, path: path.to_owned() };
        fs::set_permissions(path, only_owner()).map_err(system)?;
        Ok(socket)
    }

    /// Accepts the next connection.
    pub(crate) async fn accept(&self) -> io::Result<UnixStream> {
        self.listener.accept().await.map(|(stream, _)| stream)
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // If removal fails, the next node replaces the stale socket.
        let _ = fs::remove_file(&self.path);
    }
}

/// Removes a stale socket at `path`. Fails if the socket is live, or if the file is not a socket.
async fn remove_stale(path: &Path) -> Result<(), SocketError> {
    let system = |error| SocketError::System { path: path.to_owned(), error };
    let metadata = match fs::symlink_metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(system(error)),
    };
    if !metadata.file_type().is_socket() {
        return Err(SocketError::NoSocket { path: path.to_owned() });
    }
    match UnixStream::connect(path).await {
        Ok(_) => Err(SocketError::InUse { path: path.to_owned() }),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            fs::remove_file(path).map_err(system)
        }
        Err(error) => Err(system(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_path_is_in_the_user_or_system_runtime_directory() {
        let user = default_socket(Some(Path::new("/run/user/7")), "media");
        assert_eq!(user, Path::new("/run/user/7/phalanx/media.sock"));
        assert_eq!(default_socket(None, "media"), Path::new("/run/phalanx/media.sock"));
    }

    #[tokio::test]
    async fn socket_is_owner_only_and_removed_on_drop() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("deep/media.sock");
        let socket = Socket::bind(&path).await.unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&path), mode(path.parent().unwrap())), (0o600, 0o700));
        drop(socket);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn live_socket_is_kept_and_stale_socket_is_replaced() {
        // A closed listener must refuse connections at once.
        if test_kit::rerun_in_own_process() {
            return;
        }

        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("media.sock");
        let live = Socket::bind(&path).await.unwrap();
        assert!(matches!(Socket::bind(&path).await, Err(SocketError::InUse { .. })));
        UnixStream::connect(&path).await.expect("the live socket still accepts connections");
        drop(live);

        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        assert!(path.exists(), "the standard library leaves the file, as a killed process does");
        Socket::bind(&path).await.unwrap();
    }

    #[tokio::test]
    async fn regular_file_at_the_path_is_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("media.sock");
        fs::write(&path, "precious").unwrap();
        assert!(matches!(Socket::bind(&path).await, Err(SocketError::NoSocket { .. })));
        assert_eq!(fs::read_to_string(&path).unwrap(), "precious");
    }
}
