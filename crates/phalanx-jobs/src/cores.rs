//! The protocol's state machines and their parts, which use no I/O, clock or async runtime.
//!
//! [`WorkerCore`] runs on a worker, and [`ShardCore`] on a control node. Only a driver or a simulator needs them.

pub use crate::compat::{
    ClientQuestions, DataQuestions, MetricsQuestions, OperatorQuestions, PassportQuestions, ShareQuestions,
    TopicQuestions,
};
pub use crate::control::{ControlEvent, Handle, LinkEnd, Proxy, ProxyCall, ShardCore, WorkerLink};
pub use crate::events::{Cursor, Entry, Log, Outbox, Received};
pub use crate::instances::{InstanceTable, Predecessors};
pub use crate::operations::{Operation, OperationReply, Operations};
pub use crate::ownership::{
    Acting, Arbiter, Dialled, Directory, Finder, FinderConfig, Handover, Holding, NoDirectory, Owners, Pacer,
    Present, Stage, Step, Steward, Target, Verdict,
};
pub use crate::pinned_input::Shelf;
pub use crate::session::{Admitted, LinkNumber, Session, SessionLink, SessionTimeout, Side, Violation};
pub use crate::started_calls::{Begun, BegunTable};
pub use crate::task_queries::{HealthQuestions, TaskAnswer, TaskQuestion, TaskQuestions};
pub use crate::tasks::{TaskStart, TaskTable, Waiting, Watch};
pub use crate::transmit::Transmit;
pub use crate::worker::{WorkerCore, WorkerEvent, WorkerIdentity};
