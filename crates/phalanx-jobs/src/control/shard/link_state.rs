//! Link-level information about a worker: its wire version and transport acknowledgements.

use std::time::Instant;

use super::ShardCore;
use crate::control::Proxy;
use crate::session::LinkNumber;

impl ShardCore {
    /// Sets the wire version of the worker on `link`. Until this is called, version 1 is assumed.
    pub fn handle_wire(&mut self, link: LinkNumber, wire: u16) {
        if let Some(proxy) = self.proxy_over(link) {
            proxy.set_wire(wire);
        }
    }

    /// Records the number of acknowledgements that the worker's process has sent over `link`. Call this with
    /// each [`Beat`](crate::wire::Beat) sent, because an idle worker gives no other sign of being alive.
    pub fn handle_acknowledged(&mut self, now: Instant, link: LinkNumber, count: u64) {
        if let Some(proxy) = self.proxy_over(link) {
            proxy.handle_acknowledged(now, count);
        }
    }

    fn proxy_over(&mut self, link: LinkNumber) -> Option<&mut Proxy> {
        let proxy = self.links.get(&link).and_then(|worker| self.proxies.get_mut(worker));
        proxy.filter(|proxy| proxy.link_id() == Some(link))
    }
}
