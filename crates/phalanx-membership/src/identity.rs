//! A member's identity in gossip: one boot (process run) of a node, and the number of times that this process
//! has rejoined.
//!
//! The identity is part of every packet, so it holds only what a peer needs to contact the member. The rest
//! is in the roster. A restart gives a node a new [`Generation`](phalanx_base::Generation). A member that was
//! wrongly declared down keeps its generation and raises its *gossip epoch*, because only the failure
//! detector needs to treat it as new.

use phalanx_base::{Address, Boot, NodeId, Role};
use serde::{Deserialize, Serialize};

/// The maximum length in bytes of an address in an identity. Longer ones are omitted, because three
/// identities and a record must fit into one datagram.
pub(crate) const IDENTITY_ADDRESS_BYTES_MAX: usize = 96;

/// A member's identity in gossip. Two identities are equal if they have the same node name, generation
/// and gossip epoch. The address and the role are not compared.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Identity {
    boot: Boot,
    gossip_epoch: u32,
    address: Option<Address>,
    role: Role,
}

impl Identity {
    /// Creates the first gossip identity of a node's process. Its gossip epoch, which counts how often the
    /// process has rejoined, is 0.
    pub(crate) fn new(boot: Boot, address: Option<Address>) -> Self {
        let address = address.filter(|address| address.to_string().len() <= IDENTITY_ADDRESS_BYTES_MAX);
        Self { boot, gossip_epoch: 0, address, role: Role::Control }
    }

    /// Returns this identity without its address.
    pub(crate) fn without_address(&self) -> Self {
        Self { address: None, ..self.clone() }
    }

    pub(crate) fn boot(&self) -> &Boot {
        &self.boot
    }

    pub(crate) fn node(&self) -> &NodeId {
        &self.boot.node
    }

    pub(crate) fn gossip_epoch(&self) -> u32 {
        self.gossip_epoch
    }

    pub(crate) fn address(&self) -> Option<&Address> {
        self.address.as_ref()
    }

    pub(crate) fn role(&self) -> Role {
        self.role
    }
}

impl PartialEq for Identity {
    fn eq(&self, other: &Self) -> bool {
        self.boot == other.boot && self.gossip_epoch == other.gossip_epoch
    }
}

impl Eq for Identity {}

impl foca::Identity for Identity {
    type Addr = NodeId;

    fn renew(&self) -> Option<Self> {
        let gossip_epoch = self.gossip_epoch.checked_add(1)?;
        Some(Self { gossip_epoch, ..self.clone() })
    }

    fn addr(&self) -> NodeId {
        self.boot.node.clone()
    }

    fn win_addr_conflict(&self, other: &Self) -> bool {
        (self.boot.generation, self.gossip_epoch) > (other.boot.generation, other.gossip_epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use foca::Identity as _;
    use phalanx_base::Generation;

    fn identity(generation: u64) -> Identity {
        let node = NodeId::new("a").unwrap();
        Identity::new(Boot { node, generation: Generation::from_u64(generation) }, None)
    }

    #[test]
    fn renewal_raises_the_epoch_and_a_restart_beats_any_renewal() {
        let first = identity(1);
        let renewed = first.renew().unwrap();
        assert_eq!(renewed.boot(), first.boot());
        assert!(renewed.win_addr_conflict(&first) && !first.win_addr_conflict(&renewed));
        assert!(!first.win_addr_conflict(&first));
        assert!(identity(2).win_addr_conflict(&renewed));
        let last = Identity { gossip_epoch: u32::MAX, ..first };
        assert_eq!(last.renew(), None);
    }

    #[test]
    fn long_address_is_omitted() {
        let long: Address = format!("{}.{}:1", "a".repeat(60), "b".repeat(60)).parse().unwrap();
        let short: Address = "a:1".parse().unwrap();
        let boot = identity(1).boot().clone();
        assert_eq!(Identity::new(boot.clone(), Some(long)).address(), None);
        assert_eq!(Identity::new(boot, Some(short.clone())).address(), Some(&short));
    }
}
