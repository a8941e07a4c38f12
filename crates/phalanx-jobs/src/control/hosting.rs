//! Whether this node hosts a worker, as reported to peers and used in loss counts.

use phalanx_base::{Fence, Generation};

use super::mass::Presence;
use super::proxy::{Proxy, WorkerReport};
use crate::ownership::Owners;
use crate::session::LinkNumber;
use crate::wire::{HostedWorker, Hosting};

impl Proxy {
    /// Returns whether this node hosts the worker, expects a change of host, or has no link to it.
    #[must_use]
    pub fn hosting(&self) -> Hosting {
        match (&self.link, self.fence()) {
            (Some(link), Some(fence)) => Hosting::Hosted { fence, generation: link.boot.generation },
            (Some(_), None) => Hosting::Between,
            (None, _) if self.loss.is_some_and(|loss| loss.is_reconnecting) => Hosting::Between,
            // This includes a redirected worker, which keeps its link until it is attached elsewhere or gone.
            (None, _) => Hosting::NotConnected,
        }
    }

    /// Returns the link, fencing token and worker generation to use for transfers, if this node hosts the
    /// worker.
    #[must_use]
    pub fn serving(&self) -> Option<(LinkNumber, Fence, Generation)> {
        let link = self.link.as_ref()?;
        let fence = self.fence()?;
        Some((link.link, fence, link.boot.generation))
    }

    /// Returns whether a drain has nothing left to do for this proxy: no calls are in flight, and the worker
    /// is not hosted here while another control node should own it.
    pub(crate) fn is_drained(&self, owners: &dyn Owners) -> bool {
        self.in_flight.is_empty() && !(self.is_elsewhere(owners) && self.fence().is_some())
    }

    /// Returns whether the worker counts as hosted, missing or away when lost workers are counted. A worker
    /// that has a link is alive, no matter which control node hosts it.
    pub(super) fn presence(&self) -> Presence {
        match (self.serving(), self.loss) {
            (Some(_), _) => Presence::Hosted,
            (None, Some(loss)) if loss.is_missed => Presence::Missing(loss.at),
            (None, _) => Presence::Away,
        }
    }

    /// Returns the worker's details if this node hosts it.
    pub(crate) fn hosted(&self) -> Option<HostedWorker> {
        let (_, fence, generation) = self.serving()?;
        let WorkerReport { tasks, labels, classes, usage } = &self.reported;
        Some(HostedWorker {
            worker: self.worker.clone(),
            generation,
            fence,
            status: self.status,
            tasks: *tasks,
            labels: labels.clone(),
            classes: classes.clone(),
            usage: *usage,
        })
    }
}
