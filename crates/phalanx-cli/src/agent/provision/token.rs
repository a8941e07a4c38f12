//! Issues the join tokens of temporary workers.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use phalanx::{Address, Control, CredentialState, Login};
use phalanx_operator::api::Text;
use phalanx_operator::api::access::InviteWorkers;
use phalanx_operator::forms::TimeSpan;
use zeroize::Zeroizing;

use super::program::Failure;

/// A machine may wait in a queue for days.
const LIFETIME: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// The age at which a token that workers share is replaced.
const RENEWAL_MS: u64 = 24 * 60 * 60 * 1_000;

pub(super) struct Tokens {
    pub(super) control: Control,
    /// Whether the configuration names the node's addresses.
    pub(super) is_advertised: bool,
}

impl Tokens {
    /// Returns a token, which admits one worker unless it `is_shared`.
    pub(super) async fn issue(&self, is_shared: bool) -> Result<Login, Failure> {
        let failure = |error: String| Failure::not_run(format!("cannot issue a join token: {error}"));
        let count = (!is_shared).then_some(std::num::NonZeroU32::MIN);
        let request = InviteWorkers { within: Some(Text(TimeSpan(LIFETIME))), count, reach: Vec::new() };
        let issued = Box::pin(super::context(&self.control).invoke(request)).await;
        let text = Zeroizing::new(issued.map_err(|error| failure(error.to_string()))?.invitation);
        let token = text.parse::<Login>().map_err(|error| failure(error.to_string()))?;
        // The node detects the address of its default route, but compute nodes are often on another network.
        let (mut addresses, local) = (token.addresses().to_vec(), self.control.local_addr());
        if !self.is_advertised && local.ip().is_unspecified() {
            let all = interfaces().into_iter().filter(|ip| ip.is_ipv4() || local.is_ipv6());
            let is_new = |at: &SocketAddr| token.addresses().iter().all(|it| it.socket_addr() != Some(*at));
            addresses
                .extend(all.map(|ip| SocketAddr::new(ip, local.port())).filter(is_new).map(Address::from));
        }
        Ok(token.reached_at(addresses))
    }

    /// Returns whether a token is recent, and has been neither revoked nor locked out by a new secret.
    pub(super) fn is_current(&self, token: &Login) -> bool {
        let (certificates, token) = (self.control.certificates(), token.passport());
        certificates.cluster_time_ms() < token.issued_unix_ms.saturating_add(RENEWAL_MS)
            && certificates
                .credentials()
                .iter()
                .any(|it| it.name == token.name && it.state == CredentialState::Valid)
    }
}

/// Returns the addresses of this machine that other machines may reach.
#[cfg(target_os = "linux")]
pub(in crate::agent) fn interfaces() -> Vec<IpAddr> {
    let all = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let running = all.filter(|it| it.flags.contains(nix::net::if_::InterfaceFlags::IFF_RUNNING));
    let addresses = running.filter_map(|it| it.address).filter_map(|address| {
        let v4 = address.as_sockaddr_in().map(|it| it.ip()).filter(|ip| !ip.is_link_local());
        let v6 = address.as_sockaddr_in6().map(|it| it.ip()).filter(|ip| !ip.is_unicast_link_local());
        v4.map(IpAddr::V4).or(v6.map(IpAddr::V6))
    });
    addresses.filter(|ip| !ip.is_loopback()).collect()
}

#[cfg(not(target_os = "linux"))]
pub(in crate::agent) fn interfaces() -> Vec<IpAddr> {
    Vec::new()
}
