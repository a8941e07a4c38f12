//! Switches one thread to the Unix user that runs the items. A worker that runs as root uses this to access files with
//! the permissions of that user.

use std::io;

use phalanx_jobs::items::UnixUser;

/// A guard that restores the thread's original user when it is dropped. A thread that is spawned while the guard exists
/// inherits the items' user, and keeps that user afterwards.
pub(super) struct UserGuard {
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux changes the user"))]
    own: Option<UnixUser>,
}

impl UserGuard {
    pub(super) fn enter(user: Option<&UnixUser>) -> io::Result<Self> {
        let Some(user) = user.filter(|it| it.user != rustix::process::geteuid().as_raw()) else {
            return Ok(Self { own: None });
        };

        let own = UnixUser {
            user: rustix::process::geteuid().as_raw(),
            group: rustix::process::getegid().as_raw(),
            groups: rustix::process::getgroups()?.into_iter().map(|group| group.as_raw()).collect(),
        };
        let guard = Self { own: Some(own) };
        set_groups(user)?;
        set_user(user)?;
        Ok(guard)
    }
}

#[cfg(target_os = "linux")]
impl Drop for UserGuard {
    fn drop(&mut self) {
        if let Some(own) = &self.own
            && let Err(error) = set_user(own).and_then(|()| set_groups(own))
        {
            tracing::error!(%error, "cannot restore the user of a thread; restart the worker");
        }
    }
}

/// Changes only the thread's effective user ID. The real and saved IDs stay the same, so `user` cannot send signals to
/// the thread, and the thread can switch back.
#[cfg(target_os = "linux")]
fn set_user(user: &UnixUser) -> io::Result<()> {
    Ok(rustix::thread::set_thread_res_uid(None, rustix::thread::Uid::from_raw(user.user), None)?)
}

#[cfg(target_os = "linux")]
fn set_groups(user: &UnixUser) -> io::Result<()> {
    use rustix::thread::{Gid, set_thread_groups, set_thread_res_gid};

    set_thread_groups(&Vec::from_iter(user.groups.iter().copied().map(Gid::from_raw)))?;
    Ok(set_thread_res_gid(None, Gid::from_raw(user.group), None)?)
}

#[cfg(not(target_os = "linux"))]
fn set_user(_: &UnixUser) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(not(target_os = "linux"))]
use set_user as set_groups;
