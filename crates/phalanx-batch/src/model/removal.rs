//! The progress and the outcome of a control node's removal.

/// The progress of copying files between control nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CopyProgress {
    /// The approximate size of the files that have their copies.
    pub done_bytes: u64,
    /// The size of the files when the copying began, or 0 before that.
    pub total_bytes: u64,
}

impl CopyProgress {
    pub(crate) fn advance(&mut self, bytes: u64) {
        // A running batch adds files that the total does not include.
        self.done_bytes = self.total_bytes.min(self.done_bytes + bytes);
    }
}

/// How a removal has dealt with the node's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Handover {
    /// The remaining control nodes have all of them.
    Complete,
    /// The node is down, so its files could not be read.
    NodeIsDown,
}

/// The names of the batches, pipelines, schedules and artifacts that may lack files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FileLosses {
    /// These refer to a file that no node has.
    pub lost: Vec<String>,
    /// These could not be checked, for example because another node is down too.
    pub unconfirmed: Vec<String>,
}
