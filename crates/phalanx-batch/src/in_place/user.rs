//! Gives one thread of a worker that runs as root the file permissions of its items.

use std::io;

use phalanx_jobs::items::UnixUser;

/// Restores the thread's own user when it is dropped. Threads that are started meanwhile keep the items' user.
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

/// Changes only the effective ID, so that the user cannot signal the thread, and the thread can change back.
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
