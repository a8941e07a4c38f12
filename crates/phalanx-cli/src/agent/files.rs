//! Raises the agent's open-file limit. Each MQTT client and each worker connected over TCP uses one file
//! descriptor.

/// The target open-file limit, which matches the systemd units that ship with Phalanx. The agent does not go
/// higher on its own, because the programs that it starts inherit the limit.
const OPEN_FILES: u64 = 65_536;

/// Raises the soft open-file limit to `OPEN_FILES`, or to the hard limit if that is lower. Shells and
/// containers often start with 1,024.
pub(super) fn raise_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    // `None` means unlimited.
    let wanted = limit.maximum.map_or(OPEN_FILES, |maximum| maximum.min(OPEN_FILES));
    if limit.current.is_some_and(|current| current < wanted)
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit })
    {
        tracing::warn!(%error, "cannot raise the open-file limit, which caps MQTT and TCP connections; raise LimitNOFILE");
    }
}
