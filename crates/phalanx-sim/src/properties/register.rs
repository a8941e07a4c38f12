//! The history of one key of the cluster state, seen as a register with compare-and-set.

use std::fmt;
use std::time::Duration;

use phalanx_base::NodeId;

/// A function that returns whether the history of a key is linearizable.
pub(crate) type Checker = fn(&[Operation]) -> bool;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Call {
    Read,
    /// Writes `new` if the value is `expected`, where `None` means that the key is absent.
    Swap {
        expected: Option<u64>,
        new: u64,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Return {
    Value(Option<u64>),
    Swapped(bool),
}

/// The time at which a call started or returned.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment {
    /// The position among all starts and returns, several of which can have the same simulated time.
    pub(crate) step: u64,
    pub(crate) elapsed: Duration,
}

#[derive(Debug, Clone)]
pub(crate) struct Operation {
    pub(crate) node: NodeId,
    pub(crate) call: Call,
    pub(crate) invoked: Moment,
    /// `None` if the call is open: it may take effect at any later time, or never.
    pub(crate) returned: Option<(Moment, Return)>,
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3} s (step {})", self.elapsed.as_secs_f64(), self.step)
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {:?} at {}, ", self.invoked, self.call, self.node)?;
        match self.returned {
            Some((moment, value)) => write!(f, "returned {value:?} at {moment}"),
            None => f.write_str("outcome unknown"),
        }
    }
}
