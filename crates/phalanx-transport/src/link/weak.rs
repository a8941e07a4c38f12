//! A weak reference to a link.

use std::sync::{Arc, Weak};

use super::{Inner, Link};

/// A reference to a link that does not keep the link alive.
pub(crate) struct WeakLink(Weak<Inner>);

impl WeakLink {
    pub(crate) fn is_alive(&self) -> bool {
        self.0.strong_count() > 0
    }

    pub(crate) fn upgrade(&self) -> Option<Link> {
        self.0.upgrade().map(Link)
    }
}

impl Link {
    pub(crate) fn downgrade(&self) -> WeakLink {
        WeakLink(Arc::downgrade(&self.0))
    }
}
