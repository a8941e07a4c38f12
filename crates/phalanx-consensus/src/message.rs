//! The requests that control nodes exchange, and their responses. Released variants never change.

use bytes::Bytes;
use phalanx_base::fields::{Codec, recode};
use phalanx_base::{Boot, NodeId};
use serde::{Deserialize, Serialize};

use crate::command::{Ballot, LogEntry, Outcome, Proposal};
use crate::rules::announcement::{Announcement, Extra};
use crate::rules::group::{GroupId, Position, RaftId};
use crate::rules::history::Outline;
use crate::rules::tally::Tally;

/// The messages between replicas, for fuzzing.
pub const CODECS: &[Codec] = &[recode::<Request>, recode::<Response>];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
    Announce(Box<Bulletin>),
    /// A Raft message. It names the group and the recipient's Raft ID, because a node that has lost its log must
    /// not answer for its former self.
    Raft {
        from: NodeId,
        group: GroupId,
        to: RaftId,
        rpc: Rpc,
    },
    /// Asks the leader to commit a proposal.
    Propose {
        group: GroupId,
        proposal: Proposal,
    },
    /// Asks the leader for a log index that includes every committed write.
    ReadIndex {
        group: GroupId,
    },
    /// Asks the leader how far each member lags.
    Lag {
        group: GroupId,
    },
    /// Asks the node with the most advanced replica to replace a group that has lost its majority.
    Recover {
        group: GroupId,
    },
    /// Asks a node to pass an encoded request to a node that the sender has no link to.
    Relay {
        to: NodeId,
        is_bulk: bool,
        request: Bytes,
    },
    /// A whole announcement. A node of 0.1.13 refuses this request and the next one, because it cannot decode them.
    AnnounceHistory(Box<(Bulletin, Extra)>),
    /// Like `Raft`, from a member whose log has epochs.
    RaftWithEpochs {
        from: NodeId,
        group: GroupId,
        to: RaftId,
        rpc: Rpc,
        log: Outline,
        tally: Option<Tally>,
    },
}

/// A numbered announcement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bulletin {
    pub(crate) boot: Boot,
    pub(crate) number: u64,
    pub(crate) announcement: Announcement,
}

impl Bulletin {
    /// Moves out the part that the released encoding omits.
    pub(crate) fn split(mut self) -> Box<(Self, Extra)> {
        let extra = std::mem::take(&mut self.announcement.extra);
        Box::new((self, extra))
    }

    pub(crate) fn joined((mut bulletin, extra): (Self, Extra)) -> Self {
        bulletin.announcement.group.iter_mut().for_each(|group| group.is_strict = extra.history.is_strict);
        bulletin.announcement.extra = extra;
        bulletin
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Rpc {
    Append {
        vote: Ballot,
        previous: Option<Position>,
        entries: Vec<LogEntry>,
        committed: Option<Position>,
    },
    Vote {
        vote: Ballot,
        last: Option<Position>,
        is_pre_vote: bool,
        is_transfer: bool,
    },
    TransferLeadership {
        vote: Ballot,
        to: RaftId,
        last: Option<Position>,
    },
    /// Rows of a snapshot. Chunk 0 starts a transfer, and the chunk with the leader's vote ends it.
    Snapshot {
        transfer: u64,
        chunk: u64,
        rows: Vec<(Bytes, Bytes)>,
        vote: Option<Ballot>,
    },
    /// Notifies a member that it has lost entries that it had acknowledged, and so must rejoin under a new ID.
    LogReverted,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Response {
    /// The request had no effect.
    Refused,
    /// The request may have had an effect.
    Unknown,
    /// A relayed request got no response.
    Undelivered(RequestError),
    Done,
    /// The recipient's own announcement, and whether it has recorded the sender's.
    Announced {
        is_recorded: bool,
        bulletin: Box<Bulletin>,
    },
    /// The follower's log does not contain the previous entry.
    Conflict,
    /// The recipient's vote, after a snapshot or a rejected append.
    Ballot(Ballot),
    Voted {
        vote: Ballot,
        is_granted: bool,
        last: Option<Position>,
    },
    /// The log index that the requester must wait for, and the outcome of each proposed command.
    Committed {
        index: u64,
        outcomes: Vec<Outcome>,
    },
    /// The number of log entries that each member lacks.
    Lag(Vec<(RaftId, u64)>),
    /// Like `Announced`, with the whole announcement.
    AnnouncedHistory {
        is_recorded: bool,
        bulletin: Box<(Bulletin, Extra)>,
    },
    /// Like `Done`, for an append with epochs. The member has sent no read or write lately, so it awaits no commit.
    DoneAndPassive,
    /// The append was refused, because its [`Tally`] has decreased.
    SenderReverted,
}

/// The reason why a request got no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RequestError {
    /// The request was not sent, because there is no link to the node.
    #[error("there is no link to the node")]
    NotSent,
    /// The request was not sent, because the node's version has no cluster state. Only a relay of 0.1.13 reports this.
    #[error("the node's version has no cluster state")]
    Unsupported,
    /// The request may have arrived.
    #[error("the node did not respond")]
    Lost,
}

impl Request {
    /// Returns whether the request belongs on the lane for large transfers.
    pub(crate) fn is_bulk(&self) -> bool {
        matches!(
            self,
            Self::Raft { rpc: Rpc::Snapshot { .. }, .. }
                | Self::RaftWithEpochs { rpc: Rpc::Snapshot { .. }, .. }
        )
    }
}
