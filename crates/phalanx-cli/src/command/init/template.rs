//! Generates the commented configuration file of a new node.

use std::net::SocketAddr;
use std::path::Path;

use phalanx::{Address, NodeId, Role};
use phalanx_node_core::internal::wildcard_ip;
use phalanx_operator::forms::Size;

use crate::command::join_line::Allowance;
use crate::installation::Installation;

/// The values that vary between configuration files.
pub(super) struct Template<'a> {
    pub(super) paths: &'a Installation,
    pub(super) cluster: &'a str,
    pub(super) node: &'a NodeId,
    pub(super) listen: Option<SocketAddr>,
    pub(super) advertise: &'a [Address],
    pub(super) peers: &'a [Address],
    pub(super) store_files: Option<Size>,
    pub(super) is_strict: bool,
    pub(super) allowance: &'a Allowance,
    pub(super) uv: Option<&'a Path>,
    /// Whether the agent runs as root, which its programs must not.
    pub(super) runs_as_root: bool,
}

impl Template<'_> {
    pub(super) fn render(&self) -> String {
        let Installation { role, data, socket, .. } = self.paths;
        let (cluster, node) = (quoted(self.cluster), quoted(self.node.as_str()));
        let (data, socket) = (quoted_path(data), quoted_path(socket));
        let (network, drivers) = (self.network(), self.drivers());
        format!(
            "# Written by `phalanx init`, which never changes this file again. Restart the node after you edit it.\n\
             # `phalanx agent --help` lists all keys, and `phalanx config check --config FILE` finds mistakes.\n\n\
             cluster = {cluster}\nrole = \"{role}\"\nnode = {node}\n\n\
             # The node's identity and state, and the socket for the commands that you run on this machine.\n\
             data-dir = {data}\nsocket = {socket}\n\n\
             {network}\n\
             # Jobs and batches select nodes by their labels, with --where.\n\
             # labels = \"site=lab;fast\"\n\n\
             {drivers}"
        )
    }

    fn network(&self) -> String {
        let credential = quoted_path(&self.paths.credential);
        if self.paths.role == Role::Worker {
            let store = match self.store_files {
                Some(size @ Size(bytes)) => format!("store-files = \"{bytes}B\" # {size}"),
                None => "# store-files = \"100GiB\"".to_owned(),
            };
            return format!(
                "# The invitation names the control nodes. The worker exchanges it for a certificate for its own key.\n\
                 invitation-file = {credential}\n\n\
                 # Other workers and clients may connect over TCP to transfer files. If a firewall blocks that, the\n\
                 # control nodes relay the files. To choose the port, set listen = \"0.0.0.0:7002\".\n\
                 peer-transfers = true\n\
                 # The disk space for the files of batches, which is used once an admin has run `phalanx node store`.\n\
                 {store}\n"
            );
        }

        let hosts = Vec::from_iter(self.peers.iter().chain(self.advertise).map(|it| it.host().clone()));
        let listen =
            self.listen.unwrap_or_else(|| SocketAddr::new(wildcard_ip(&hosts), Address::DEFAULT_PORT));
        let advertise = match self.advertise {
            [] => "# advertise = [\"control-1.example.org:7000\"]".to_owned(),
            addresses => format!("advertise = {}", list(addresses)),
        };
        let peers = match self.peers {
            [] => String::new(),
            peers => format!(
                "\n# The node joins these control nodes, and waits for them instead of forming a cluster of its own.\n\
                 discover = {}\nexpected-controls = 2\n",
                list(peers)
            ),
        };
        let strict = match self.is_strict {
            true => {
                "# Without cluster state on its disk, the node waits for it instead of starting an empty cluster.\n\
                     strict-state = true\n\n"
            }
            false => "",
        };
        let ownership = match self.allowance.shared {
            true => "# Only its owner or an admin may change a job or a task.\nenforce-ownership = true\n\n",
            false => "",
        };
        format!(
            "# Anyone who can read the secret controls the cluster. Back it up, and give it only to control nodes.\n\
             secret-file = {credential}\n\n\
             # The program that tells you of failed batches and of faults.\n\
             # notify = \"/etc/phalanx/notify\"\n\n\
             # Only workers with their own key may join, from a join token or an invitation.\n\
             worker-key = \"refuse\"\n\n\
             {strict}{ownership}\
             # Open this port in the firewall, for UDP and TCP.\n\
             listen = \"{listen}\"\n\
             # The address at which other machines reach this one. By default, the node detects it.\n\
             {advertise}\n{peers}\n\
             # Serves the dashboard and the HTTP API. `phalanx ui` shows the dashboard without this.\n\
             # http = \"127.0.0.1:7070\"\n"
        )
    }

    fn drivers(&self) -> String {
        let Allowance { allow_programs, allow_uploads, .. } = self.allowance;
        let uv = match self.uv {
            Some(path) => format!("uv = {}", quoted_path(path)),
            None => "# uv = \"/usr/local/bin/uv\"".to_owned(),
        };
        let programs = match &allow_programs[..] {
            [] => "# programs = [\"gzip\", \"/opt/tools/bin/convert\"]".to_owned(),
            programs => format!("programs = {}", list(programs)),
        };
        let user = match self.runs_as_root {
            true => {
                "# Remove this line if systemd runs the node, because the unit has a user of its own.\n\
                     user = \"nobody\"\n"
            }
            false => "",
        };
        let isolation = match self.allowance.shared {
            true => {
                "# A program writes only to its own directories and to `writable`, and cannot read those of others.\n\
                 isolation = \"auto\"\n\
                 # writable = [\"/tmp\", \"/scratch\"]\n"
            }
            false => "",
        };
        format!(
            "[drivers.s3]\n\
             # The endpoints that batches with s3:// URLs may use from here.\n\
             # endpoints = [\"https://s3.eu-central-1.amazonaws.com\"]\n\n\
             [drivers.python]\n\
             # With this key, the cluster may run any Python code here, in environments that uv builds.\n\
             {uv}\n\n\
             [drivers.process]\n\
             # The programs that the cluster may run here. Without this key, it may run none. Callers choose the\n\
             # arguments, so a shell or an interpreter allows every program.\n\
             {programs}\n\
             # Whether a batch may execute a file that it uploads, and thus any program.\n\
             run-uploads = {allow_uploads}\n\
             # The directories in which programs may start.\n\
             roots = [{}]\n\
             no-new-privileges = true\n{isolation}{user}",
            quoted_path(&self.paths.work)
        )
    }
}

fn quoted(text: &str) -> String {
    // A JSON string is also a TOML string.
    serde_json::Value::from(text).to_string()
}

fn quoted_path(path: &Path) -> String {
    quoted(&path.to_string_lossy())
}

fn list(values: &[impl ToString]) -> String {
    format!("[{}]", values.iter().map(|value| quoted(&value.to_string())).collect::<Vec<_>>().join(", "))
}
