#![doc = include_str!("../README.md")]

#[doc(inline)]
pub use phalanx_core::{
    AnyError, Bytes, Config, Control, ControlBuilder, Environment, EventContext, EventHandler, FileStore,
    JobClass, JobHandler, Json, NodeId, Nothing, RequestContext, Secret, Signal, TaskContext, Worker,
    WorkerBuilder, event_fn, job_class, request_fn, task_fn,
};
#[doc(inline)]
pub use phalanx_core::{
    auth, batch, cluster, data, discovery, jobs, metrics, node, placement, prelude, provision, seams, state,
    task, topics,
};

// Every name of these modules is also available at the root.
#[doc(no_inline)]
pub use self::{
    auth::*, batch::*, cluster::*, data::*, discovery::*, jobs::*, metrics::*, node::*, placement::*,
    state::*, task::*, topics::*,
};

#[doc(no_inline)]
pub use phalanx_core::serde;

// The names under which these types were released.
#[doc(no_inline)]
#[expect(deprecated, reason = "`ClassName` is such a name")]
pub use phalanx_core::{
    ClassName, Copies, DepotConfig, DepotError, Knowledge, Passport, PassportChangeError, PassportError,
    PassportKey, PassportKind, PassportStatus, Passports, Right, Rights, RightsError, SignedPassport,
    UnknownRight,
};

#[doc(hidden)]
pub use phalanx_core::is_reverting;
