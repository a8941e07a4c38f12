//! Sizing of a UDP socket's kernel buffers. The kernel silently caps the size at the system limit, so the
//! result has to be read back.

use std::net::UdpSocket;
use std::sync::atomic::{AtomicBool, Ordering};

use quinn::udp::UdpSocketState;

/// The buffer size requested for each direction: 16 ms of traffic at 1 Gbit/s.
const WANTED_BYTES: usize = 2 * 1024 * 1024;

/// Whether the warning about small buffers has been logged. The limit applies to all sockets, so once is
/// enough.
static HAS_WARNED: AtomicBool = AtomicBool::new(false);

/// Requests large socket buffers, and warns once if the kernel grants less.
pub(super) fn enlarge(state: &UdpSocketState, socket: &UdpSocket) {
    for outcome in [
        state.set_recv_buffer_size(socket.into(), WANTED_BYTES),
        state.set_send_buffer_size(socket.into(), WANTED_BYTES),
    ] {
        if let Err(error) = outcome {
            tracing::debug!(%error, "cannot set the socket buffer size");
        }
    }

    let [receives, sends] = granted(state, socket);
    if let Some(settings) = sysctl_settings(receives, sends)
        && !HAS_WARNED.swap(true, Ordering::Relaxed)
    {
        tracing::warn!(
            receives,
            sends,
            wanted = WANTED_BYTES,
            "the UDP socket buffers are smaller than requested, so packets may be lost under load; run \
             `sysctl -w {settings}` on this machine, and add the same settings to /etc/sysctl.d to keep \
             them after a reboot"
        );
    }
}

/// Returns the usable receive and send buffer sizes in bytes. Linux reports twice the usable size to account
/// for its bookkeeping (see `socket(7)`).
fn granted(state: &UdpSocketState, socket: &UdpSocket) -> [usize; 2] {
    let reported = [state.recv_buffer_size(socket.into()), state.send_buffer_size(socket.into())];
    let factor = if cfg!(target_os = "linux") { 2 } else { 1 };
    // If the size cannot be read, assume that the request was granted.
    reported.map(|bytes| bytes.map_or(WANTED_BYTES, |bytes| bytes / factor))
}

/// Returns the sysctl settings that an administrator must raise, or `None` if none is known to help.
fn sysctl_settings(receives: usize, sends: usize) -> Option<String> {
    let lacking = [("net.core.rmem_max", receives), ("net.core.wmem_max", sends)];
    let lacking = lacking.into_iter().filter(|(_, bytes)| cfg!(target_os = "linux") && *bytes < WANTED_BYTES);
    let sysctl_settings: Vec<String> = lacking.map(|(name, _)| format!("{name}={WANTED_BYTES}")).collect();
    (!sysctl_settings.is_empty()).then(|| sysctl_settings.join(" "))
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn capped_buffer_size_is_read_back() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let state = UdpSocketState::new((&socket).into()).unwrap();
        enlarge(&state, &socket);
        let [receives, sends] = granted(&state, &socket);
        for (name, granted) in [("rmem_max", receives), ("wmem_max", sends)] {
            // These settings are not visible inside a separate network namespace.
            let Ok(limit) = std::fs::read_to_string(format!("/proc/sys/net/core/{name}")) else { continue };
            assert_eq!(granted, limit.trim().parse::<usize>().unwrap().min(WANTED_BYTES), "{name}");
        }
    }

    #[test]
    fn only_insufficient_limits_are_suggested() {
        assert_eq!(sysctl_settings(WANTED_BYTES, WANTED_BYTES), None);
        assert_eq!(sysctl_settings(212_992, WANTED_BYTES).unwrap(), "net.core.rmem_max=2097152");
        assert_eq!(sysctl_settings(0, 0).unwrap(), "net.core.rmem_max=2097152 net.core.wmem_max=2097152");
    }
}
