//! The routes that this node announces to its peers: one per subscribed filter, or one widened route for
//! several.
//!
//! Peers look up each topic once per shape, so the number of shapes is limited. A filter whose shape exceeds
//! the limit is widened to its literal prefix followed by `#`.

use phalanx_base::sorted::SortedMap;
use serde::{Deserialize, Serialize};

use crate::filter::Filter;
use crate::fingerprint::{Fingerprint, FingerprintMap, Hasher, Shape};

/// The maximum number of filter shapes that a node announces exactly. A shape is a filter's number of levels
/// and the positions of its wildcards. Further filters are announced in a broader form, whose shapes (one per
/// number of levels) do not count. A real fleet of devices needs few shapes, so exceeding the limit suggests
/// abusive clients.
pub(crate) const EXACT_SHAPES_MAX: usize = 64;

/// The routes that were added and removed since an earlier point.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    pub(crate) added: Vec<Fingerprint>,
    pub(crate) removed: Vec<Fingerprint>,
}

/// A checksum of a set of routes, which two nodes compare to verify that they are in sync.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RouteChecksum {
    pub(crate) count: u64,
    pub(crate) xor: u64,
}

impl RouteChecksum {
    pub(crate) fn add(&mut self, fingerprint: Fingerprint) {
        self.count += 1;
        self.xor ^= fingerprint.0;
    }

    pub(crate) fn remove(&mut self, fingerprint: Fingerprint) {
        self.count -= 1;
        self.xor ^= fingerprint.0;
    }
}

/// The compact form in which a topic filter is announced to other nodes: its shape (the number of levels and
/// the positions of wildcards) and its hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) shape: Shape,
    pub(super) fingerprint: Fingerprint,
}

impl Route {
    pub(super) fn new(hasher: &Hasher, filter: &Filter) -> Self {
        Self { shape: Shape::of(filter), fingerprint: hasher.filter(filter) }
    }

    /// Returns a route that is broader than `filter`. It matches every topic under the levels that precede
    /// the filter's first wildcard.
    pub(super) fn wide(hasher: &Hasher, filter: &Filter) -> Self {
        Self { shape: Shape::wide(filter), fingerprint: hasher.wide(filter) }
    }
}

/// The routes that this node announces to its peers, each with the number of subscribed topic filters that
/// use it.
#[derive(Debug, Default)]
pub(super) struct Announced {
    routes: FingerprintMap<Fingerprint, u32>,
    shapes: SortedMap<Shape, u32>,
    /// The routes added (`true`) or removed (`false`) since the changes were last taken.
    changed: SortedMap<Fingerprint, bool>,
    checksum: RouteChecksum,
}

impl Announced {
    /// Returns whether a filter of this shape (level count and wildcard positions) can be announced exactly.
    /// Otherwise the limit on shapes is reached, and the filter must be widened to its literal prefix
    /// followed by `#`.
    pub(super) fn allows_shape(&self, shape: Shape) -> bool {
        shape.is_wide() || self.shapes.contains_key(&shape) || self.exact_shapes() < EXACT_SHAPES_MAX
    }

    pub(super) fn exact_shapes(&self) -> usize {
        self.shapes.keys().filter(|shape| !shape.is_wide()).count()
    }

    pub(super) fn add(&mut self, route: Route) {
        *self.shapes.entry(route.shape).or_default() += 1;
        let filters = self.routes.entry(route.fingerprint).or_default();
        *filters += 1;
        if *filters == 1 {
            self.checksum.add(route.fingerprint);
            self.change(route.fingerprint, true);
        }
    }

    pub(super) fn remove(&mut self, route: Route) {
        if let Some(filters) = self.shapes.get_mut(&route.shape) {
            *filters -= 1;
            if *filters == 0 {
                self.shapes.remove(&route.shape);
            }
        }
        let Some(filters) = self.routes.get_mut(&route.fingerprint) else { return };
        *filters -= 1;
        if *filters == 0 {
            self.routes.remove(&route.fingerprint);
            self.checksum.remove(route.fingerprint);
            self.change(route.fingerprint, false);
        }
    }

    /// Records that a route was added or removed. The same route is always added and removed alternately, so
    /// a second change cancels the pending one.
    fn change(&mut self, fingerprint: Fingerprint, is_added: bool) {
        if self.changed.remove(&fingerprint).is_none() {
            self.changed.insert(fingerprint, is_added);
        }
    }

    pub(super) fn take_changes(&mut self) -> Changes {
        let mut changes = Changes::default();
        for (fingerprint, is_added) in std::mem::take(&mut self.changed) {
            if is_added { changes.added.push(fingerprint) } else { changes.removed.push(fingerprint) }
        }
        changes
    }

    pub(super) fn routes(&self) -> impl Iterator<Item = Fingerprint> {
        self.routes.keys().copied()
    }

    pub(super) fn shapes(&self) -> Vec<Shape> {
        self.shapes.keys().copied().collect()
    }

    pub(super) fn checksum(&self) -> RouteChecksum {
        self.checksum
    }
}
