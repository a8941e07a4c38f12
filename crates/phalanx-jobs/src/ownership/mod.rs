//! Decides which control node hosts a worker's proxy. Control nodes claim the worker, and the worker
//! arbitrates between them.
//!
//! On the worker, the [`Arbiter`] is the only issuer of fences (fencing tokens), and the [`Finder`] searches
//! for an owner. On a control node, the [`Steward`] is the ownership policy: it derives the next step from
//! the acting owner and the proxy's state. A worker is moved by a [`Handover`], at a rate that the [`Pacer`]
//! limits. Placement is outside this crate, and supplies the owners through [`Owners`].

mod arbiter;
mod directory;
mod finder;
mod handover;
mod pacer;
mod policy;

pub use arbiter::{Arbiter, Present, Verdict};
pub use directory::{Directory, NoDirectory, WorkerHistory};
pub use finder::{Dialled, Finder, FinderConfig, Target};
pub use handover::{GIVING_PAUSE, GIVING_STEP_MAX, Handover, Stage};
pub use pacer::{MOVES_IN_FLIGHT_MAX, MOVES_PER_SECOND, Pacer};
pub use policy::{Holding, Step, Steward};

use phalanx_base::{AddressList, NodeId, RosterVersion};

use crate::wire::Standby;

/// The control node that should currently host a worker's proxy, according to this node's view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acting {
    /// The name of the control node that should currently host the worker.
    pub node: NodeId,
    /// The addresses of the control node that should currently host the worker.
    pub addresses: AddressList,
    /// The control nodes that take over the worker if `node` fails, in order of preference.
    pub standbys: Vec<Standby>,
}

impl Acting {
    /// Returns this control node's name and addresses as a `Standby`, the form in which they are sent to
    /// workers.
    #[must_use]
    pub fn as_standby(&self) -> Standby {
        Standby { node: self.node.clone(), addresses: self.addresses.clone() }
    }

    /// Returns the control nodes that a worker dials when its link is lost, in order: the owner, then the
    /// standbys.
    #[must_use]
    pub fn to_dial(&self) -> Vec<Standby> {
        std::iter::once(self.as_standby()).chain(self.standbys.iter().cloned()).collect()
    }
}

/// An immutable view of placement and membership. It is replaced whenever either changes.
pub trait Owners: Send + Sync + 'static {
    /// Returns the control node that should host the proxy of `worker`, or `None` while no control node owns
    /// any partition of the ring.
    fn acting(&self, worker: &NodeId) -> Option<Acting>;
    /// Returns whether `control` is the local node.
    fn is_me(&self, control: &NodeId) -> bool;
    /// Returns whether membership considers `control` down.
    fn is_down(&self, control: &NodeId) -> bool;
    /// Returns every control node that may host a worker, including this one. These are all that have neither
    /// left nor been evicted, whether or not they appear alive.
    fn controls(&self) -> Vec<NodeId>;
    /// Returns the live control nodes that [`controls`](Self::controls) omits because they have another history of
    /// the cluster state. Their workers are not listed, but can be located to read their metrics.
    #[doc(hidden)]
    fn foreign(&self) -> Vec<NodeId> {
        Vec::new()
    }
    /// Returns the version of the roster that this view is based on.
    fn roster(&self) -> RosterVersion;
    /// Returns whether this node is allowed to hand over workers. It is not allowed to while it sees at most
    /// half of the control nodes, because the other half may have a different view.
    fn may_give(&self) -> bool {
        true
    }
    /// Returns whether this control node is about to leave the cluster. If so, it hands over all its workers
    /// without waiting for the roster of control nodes to become stable.
    fn is_leaving(&self) -> bool {
        false
    }
}
