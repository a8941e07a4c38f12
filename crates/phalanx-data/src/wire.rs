//! What a worker with copies is asked and told: the messages of the job class [`Copies`].
//!
//! Their forms are fixed once they are released. What comes later gets a class of its own.

use bytes::Bytes;
use phalanx_jobs::{JobClass, Nothing};
use serde::{Deserialize, Serialize};

use crate::depot::{Found, Held, Released, Size, Sum, Version, Written};
use crate::digest::ObjectDigest;
use crate::entry::Entry;
use crate::name::{ObjectName, SetName};
use crate::part::{Part, PartOf};
use crate::places::{Orders, PlacesNumber};
use crate::stamp::Stamp;

/// The job class of copies. A worker has it once its program has registered a [`DataServer`](crate::DataServer).
#[derive(Debug)]
pub enum Copies {}

impl JobClass for Copies {
    const NAME: &'static str = "driver.data";
    const VERSION: u32 = 1;
    type Request = CopyQuestion;
    type Reply = CopyAnswer;
    type Task = CopyTask;
    type Output = CopyTaskEnd;
    type Command = CopyCommand;
    type CommandReply = CopySoFar;
    type Event = Nothing;
    type Error = CopyError;
}

/// How many names one answer has.
pub const NAMES_MAX: usize = 1_000;

/// How many sums one answer has.
pub const SUMS_MAX: usize = 4_096;

/// How many bytes of small objects one message carries.
pub const CONTENT_BYTES_MAX: usize = 512 << 10;

/// How many bytes of a large object one answer has.
pub const PIECE_BYTES_MAX: usize = 256 << 10;

/// One name's new word on its way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntrySent {
    /// The name.
    pub name: ObjectName,
    /// What is written.
    pub entry: Entry,
    /// The bytes of a small object.
    pub content: Option<Bytes>,
    /// The number under which the bytes of a large one have arrived.
    pub arrived: Option<u128>,
}

/// What a copy is asked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyQuestion {
    /// Write these, all in one part.
    Write {
        /// The part.
        of: PartOf,
        /// Where its copies are.
        orders: Orders,
        /// The entries.
        entries: Vec<EntrySent>,
    },
    /// What are the last words on these names, or the versions that have certain bytes?
    Read {
        /// The part.
        of: PartOf,
        /// The names.
        names: Vec<(ObjectName, Option<ObjectDigest>)>,
    },
    /// What are the bytes of a large object from some place on? [`PIECE_BYTES_MAX`] at most.
    Piece {
        /// The part.
        of: PartOf,
        /// The object.
        name: ObjectName,
        /// Which version of it.
        entry: Entry,
        /// The place.
        from: u64,
    },
    /// Which versions of a name are there?
    History {
        /// The part.
        of: PartOf,
        /// The name.
        name: ObjectName,
    },
    /// Which objects are there?
    List {
        /// The part.
        of: PartOf,
        /// How their names begin.
        prefix: String,
        /// The last name of the page before.
        after: Option<ObjectName>,
        /// How many at most; no answer has more than [`NAMES_MAX`].
        count_max: u32,
    },
    /// What do the entries of some minutes come to? [`SUMS_MAX`] at most.
    Sums {
        /// The part.
        of: PartOf,
        /// Where its copies are.
        orders: Orders,
        /// The first minute, and the one after the last.
        minutes: (u64, u64),
        /// How many minutes one sum has.
        step: u64,
    },
    /// Which entries are of these minutes? [`NAMES_MAX`] at most.
    WrittenIn {
        /// The part.
        of: PartOf,
        /// The first minute, and the one after the last.
        minutes: (u64, u64),
        /// The last entry of the page before.
        after: Option<(Stamp, ObjectName)>,
    },
    /// Let the copy go, which has nothing left to give under these places.
    Release {
        /// The part.
        of: PartOf,
        /// The places.
        number: PlacesNumber,
    },
    /// What do the copies of a set come to?
    Sizes {
        /// The set.
        set: SetName,
    },
    /// Hold an object for a task that is about to start here, under this number. Its last word must not be older than a stamp.
    Hold {
        /// The part.
        of: PartOf,
        /// The object.
        name: ObjectName,
        /// The stamp.
        since: Stamp,
        /// The number, at random.
        number: u128,
    },
    /// Which copies are here? [`NAMES_MAX`] at most.
    Report {
        /// The last copy of the page before.
        after: Option<PartOf>,
    },
}

