//! The methods that the `Run` of a program and that of a container have in common.

/// Implements the methods. `Duration` and `RunOptions` must be in scope.
macro_rules! common_methods {
    ($run:ty) => {
        impl $run {
            /// Adds an environment variable. Those of the worker are not inherited.
            #[must_use]
            pub fn environment(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
                self.environment.insert(name.into(), value.into());
                self
            }

            /// Sets the working directory.
            #[must_use]
            pub fn directory(mut self, directory: impl Into<String>) -> Self {
                self.folder = Some(directory.into());
                self
            }

            /// The former name of [`directory`](Self::directory).
            #[deprecated(since = "0.1.13", note = "renamed to `directory`")]
            #[must_use]
            pub fn folder(self, directory: impl Into<String>) -> Self {
                self.directory(directory)
            }

            /// Limits the run time. When the timeout expires, a program gets SIGTERM and a container its stop signal,
            /// followed by SIGKILL after the job's `stop-grace` (ten seconds without a job). The task fails with
            /// `ExitedBadly`, whatever the exit code.
            ///
            /// The timeout is stored in the field `environment`, but the task does not see it. A worker older than
            /// 0.1.13 refuses the run as `Invalid`.
            #[must_use]
            pub fn timeout(self, timeout: Duration) -> Self {
                self.with(&RunOptions { timeout: Some(timeout), ..RunOptions::default() })
            }

            /// The value set with [`timeout`](Self::timeout).
            #[must_use]
            pub fn get_timeout(&self) -> Option<Duration> {
                $crate::compat::environment::timeout(&self.environment)
            }

            /// Makes the worker allocate [named ports](crate::ports). Unless a container is on the host's network,
            /// the worker publishes its ports for TCP on the address that the policy gives.
            ///
            /// The ports are stored like the [`timeout`](Self::timeout), and refused by the same workers.
            #[must_use]
            pub fn named_ports(self, ports: &[$crate::ports::PortRequest]) -> Self {
                self.with(&RunOptions { ports: ports.to_vec(), ..RunOptions::default() })
            }

            /// The value set with [`named_ports`](Self::named_ports).
            #[must_use]
            pub fn get_ports(&self) -> Vec<$crate::ports::PortRequest> {
                $crate::compat::environment::ports(&self.environment)
            }

            /// The value set with [`health_check`](Self::health_check).
            #[must_use]
            pub fn health(&self) -> Option<$crate::health::HealthCheck> {
                $crate::compat::environment::health(&self.environment)
            }

            /// Uses these secrets of the cluster's vault. Only a job's tasks get their values.
            #[doc(hidden)]
            #[must_use]
            pub fn secrets(mut self, references: &[phalanx_jobs::internal::SecretRef]) -> Self {
                $crate::compat::environment::store_secrets(references, &mut self.environment);
                self
            }

            /// Sets the artifacts of a job's task.
            #[doc(hidden)]
            #[must_use]
            pub fn artifacts(self, artifacts: &[phalanx_jobs::items::artifact::Artifact]) -> Self {
                self.with(&RunOptions { artifacts: artifacts.to_vec(), ..RunOptions::default() })
            }

            /// Adds the options that are set.
            pub(crate) fn with(mut self, options: &RunOptions) -> Self {
                $crate::compat::environment::store(options, &mut self.environment);
                self
            }
        }
    };
}

pub(crate) use common_methods;
