//! A network namespace that drops all UDP.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use crate::Failure;
use crate::install::program;

/// The `unshare` flags to try: as root, or as an unprivileged user in a new user namespace.
const FLAG_CANDIDATES: [&[&str]; 2] = [&["--net"], &["--map-root-user", "--net"]];

/// A script that brings up the new namespace's loopback interface and then executes its arguments.
const LOOPBACK_UP: &str = "ip link set lo up && exec \"$0\" \"$@\"";

/// Like [`LOOPBACK_UP`], but also drops all UDP. The `local` routing rule has the highest priority, so it is
/// moved down to let the blackhole rule match first.
const TCP_ONLY: &str = "ip link set lo up && ip rule add pref 1 lookup local && ip rule del pref 0 \
    && ip rule add pref 0 ipproto udp blackhole && exec \"$0\" \"$@\"";

/// The `unshare` flags that work on this machine, if any.
static UNSHARE_FLAGS: LazyLock<Option<&'static [&'static str]>> = LazyLock::new(|| {
    FLAG_CANDIDATES.into_iter().find(|flags| wrapped(flags, LOOPBACK_UP).is_some_and(works))
});

fn wrapped(flags: &[&str], script: &str) -> Option<Command> {
    let mut command = Command::new(program("unshare")?);
    command.args(flags).args(["sh", "-c", script]);
    Some(command)
}

fn works(mut command: Command) -> bool {
    let quiet = command.arg("true").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    quiet.status().is_ok_and(|status| status.success())
}

/// Returns a command that runs `program` in a network namespace that drops all UDP.
pub(crate) fn without_udp(program: &Path) -> Result<Command, Failure> {
    let flags = UNSHARE_FLAGS
        .ok_or("cannot create a network namespace: this needs `ip` and permission to run `unshare --net`")?;
    let mut command = wrapped(flags, TCP_ONLY).ok_or("`unshare` is not installed")?;
    command.arg(program);
    Ok(command)
}
