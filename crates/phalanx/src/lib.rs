#![doc = include_str!("../README.md")]
#![doc = include_str!("exports.md")]

mod batches;
mod builder;
mod compat;
mod control;
mod data;
mod event;
#[cfg(test)]
mod exports_tests;
mod jobs;
mod labels;
mod missing;
mod peers;
pub mod prelude;
pub mod seams;
mod secret_change;
mod services;
#[cfg(test)]
mod without_udp_tests;
mod work;
mod worker;
mod workforce;

pub use control::{Control, ControlBuilder};
pub use data::{DataSets, SetChangeError};
pub use event::events::{ClusterEvent, ClusterEvents, NumberedEvent};
pub use jobs::{Job, JobChangeError, JobEditError, JobVersion, Jobs};
pub use labels::LabelsChangeError;
pub use missing::{MissingTask, MissingWorker};
pub use peers::IntoPeers;
pub use phalanx_mqtt::{
    Action as TopicAction, ClientInfo, ClientSettings as MqttLimits, ClientsStatus, Identity,
    Rule as TopicRule, Version as MqttVersion, Who,
};
pub use work::{
    MapArrivals, MapError, MapProgress, MapResults, MapTasks, RunError, RunTask, TooFewWorkers,
    WaitForWorkers,
};
pub use worker::{Worker, WorkerBuilder};
pub use workforce::{SubmitError, Workforce};

