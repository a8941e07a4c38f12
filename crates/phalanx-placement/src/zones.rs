//! Zone rules for standby control nodes, which stay outside the owner's failure zone where possible.

use phalanx_base::sorted::SortedMap;

/// The failure zone of each node, as a number. A node without a zone forms a zone of its own.
pub(crate) struct Zones {
    zone: Vec<usize>,
    /// The number of nodes in each zone.
    sizes: Vec<usize>,
}

/// How a standby must differ from the nodes already chosen for a partition, the strictest rule first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    /// The standby must be in a different zone from every node already chosen for the partition.
    FreshZone,
    /// The standby must be in a different zone than the owner. The owner is the first of the nodes already
    /// chosen.
    AwayFromOwner,
    /// Zones are ignored: any node that has not been chosen yet can be the standby.
    OtherNode,
}

impl Zones {
    /// Assigns a number to each zone, given the zone name of each node. An empty name means that the node has
    /// no zone.
    pub(crate) fn new<'a>(names: impl Iterator<Item = &'a str>) -> Self {
        let mut numbers = SortedMap::new();
        let mut zones = Self { zone: Vec::new(), sizes: Vec::new() };
        for name in names {
            let fresh = zones.sizes.len();
            let number = if name.is_empty() { fresh } else { *numbers.entry(name).or_insert(fresh) };
            if number == fresh {
                zones.sizes.push(0);
            }
            zones.sizes[number] += 1;
            zones.zone.push(number);
        }
        zones
    }

    fn zone_of(&self, node: u16) -> usize {
        self.zone[usize::from(node)]
    }

    /// Returns the strictest zone rule for choosing a standby that some control node outside `taken`
    /// satisfies. Returns `None` if every node is in `taken`. Choosing the rule before searching the ring
    /// avoids searches that cannot succeed.
    pub(crate) fn strictest_rule(&self, taken: &[u16]) -> Option<Rule> {
        let owner_zone = self.zone_of(*taken.first()?);
        let mut taken_zones: Vec<usize> = taken.iter().map(|node| self.zone_of(*node)).collect();
        let taken_elsewhere = taken_zones.iter().filter(|zone| **zone != owner_zone).count();
        taken_zones.sort_unstable();
        taken_zones.dedup();
        if self.sizes.len() > taken_zones.len() {
            Some(Rule::FreshZone)
        } else if self.zone.len() - self.sizes[owner_zone] > taken_elsewhere {
            Some(Rule::AwayFromOwner)
        } else if self.zone.len() > taken.len() {
            Some(Rule::OtherNode)
        } else {
            None
        }
    }

    /// Returns whether `node` meets the zone rule for becoming a standby. `taken` lists the nodes that are
    /// already chosen, starting with the owner.
    pub(crate) fn allow(&self, rule: Rule, node: u16, taken: &[u16]) -> bool {
        let differs = |other: &u16| self.zone_of(*other) != self.zone_of(node);
        match rule {
            Rule::FreshZone => taken.iter().all(differs),
            Rule::AwayFromOwner => !taken.contains(&node) && taken.iter().take(1).all(differs),
            Rule::OtherNode => !taken.contains(&node),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_as_strict_as_the_zones_allow() {
        let zones = Zones::new(["a", "a", "b", "b"].into_iter());
        assert_eq!(zones.strictest_rule(&[0]), Some(Rule::FreshZone));
        assert_eq!(zones.strictest_rule(&[0, 2]), Some(Rule::AwayFromOwner));
        assert_eq!(zones.strictest_rule(&[0, 2, 3]), Some(Rule::OtherNode));
        assert_eq!(zones.strictest_rule(&[0, 1, 2, 3]), None);
        let allowed = |rule, taken: &[u16]| (0..4).filter(|node| zones.allow(rule, *node, taken)).collect();
        let allowed: Vec<Vec<u16>> = vec![
            allowed(Rule::FreshZone, &[0]),
            allowed(Rule::AwayFromOwner, &[0, 2]),
            allowed(Rule::OtherNode, &[0, 2]),
        ];
        assert_eq!(allowed, [vec![2, 3], vec![3], vec![1, 3]]);
    }

    #[test]
    fn nodes_without_a_zone_share_none() {
        let zones = Zones::new(["", "", "a"].into_iter());
        assert_eq!(zones.strictest_rule(&[0]), Some(Rule::FreshZone));
        assert!(zones.allow(Rule::FreshZone, 1, &[0]) && !zones.allow(Rule::FreshZone, 0, &[0]));
        assert_eq!(Zones::new([""].into_iter()).strictest_rule(&[0]), None);
    }
}
