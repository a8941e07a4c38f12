//! The result of a lookup: socket addresses to dial, and the addresses they were resolved from.

use std::net::SocketAddr;

use phalanx_base::Address;

/// A socket address at which a discovery strategy expects a control node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Candidate {
    /// The address before name resolution. Used in messages, and for parameters such as the transport.
    pub address: Address,
    /// The resolved socket address to dial.
    pub socket: SocketAddr,
}

/// A list of candidates in dialing order. No two have the same socket address and transport.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Candidates(Vec<Candidate>);

impl Candidates {
    /// The maximum number of candidates: four socket addresses for each of 128 control nodes. A limit is
    /// needed because the source of a lookup may be wrong or hostile, and each candidate costs a connection
    /// attempt.
    pub const LENGTH_MAX: usize = 512;

    /// Appends a candidate. Returns `false`, without adding it, if it is a duplicate or the list already has
    /// [`Candidates::LENGTH_MAX`] entries.
    pub fn add(&mut self, candidate: Candidate) -> bool {
        let key = |candidate: &Candidate| (candidate.socket, candidate.address.transport());
        let is_duplicate = self.0.iter().any(|known| key(known) == key(&candidate));
        let is_accepted = !is_duplicate && self.0.len() < Self::LENGTH_MAX;
        if is_accepted {
            self.0.push(candidate);
        }
        is_accepted
    }

    /// Iterates over the candidates in dialing order.
    pub fn iter(&self) -> std::slice::Iter<'_, Candidate> {
        self.0.iter()
    }

    /// Returns the number of candidates.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns `true` if there are no candidates.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Extend<Candidate> for Candidates {
    fn extend<I: IntoIterator<Item = Candidate>>(&mut self, candidates: I) {
        for candidate in candidates {
            self.add(candidate);
        }
    }
}

impl FromIterator<Candidate> for Candidates {
    /// Collects the first [`Candidates::LENGTH_MAX`] distinct candidates.
    fn from_iter<I: IntoIterator<Item = Candidate>>(candidates: I) -> Self {
        let mut found = Self::default();
        found.extend(candidates);
        found
    }
}

impl IntoIterator for Candidates {
    type Item = Candidate;
    type IntoIter = std::vec::IntoIter<Candidate>;
    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<'a> IntoIterator for &'a Candidates {
    type Item = &'a Candidate;
    type IntoIter = std::slice::Iter<'a, Candidate>;
    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use phalanx_base::TransportKind;

    #[test]
    fn candidates_are_ordered_capped_and_deduplicated() {
        let candidate = |port| {
            let socket = SocketAddr::from(([10, 0, 0, 1], port));
            Candidate { address: socket.into(), socket }
        };
        let found: Candidates = [3, 1, 3, 2, 1].map(candidate).into_iter().collect();
        assert_eq!(found.iter().map(|found| found.socket.port()).collect::<Vec<_>>(), [3, 1, 2]);
        let mut quic = candidate(3);
        quic.address = quic.address.with_transport(TransportKind::Quic);
        assert!(found.clone().into_iter().chain([quic]).collect::<Candidates>().len() == 4);
        let mut full: Candidates = (0..1_000).map(candidate).collect();
        assert_eq!(full.len(), Candidates::LENGTH_MAX);
        assert!(!full.add(candidate(u16::MAX)));
    }
}