/// What a copy answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyAnswer {
    /// What has become of each write, in their order.
    Written(Vec<Written>),
    /// What is known of each name, in their order, and of fewer where they would not fit into one message.
    Read(Vec<Option<Found>>),
    /// The bytes; none at the end.
    Piece(Bytes),
    /// The versions, the last word first.
    History(Vec<Version>),
    /// Objects in the order of their names.
    List(Vec<(ObjectName, Entry)>),
    /// The sums, and the orders that the copy knows.
    Sums(Vec<Sum>, Orders),
    /// Entries in the order of their stamps.
    WrittenIn(Vec<(ObjectName, Entry)>),
    /// What has become of the copy.
    Released(Released),
    /// Each copy of the set that is here.
    Sizes(Vec<(Part, Size)>),
    /// What has become of the wish to hold an object.
    Held(Held),
    /// The copies in the order of their names, and how many bytes all of them take and may take.
    Report {
        /// The copies.
        copies: Vec<CopyReport>,
        /// How many bytes all copies of the worker take.
        bytes: u64,
        /// How many they may take.
        bytes_max: u64,
    },
}

/// What a worker says of a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyReport {
    /// Of which part.
    pub of: PartOf,
    /// Where the others are, as it knows it.
    pub orders: Orders,
    /// What it comes to.
    pub size: Size,
}

/// Bytes of a large object to a worker, or from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyTask {
    /// They come as a transfer, from where they broke off.
    Take {
        /// The number by which another try finds them.
        id: u128,
        /// How many they are.
        bytes: u64,
    },
    /// They are fetched, each time from the place in the note on.
    Give {
        /// The part.
        of: PartOf,
        /// The object.
        name: ObjectName,
        /// Which version of it.
        entry: Entry,
    },
}

/// What a task with bytes is told.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyCommand {
    /// How far have the bytes arrived?
    SoFar,
    /// Forget them: the source has others now.
    Restart,
    /// Nothing more is fetched.
    Done,
}

/// How far bytes have arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopySoFar {
    /// How many.
    pub bytes: u64,
    /// Their hash.
    pub digest: ObjectDigest,
}

/// What a task with bytes has come to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyTaskEnd {
    /// All bytes are on the disk, and have this hash.
    Taken(ObjectDigest),
    /// They were fetched, or no caller wants them any more.
    Given,
}

/// Why a worker with copies does not do what it is asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum CopyError {
    /// Its disk refuses.
    #[error("its disk refuses: {0}")]
    Disk(String),
    /// It has no room.
    #[error("it has no room for {bytes} bytes")]
    Full {
        /// How many bytes were announced.
        bytes: u64,
    },
    /// The same bytes come from another caller.
    #[error("another caller sends the same bytes")]
    Busy,
    /// It does not have the object any more.
    #[error("it does not have this object any more")]
    Gone,
    /// The bytes are not those that were announced.
    #[error("the bytes are not those that were announced")]
    Corrupt,
    /// The transfer broke off. What has arrived stays for another try.
    #[error("the transfer broke off")]
    Interrupted,
}

/// The text of the [`CopyError::Disk`] for a damaged object. Other nodes compare it, so it must not change.
const DAMAGED: &str = "the replica of this object is damaged";

impl CopyError {
    pub(crate) fn damaged() -> Self {
        Self::Disk(DAMAGED.to_owned())
    }

    /// Whether the worker has the object, but its bytes are missing or do not match its hash.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        matches!(self, Self::Disk(text) if text == DAMAGED)
    }

    /// Whether another try at the same worker may go otherwise.
    #[must_use]
    pub fn may_pass(&self) -> bool {
        matches!(self, Self::Busy | Self::Interrupted | Self::Corrupt)
    }
}