#[doc(inline)]
pub use phalanx_base::{
    Address, AddressList, Boot, Entropy, Fence, Generation, Labels, NodeId, NodeStatus, Resources,
    ResourcesError, Role, TraceParent, TraceParentError, Usage,
};
#[doc(inline)]
pub use phalanx_batch::{
    Batch, BatchBuilder, BatchError, BatchErrorKind, BatchProgress, BatchResults, BatchSettings, BatchState,
    BatchSummary, Batches, CacheUsage, ItemError, MissedPolicy, OverlapPolicy, Pipeline, PipelineBuilder,
    PipelineStep, Quota, RunOutcome, Schedule, ScheduleProblem, ScheduleProblemKind, ScheduleRun,
    ScheduleState, ScheduleStatus, ScheduleTotals, Schedules, UsageReport, UserUsage,
};
#[doc(inline)]
pub use phalanx_broker::{
    Mqtt, MqttAccount, MqttAccountError, MqttCertificate, MqttError, PublishMessage, RuleChangeError, Topic,
    TopicMessage, TopicPublishError, TopicSubscribeError, TopicSubscriber, TopicValueError, Topics,
    TopicsStatus, TrustedProxy, TrustedProxyError, WebOrigin, WebOriginError, WorkerTopics,
};
#[doc(inline)]
pub use phalanx_consensus::{
    ClusterState, Lock, StateEntry, StateError, StateMember, StateMode, StateStatus, StateWatch, Transaction,
};
#[doc(inline)]
pub use phalanx_data::{
    Answer as RecordsAnswer, Copies, DataClass, DataError, DataNameError, DataProgress, DataServer, DataSet,
    Engine, Kept as DataKept, Listing as DataListing, ObjectDigest, ObjectInfo, Policy as DataPolicy,
    PolicyError, Reading as DataReading, RecordServer, RecordSet, Records, ReplicaStoreConfig,
    ReplicaStoreError, SetName, Stamped,
};
#[doc(inline)]
pub use phalanx_discovery::{
    Announcement, Candidate, Candidates, Discover, DiscoverContext, DiscoverError, Refresh, Resolver,
    StaticPeers, StrategyAddress, StrategyError,
};
#[doc(inline)]
pub use phalanx_jobs::wire::{CallId, ClassId, Instance, InstanceError, OnDisconnect, Receipt, TaskId};
/// The former name of [`ClassId`].
#[deprecated(since = "0.1.4", note = "renamed to `ClassId`")]
pub type ClassName = ClassId;
#[doc(inline)]
pub use phalanx_jobs::{
    AnyError, EventFn, Json, RequestAndTaskFn, RequestFn, TaskFn, event_fn, job_class, request_fn, task_fn,
};
#[doc(inline)]
pub use phalanx_jobs::{
    BlockReason, Blocked, CallError, CallOptions, Cap, CommandReply, Drain, DrainOptions, DrainProgress,
    EmitError, EndSummary, EndedTask, EventContext, EventHandler, Fetch, Forgotten, JobClass, JobHandler,
    Kept, NoObserver, NodeInfo, NodeSummary, Nodes, Nothing, Observation, Observer, OperationError,
    OutgoingTransfer, PayloadError, ProgramExit, Reason, RegisterError, RequestContext, ResourceUsage,
    Signal, Spawn, StopProgress, StoppingTask, TaskContext, TaskDetails, TaskEnding, TaskError, TaskHandle,
    TaskInfo, TaskNote, TaskState, Tasks, Tracer, Transfer, TransferError, WorkerHandle, WorkerInfo,
    check_payload, current_trace,
};
#[doc(inline)]
pub use phalanx_membership::driver::RemoveFailed;
#[doc(inline)]
pub use phalanx_membership::{ClusterView, Liveness, MemberEvent, MemberView};
#[doc(inline)]
pub use phalanx_node::{
    CertificateChangeError, CertificateStatus, Certificates, Config, ConnectError, CredentialState,
    CredentialStatus, DiscoveryView, Environment, FileStore, FileStoreError, Formation, MemoryStore, Meter,
    MetricFamily, MetricKind, MetricSeries, MetricValue, MetricsError, MetricsFormat, NodeMetrics, Notice,
    Operator, OperatorCounts, OperatorError, OperatorListener, OperatorQuestion, OperatorStream,
    OperatorToken, Ownership, PublishError, ReadyError, SecretChangeError, SocketView, StartError, Store,
    StoreError, StrategyView, SyncState, SystemMeter, SystemWallClock, TokioSpawn, WallClock, kept_login,
};
#[doc(inline)]
pub use phalanx_orchestrator::{ServiceEndpoint, ServiceInfo, ServiceWatch, Services};
#[doc(inline)]
pub use phalanx_placement::{
    Choice, Class, Explanation, Metric, Metrics, NeverPlaceable, Placement, Plan, Preferences, Purpose,
    Ranking, Requirements, Selector,
};
#[doc(inline)]
#[doc(hidden)]
pub use phalanx_supervision::is_reverting;
pub use phalanx_supervision::{
    Attempt, Count, EndedAttempt, InstanceName, InstanceRecord, InstanceState, JobEvent, JobName, JobSpec,
    JobState, JobStatus, LostPolicy, NameError, RestartPolicy, RestartWhen, SpecError, Tag, UpdatePolicy,
    UpdateState,
};
#[doc(inline)]
pub use phalanx_topics::{
    ExchangeStatus, Filter as TopicFilter, Properties as TopicProperties, Qos, TopicError, TopicName,
};
#[doc(inline)]
pub use phalanx_transport::{
    BindError, Certificate, CertificateError, CertificateKey, CertificateKind, ClusterId, Credential,
    DialError, Login, LoginError, Network, OperatorRole, Permissions, PermissionsError, Secret, Secrets,
    SecretsError, SignedCertificate, SystemEntropy, TlsProvider, TokioNetwork, UnknownRole, WireRange,
    WorkerCredential, WorkerCredentials,
};

/// A re-export of serde, whose traits the message types of a job class must implement. An application that
/// does not depend on serde can put `#[serde(crate = "phalanx::serde")]` below
/// `#[derive(Serialize, Deserialize)]`.
pub use serde;

// The names under which these types were released.
#[doc(no_inline)]
pub use self::{
    Certificate as Passport, CertificateChangeError as PassportChangeError,
    CertificateError as PassportError, CertificateKey as PassportKey, CertificateKind as PassportKind,
    CertificateStatus as PassportStatus, Certificates as Passports, OperatorRole as Right,
    Permissions as Rights, PermissionsError as RightsError, ReplicaStoreConfig as DepotConfig,
    ReplicaStoreError as DepotError, SignedCertificate as SignedPassport, SyncState as Knowledge,
    UnknownRole as UnknownRight,
};
