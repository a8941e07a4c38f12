//! A large cluster: control nodes in one process each, and many workers in a few host processes.

use std::path::Path;

use phalanx::{Secret, SystemEntropy};

use super::cluster::{addresses, start_controls};
use crate::Failure;
use crate::helper::Helper;
use crate::order::{Measurement, Order};

/// The number of processes that host the workers.
const HOSTS: usize = 4;

/// The number of processes over which 50,000 workers are spread. Fewer would not do, because each worker has
/// one or two sockets and a process is limited to 20,000 open files.
const LARGE_FLEET_HOSTS: usize = 8;

/// The control node and worker processes of a large cluster.
pub(crate) struct Fleet {
    /// The suffix of the role names, which selects the heartbeat configuration.
    role_suffix: &'static str,
    secret: String,
    pub(crate) controls: Vec<Helper>,
    hosts: Vec<Helper>,
    workers: usize,
}

impl Fleet {
    /// Starts `controls` control nodes and the host processes, without any workers yet.
    pub(crate) fn start(controls: usize) -> Result<Self, Failure> {
        Self::start_at(&["control"], controls, HOSTS, "")
    }

    /// Like [`Self::start`], with control nodes that submit batches and have their stores in `directory`.
    pub(crate) fn start_with_stores(controls: usize, directory: &Path) -> Result<Self, Failure> {
        Self::start_at(&["scheduler", &directory.to_string_lossy()], controls, HOSTS, "")
    }

    /// Starts three control nodes that run the operations of [`Sessions`](super::Sessions), and one host process.
    pub(super) fn start_for_sessions(directory: &Path) -> Result<Self, Failure> {
        Self::start_at(&["sessions", &directory.to_string_lossy()], 3, 1, "")
    }

    /// Like [`Self::start`], but spreads the workers over more processes, and makes heartbeats five times
    /// less frequent.
    pub(crate) fn start_large(controls: usize) -> Result<Self, Failure> {
        Self::start_at(&["control-calm"], controls, LARGE_FLEET_HOSTS, "-calm")
    }

    fn start_at(
        role: &[&str],
        controls: usize,
        hosts: usize,
        role_suffix: &'static str,
    ) -> Result<Self, Failure> {
        let secret = Secret::generate(&SystemEntropy::new()).expose();
        let started = start_controls(role, &secret, controls)?;
        let mut fleet = Self { role_suffix, secret, controls: started, hosts: Vec::new(), workers: 0 };
        for number in 0..hosts {
            let host = fleet.host("-", number)?;
            fleet.hosts.push(host);
        }
        Ok(fleet)
    }

    /// Starts a host process on its own loopback address, because one address has only 65,535 ports.
    fn host(&self, directory: &str, number: usize) -> Result<Helper, Failure> {
        let (role, listen) = (format!("workers{}", self.role_suffix), format!("127.0.0.{}:0", number + 1));
        Helper::role(&role, &[&self.secret, &addresses(&self.controls), directory, &listen])
    }

    /// Starts `count` workers and returns the seconds until all are ready.
    pub(crate) fn attach(&mut self, count: usize) -> Result<f64, Failure> {
        let each = count / self.hosts.len();
        for (number, host) in self.hosts.iter_mut().enumerate() {
            host.send(&Order::Attach { count: each, from: self.workers + number * each })?;
        }
        self.workers += each * self.hosts.len();
        slowest(&self.hosts)
    }

    /// Starts `count` more workers, kills them, and restarts them with their stored state. Returns the time
    /// until all are ready again.
    pub(crate) fn reattach(&mut self, count: usize) -> Result<Measurement, Failure> {
        let order = Order::Attach { count, from: self.workers };
        let directory = tempfile::tempdir()?;
        let directory = directory.path().to_string_lossy();
        let mut first = self.host(&directory, self.hosts.len())?;
        first.execute(&order)?;
        drop(first);
        let mut second = self.host(&directory, self.hosts.len())?;
        second.execute(&order)
    }

    /// Kills a control node and returns the seconds until each of its workers has a new owner.
    pub(crate) fn kill(&mut self, number: usize) -> Result<f64, Failure> {
        drop(self.controls.remove(number));
        for host in &mut self.hosts {
            host.send(&Order::Rehome { lost: format!("control-{number}") })?;
        }
        slowest(&self.hosts)
    }

    /// Adds a control node and returns the seconds until it owns 90 % of its share of the workers.
    pub(crate) fn join(&mut self) -> Result<f64, Failure> {
        let name = format!("control-{}", self.controls.len());
        let expected = (self.controls.len() + 1).to_string();
        let role = format!("control{}", self.role_suffix);
        let joining = Helper::role(&role, &[&self.secret, &name, &addresses(&self.controls), &expected])?;
        self.controls.push(joining);
        let count = self.workers / self.hosts.len() / self.controls.len() * 9 / 10;
        for host in &mut self.hosts {
            host.send(&Order::Taken { count, by: name.clone() })?;
        }
        slowest(&self.hosts)
    }

    /// Returns the total anonymous resident memory of the control nodes, in bytes.
    pub(crate) fn memory_bytes(&self) -> f64 {
        self.controls.iter().map(Helper::memory_bytes).sum()
    }

    /// Returns the total CPU time of the control nodes so far, in microseconds.
    pub(crate) fn cpu_us(&self) -> f64 {
        self.controls.iter().map(Helper::cpu_us).sum()
    }
}

fn slowest(hosts: &[Helper]) -> Result<f64, Failure> {
    hosts.iter().try_fold(0.0, |slowest: f64, host| Ok(slowest.max(host.result()?.seconds)))
}
