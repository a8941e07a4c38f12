//! The core's seeded random number generator, and the hash that assigns keys to nodes.
//!
//! Both are implemented here, because runs must replay and all nodes must make the same choice, on every
//! platform and with every dependency version.

use phalanx_base::NodeId;

use crate::Key;

/// SplitMix64 (Steele, Lea, Flood: Fast Splittable Pseudorandom Number Generators, OOPSLA 2014).
#[derive(Debug)]
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns a random number below `bound`, or 0 if `bound` is 0. The modulo bias is negligible for gossip.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.0) % bound.max(1)
    }
}

fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Returns the node that takes over `key`: the one with the highest weight for it (rendezvous hashing, Thaler
/// and Ravishankar, 1998). All callers with the same `nodes` get the same result.
pub(crate) fn pick<'a>(key: &Key, nodes: impl IntoIterator<Item = &'a NodeId>) -> Option<&'a NodeId> {
    nodes.into_iter().max_by_key(|node| (weight(key, node), *node))
}

/// Hashes the key's table, the key's name and the node ID with FNV-1a, adding a terminator after each. The
/// result goes through an extra mixing step, because FNV-1a alone distributes the last bytes poorly.
fn weight(key: &Key, node: &NodeId) -> u64 {
    let texts = [key.table().as_str(), key.name(), node.as_str()];
    let bytes = texts.iter().flat_map(|text| text.bytes().chain([0xff]));
    mix(bytes
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Table;

    #[test]
    fn keys_are_spread_evenly_and_only_those_of_a_lost_node_move() {
        let nodes: Vec<NodeId> = (0..4).map(|n| NodeId::new(&format!("node-{n}")).unwrap()).collect();
        let mut counts = [0; 4];
        for n in 0..4_000 {
            let key = Key::new(Table::new("jobs").unwrap(), &format!("job-{n}")).unwrap();
            let first = pick(&key, &nodes).unwrap();
            counts[nodes.iter().position(|node| node == first).unwrap()] += 1;
            let rest = pick(&key, &nodes[1..]).unwrap();
            assert!(first == &nodes[0] || rest == first);
        }
        assert!(counts.iter().all(|count| (850..1_150).contains(count)), "{counts:?}");
        assert_eq!(pick(&Key::of_node(Table::new("jobs").unwrap(), &nodes[0]), &[]), None);
    }
}
