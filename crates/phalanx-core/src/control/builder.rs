//! Configures and starts a control node.

use std::time::Duration;

use phalanx_base::{Address, AddressList, Role};
use phalanx_jobs::{EventHandler, JobClass};
use phalanx_node_core::StartError;
use phalanx_node_core::internal::{ControlContext, ControlOptions, Setup};
use phalanx_transport::Credential;

use super::Control;
use crate::builder::{node_builder, setup};
use crate::event::event_log::EventLog;
use crate::services::{self, ControlSettings};
use crate::worker_list::WorkerList;

/// A builder that configures and starts a [`Control`] node.
///
/// # Examples
///
/// ```
/// use phalanx::{Control, Secret};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let secret: Secret = std::env::var("PHALANX_SECRET")?.parse()?;
/// let control = Control::builder("shop", &secret)
///     .id("control-1")
///     .listen("10.0.0.1:7000")
///     .peers(["10.0.0.2:7000", "10.0.0.3:7000"])
///     .expected_controls(3)
///     .start()
///     .await?;
/// control.wait_ready().await?;
/// # Ok(()) }
/// ```
#[must_use = "call start() to start the control node"]
pub struct ControlBuilder {
    setup: Setup,
    options: ControlOptions,
    pub(crate) services: ControlSettings,
}

phalanx_base::opaque_debug!(ControlBuilder);

impl Control {
    /// Returns a builder for a control node of the named cluster, which authenticates with `secret`.
    pub fn builder(cluster: impl Into<String>, secret: impl Into<Credential>) -> ControlBuilder {
        ControlBuilder {
            setup: setup(cluster.into(), secret.into(), phalanx_base::Address::DEFAULT_PORT),
            options: ControlOptions { service_work: services::WORK, ..ControlOptions::default() },
            services: ControlSettings::default(),
        }
    }
}

node_builder!(
    ControlBuilder,
    "Sets the address to bind the socket to. Defaults to `0.0.0.0:7000`, or to `[::]:7000` if the machine has only \
     IPv6 or one of the `peers` is an IPv6 address."
);

impl ControlBuilder {
    /// Sets the addresses at which other nodes reach this one, in order of preference. Defaults to the listen
    /// address. If the node listens on all interfaces, it instead detects its addresses from the machine's
    /// interfaces and from the addresses at which other control nodes see it, and keeps them up to date.
    pub fn advertise(mut self, addresses: impl IntoIterator<Item = Address>) -> Self {
        match AddressList::new(addresses) {
            Ok(addresses) => self.options.addresses = Some(addresses),
            Err(error) => self.setup.record_error(error),
        }
        self
    }

    /// Sets the node's relative share of the workers. Defaults to 1.
    pub fn weight(mut self, weight: u16) -> Self {
        self.options.weight = weight;
        self
    }

    /// Sets the node's failure zone, such as a rack. A worker's standby control nodes are in other zones than
    /// its owner, and the voters of the cluster state are spread over the zones.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.options.zone = zone.into();
        self
    }

    /// Sets the size in bytes above which transactions may not grow the [cluster state](Control::state). Defaults to
    /// 2 GiB, or an eighth of the disk if that is less. The leader's setting applies, so give all control nodes the same.
    pub fn state_quota(mut self, bytes: u64) -> Self {
        self.options.state_quota = Some(bytes);
        self
    }

    /// Makes this node wait for the [cluster state](Control::state) while it has no replica, and makes a cluster
    /// that it creates *strict*: no node takes over, shrinks or merges the state by itself. Set this on every control
    /// node. An existing cluster becomes strict only with `phalanx state strict`.
    ///
    /// A waiting node is not ready, and admits no workers. A new cluster starts once three nodes with durable stores
    /// are connected, or [the expected number](Self::expected_controls) if that is higher.
    pub fn strict_state(mut self) -> Self {
        self.options.strict_state = true;
        self
    }

    /// Sets how many control nodes, including this one, must join a new cluster before this node takes its
    /// share of the workers. Defaults to 1. This never stops a running cluster or keeps a node from joining
    /// one. See [`Control::formation`].
    pub fn expected_controls(mut self, count: usize) -> Self {
        self.options.expected_controls = count;
        self
    }

    /// Sets how long to wait for the [expected control nodes](Self::expected_controls). Defaults to one
    /// minute. After that, the node reports that it has given up, and hosts no workers until they join. A
    /// node that has served before waits at most ten seconds, and then serves with the control nodes that are
    /// present.
    pub fn form_deadline(mut self, deadline: Duration) -> Self {
        self.options.form_deadline = deadline;
        self
    }

    /// Admits only workers that have their own certificate (see
    /// [`Certificates::invite_worker`](crate::Certificates::invite_worker)), and rejects the shared worker
    /// credential. Set this on every control node.
    pub fn refuse_shared_worker_key(mut self) -> Self {
        self.options.refuses_shared_key = true;
        self
    }

    /// Registers the handler for the events of a job class. Register it on every control node, for the class
    /// version that the workers run. A worker's events go to whichever control node hosts it, and a node
    /// without the handler acknowledges and drops them.
    pub fn events<C: JobClass>(mut self, handler: impl EventHandler<C>) -> Self {
        let registered = self.options.handlers.register::<C, _>(handler);
        self.setup.note(registered);
        self
    }

    /// Starts the node, which keeps discovering other control nodes for as long as it runs.
    ///
    /// # Errors
    /// Returns [`StartError`] if the node cannot start. Nothing is left running in that case.
    pub async fn start(self) -> Result<Control, StartError> {
        let node = self.setup.prepare(Role::Control).await?;
        let log = EventLog::new(node.boot.generation, node.environment.wall_clock.clone());
        let mut cx = ControlContext::new(node, self.options, log.sink())?;
        let (missing, objects) = services::start_on_control(&mut cx, log, self.services);
        WorkerList::start(&mut cx, missing, objects);
        crate::named::start_on_control(&mut cx);

        let changes = phalanx_node_core::internal::HostedChanges::new(cx.control.service.clone());
        let control = Control { node: cx.run().await };
        super::temporary_workers::start(&control, changes);
        Ok(control)
    }
}
