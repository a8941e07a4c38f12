//! Sizing of a UDP socket's kernel buffers. The kernel silently caps the size at the system limit, so the
//! result has to be read back.

use std::net::UdpSocket;
use std::sync::atomic::{AtomicBool, Ordering};

use quinn::udp::UdpSocketState;

/// The buffer size requested for each direction: 16 ms of traffic at 1 Gbit/s.
const WANTED_BYTES: usize = 2 * 1024 * 1024;

/// Whether the warning about small buffers has been logged. The limit applies to all sockets, so once is
/// enough.
static IS_TOLD: AtomicBool = AtomicBool::new(false);

/// Requests large socket buffers, and warns once if the kernel grants less.
pub(super) fn ask(state: &UdpSocketState, socket: &UdpSocket) {
    for outcome in [
        state.set_recv_buffer_size(socket.into(), WANTED_BYTES),
        state.set_send_buffer_size(socket.into(), WANTED_BYTES),
    ] {
        if let Err(error) = outcome {
            tracing::debug!(%error, "cannot set the socket buffer size");
        }
    }
    let [receives, sends] = granted(state, socket);
    if let Some(settings) = settings(receives, sends)
        && !IS_TOLD.swap(true, Ordering::Relaxed)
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
    let told = [state.recv_buffer_size(socket.into()), state.send_buffer_size(socket.into())];
    let counts = if cfg!(target_os = "linux") { 2 } else { 1 };
    // If the size cannot be read, assume that the request was granted.
    told.map(|bytes| bytes.map_or(WANTED_BYTES, |bytes| bytes / counts))
}

/// Returns the sysctl settings that an administrator must raise, or `None` if none is known to help.
fn settings(receives: usize, sends: usize) -> Option<String> {
    let lacking = [("net.core.rmem_max", receives), ("net.core.wmem_max", sends)];
    let lacking = lacking.into_iter().filter(|(_, bytes)| cfg!(target_os = "linux") && *bytes < WANTED_BYTES);
    let settings: Vec<String> = lacking.map(|(name, _)| format!("{name}={WANTED_BYTES}")).collect();
    (!settings.is_empty()).then(|| settings.join(" "))
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn what_the_kernel_has_cut_is_read_back() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let state = UdpSocketState::new((&socket).into()).unwrap();
        ask(&state, &socket);
        let [receives, sends] = granted(&state, &socket);
        for (name, granted) in [("rmem_max", receives), ("wmem_max", sends)] {
            // These settings are not visible inside a separate network namespace.
            let Ok(most) = std::fs::read_to_string(format!("/proc/sys/net/core/{name}")) else { continue };
            assert_eq!(granted, most.trim().parse::<usize>().unwrap().min(WANTED_BYTES), "{name}");
        }
    }

    #[test]
    fn only_what_is_too_little_is_to_be_set() {
        assert_eq!(settings(WANTED_BYTES, WANTED_BYTES), None);
        assert_eq!(settings(212_992, WANTED_BYTES).unwrap(), "net.core.rmem_max=2097152");
        assert_eq!(settings(0, 0).unwrap(), "net.core.rmem_max=2097152 net.core.wmem_max=2097152");
    }
}
