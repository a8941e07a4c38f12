//! Fuzzes the membership protocol by corrupting the gossip between two control nodes. Both nodes must keep
//! running and stay within their size limits.

#![cfg_attr(libfuzzer, no_main)]
#![expect(clippy::disallowed_methods, reason = "the state machines need some instant to count from")]

use std::time::Instant;

use fuzz::fuzz_target;
use phalanx_base::{AddressList, Boot, Generation, NodeId};
use phalanx_membership::{
    Channel, Config, DATAGRAM_BYTES_MAX, LocalMember, Membership, ROSTER_NODES_MAX, RosterSnapshot,
    SYNC_BYTES_MAX,
};

/// The number of messages to deliver. Two nodes need far fewer to discover each other.
const MESSAGES_MAX: u8 = 100;

// Each change is a message number, an offset in that message, and a byte to XOR there.
fuzz_target!(|changes: Vec<(u8, u16, u8)>| {
    let now = Instant::now();
    let mut nodes = [start("anna", 1, now), start("bela", 2, now)];
    let boots = nodes.each_ref().map(|node| node.local().clone());
    for (node, peer) in nodes.iter_mut().zip(boots.iter().rev()) {
        node.activate(now);
        node.handle_peer_reachable(now, peer.clone(), None);
    }
    for number in 0..MESSAGES_MAX {
        let from = usize::from(number % 2);
        let Some(transmit) = nodes[from].poll_transmit() else { continue };
        let mut message = transmit.payload.to_vec();
        for (_, at, change) in changes.iter().filter(|(of, ..)| *of == number) {
            let at = usize::from(*at) % message.len().max(1);
            message.get_mut(at).into_iter().for_each(|byte| *byte ^= change);
        }
        let to = &mut nodes[1 - from];
        // A corrupt message may be rejected. Both nodes continue either way.
        let _ = match transmit.channel {
            Channel::Datagram => {
                assert!(transmit.payload.len() <= DATAGRAM_BYTES_MAX);
                to.handle_datagram(now, &boots[from].node, &message).map_err(drop)
            }
            Channel::Sync => {
                assert!(transmit.payload.len() <= SYNC_BYTES_MAX);
                to.handle_sync(now, &boots[from].node, &message).map_err(drop)
            }
        };
    }
    for (node, boot) in nodes.iter().zip(&boots) {
        assert_eq!(node.local(), boot);
        assert!(node.roster().entries().len() <= ROSTER_NODES_MAX);
        // The stored snapshot must still decode.
        assert!(RosterSnapshot::decode(&node.snapshot().encode()).is_ok());
    }
});

fn start(name: &str, seed: u64, now: Instant) -> Membership {
    let (Ok(node), Ok(addresses)) =
        (NodeId::new(name), format!("{name}.example:7000").parse::<AddressList>())
    else {
        panic!("the node name and address are valid");
    };
    let local = LocalMember::new(Boot { node, generation: Generation::from_u64(1) }, addresses);
    let Ok(node) = Membership::new(Config::lan(), local, seed, now) else { panic!("the preset is valid") };
    node
}
