//! The settings that the builders of control nodes and workers share.

use phalanx_node_core::internal::Setup;
use phalanx_transport::Credential;

/// Returns the default settings of a node of this build.
pub(crate) fn setup(cluster: String, credential: Credential, default_port: u16) -> Setup {
    let mut setup =
        Setup::new(cluster, credential, phalanx_node_core::internal::ListenAddress::Wildcard(default_port));
    setup.has_services = cfg!(feature = "services");
    setup
}

/// Defines the methods that the control node and worker builders have in common.
macro_rules! node_builder {
    ($builder:ident, $listen:literal) => {
        impl $builder {
            /// Sets the node's name, which must be unique in the cluster. By default the node picks a random
            /// name and saves it in its store. The default store is in memory, so an unnamed node is a new
            /// node at each start, and its former name still counts towards the majority of control nodes for
            /// a day. Give control nodes a name or a [`FileStore`](crate::FileStore).
            pub fn id(mut self, id: &str) -> Self {
                self.setup.set_id(id);
                self
            }

            #[doc = $listen]
            pub fn listen(mut self, address: &str) -> Self {
                self.setup.listen = address.into();
                self
            }

            /// Adds a strategy for discovering control nodes. Can be called several times; the node tries the
            /// addresses from all strategies.
            pub fn discover(mut self, strategy: impl phalanx_discovery::Discover) -> Self {
                self.setup.discover(strategy);
                self
            }

            /// Adds fixed addresses of control nodes: a string such as `"10.0.0.1:7000, 10.0.0.2"`, a socket
            /// address, or a list. This is a shorthand for [`discover`](Self::discover) with a static list.
            pub fn peers(mut self, peers: impl crate::IntoPeers) -> Self {
                crate::peers::discover(&mut self.setup, peers);
                self
            }

            /// Sets the address in the [endpoints](crate::Services) of this node's tasks. By default, the node detects it.
            pub fn service_address(mut self, address: std::net::IpAddr) -> Self {
                self.setup.task_address = Some(address);
                self
            }

            /// Sets the node's labels.
            pub fn labels(mut self, labels: phalanx_base::Labels) -> Self {
                self.setup.labels = labels;
                self
            }

            /// Adds resources that tasks and batch items can reserve, or overrides the detected `cores`,
            /// `memory` and `gpu`. An amount of zero removes a resource. Invalid resources fail the start.
            #[allow(clippy::needless_pass_by_value, reason = "like the other settings")]
            pub fn resources(mut self, resources: phalanx_base::Resources) -> Self {
                self.setup.resources = std::mem::take(&mut self.setup.resources).with_all(&resources);
                self
            }

            /// Sets a resource that consists of named devices, such as the GPUs `["2", "3"]`. A task learns its
            /// devices from [`TaskContext::device_variables`](crate::TaskContext::device_variables).
            pub fn devices(mut self, name: &str, ids: impl IntoIterator<Item = impl Into<String>>) -> Self {
                self.setup.devices.insert(name.to_owned(), ids.into_iter().map(Into::into).collect());
                self
            }

            /// Registers the handler for a job class that the node runs.
            pub fn job<C: phalanx_jobs::JobClass>(
                mut self,
                handler: impl phalanx_jobs::JobHandler<C>,
            ) -> Self {
                let registered = self.setup.jobs.register::<C, _>(handler);
                self.setup.note(registered);
                self
            }

            /// Lets the node read the inputs of batches from S3, and publish their results there. Pass the `Endpoints` of
            /// `phalanx-drivers`, which has them with its feature `s3`.
            pub fn s3(mut self, endpoints: impl phalanx_jobs::items::s3::S3Access) -> Self {
                self.setup.jobs.set_s3(std::sync::Arc::new(endpoints));
                self
            }

            /// Makes the files of all batches bypass the node's store, because their client is in this process.
            #[doc(hidden)]
            pub fn local_route(mut self, route: std::sync::Arc<dyn phalanx_jobs::items::LocalRoute>) -> Self {
                self.setup.jobs.set_local_route(route);
                self
            }

            /// Sets the node's timeouts and limits.
            pub fn config(mut self, config: crate::Config) -> Self {
                self.setup.config = config;
                self
            }

            /// Sets the tracer that records the spans of calls, such as the OpenTelemetry tracer from
            /// `phalanx-telemetry`. Without one, the node propagates traces but records no spans.
            pub fn tracer(mut self, tracer: impl phalanx_jobs::Tracer) -> Self {
                self.setup.tracer = Some(std::sync::Arc::new(tracer));
                self
            }

            /// Limits the node to wire versions up to `wire_max`, like an older release. For tests of
            /// mixed-version clusters.
            #[doc(hidden)]
            pub fn speaking(mut self, wire_max: u16) -> Self {
                self.setup.wire.max = wire_max;
                self
            }

            /// Starts no service, like a node of `phalanx-core` without the feature `services`. Their accessors then
            /// panic. For tests of mixed clusters.
            #[doc(hidden)]
            pub fn without_services(mut self) -> Self {
                self.setup.has_services = false;
                self
            }

            /// Sets the node's network, clock, store and other external dependencies. The default is the real
            /// environment.
            pub fn environment(mut self, environment: crate::Environment) -> Self {
                self.setup.environment = Some(environment);
                self
            }
        }
    };
}
pub(crate) use node_builder;
