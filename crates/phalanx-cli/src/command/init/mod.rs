//! `phalanx init`: sets up this machine as a control node or a worker, and starts the node.
//!
//! Only an invitation is ever replaced, by a newer one, and the configuration is validated before a join token
//! is used. The command can therefore be repeated after any failure.

mod creation;
pub(super) mod enrolment;
mod file;
mod readiness;
mod service;
mod slurm;
mod template;

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use phalanx::{Address, CertificateKind, Credential, Login, NodeId, Role, Secret, Secrets};
use phalanx_base::sorted::SortedSet;
use phalanx_operator::Client;
use phalanx_operator::api::Text;
use phalanx_operator::api::access::InviteWorkers;
use phalanx_operator::forms::{Size, TimeSpan};
use zeroize::Zeroizing;

use super::join_line::{Allowance, shell_word};
use crate::agent;
use crate::config::{self, ConfigArguments, Layers, Settings, Source};
use crate::credential::{self, SecretText};
use crate::exit::Failure;
use crate::host_file::HostFile;
use crate::installation::Installation;
use crate::local_path::LocalPath;
use crate::output::print;
use creation::Creation;
use file::{PRIVATE, PUBLIC, StagedFile, cannot_write, create_directory, create_once, remove_leftovers};
use readiness::wait_until_ready;
use template::Template;

const CLUSTER_DEFAULT: &str = "main";
const TOKEN_LIFETIME: TimeSpan = TimeSpan(Duration::from_secs(60 * 60));

/// The directories in which the process driver looks for a program that is allowed by name.
const SEARCH_PATH: [&str; 4] = ["/usr/local/bin", "/usr/bin", "/bin", "/usr/sbin"];

/// The environment variables that are meant for client commands, but would override the configuration file.
const CLIENT_VARIABLES: [&str; 4] =
    [credential::VARIABLE, "PHALANX_SECRET_FILE", "PHALANX_CLUSTER", "PHALANX_SOCKET"];

#[derive(Debug, Args)]
#[command(after_help = "\
Writes to /etc/phalanx and /var/lib/phalanx for root, and to ~/.config/phalanx and ~/.local/state/phalanx for \
other users. Existing files are kept, so repeat the command to start the node again.
First machine:      sudo phalanx init --strict-state --systemd --allow-programs gzip
Each worker:        the line that the first machine prints
More control nodes: sudo phalanx init --systemd --peer HOST --secret-file SECRET")]
pub(crate) struct Arguments {
    /// Become a worker with this join token or worker's invitation. To keep it out of `ps`, give a file, or - for standard input
    #[arg(long, value_name = "TOKEN", conflicts_with_all = ["cluster", "listen", "advertise", "peer", "secret_file", "strict_state"])]
    join: Option<String>,
    /// Create a strict cluster, in which no control node decides alone that it is the cluster (recommended). --peer copies the setting
    #[arg(long)]
    strict_state: bool,
    /// Install, enable and start a systemd service, instead of running the node in the foreground
    #[arg(long)]
    systemd: bool,
    #[command(flatten)]
    allowance: Allowance,
    #[command(flatten)]
    slurm: slurm::SlurmArguments,
    /// Make the worker a storage worker, which offers this much disk space for the files of batches
    #[arg(long, value_name = "SIZE", requires = "join")]
    store_files: Option<Size>,
    /// Directory for the node's state and the files of batches, such as one on a large disk [default: in your home]
    #[arg(long, value_name = "DIR", conflicts_with = "systemd")]
    data_dir: Option<LocalPath>,
    /// Name of the node [default: the host name]
    #[arg(long, value_name = "NAME")]
    node: Option<NodeId>,
    /// Name of the cluster [default: main]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// Address for the control node to listen on [default: 0.0.0.0:7000, or [::]:7000 if it needs IPv6]
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// Address at which other machines reach this control node [default: detected]
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Vec<Address>,
    /// Become a further control node of the cluster of this control node
    #[arg(long, value_name = "HOST:PORT", requires = "secret_file")]
    peer: Vec<Address>,
    /// File with the secret of the cluster, or - for standard input [default: generate a secret]
    #[arg(long, value_name = "PATH")]
    secret_file: Option<LocalPath>,
}

impl Arguments {
    pub(crate) async fn run(mut self) -> Result<(), Failure> {
        let token = self.join.as_deref().map(enrolment::read_token).transpose()?;
        let mut paths =
            Installation::for_current_user(if token.is_some() { Role::Worker } else { Role::Control })?;
        if let Some(directory) = &self.data_dir {
            paths.data = std::path::absolute(directory)?;
        }
        HostFile::check(&paths.socket).map_err(|failure| match paths.role {
            Role::Control => {
                failure.with_hint("your commands reach it from here without another `phalanx init`")
            }
            _ => failure,
        })?;

        let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        if self.systemd {
            service::check(&paths)?;
        } else if let Some(name) = CLIENT_VARIABLES.into_iter().find(is_set) {
            return Err(Failure::usage(format!("{name} would override the node's configuration: unset it")));
        }
        // A token opens the cluster to new workers, so only the run that creates the cluster issues one.
        let is_new_cluster = token.is_none() && self.peer.is_empty() && !paths.config.exists();
        let creation = Creation::new(&paths, self.secret_file.is_some());
        remove_leftovers(&paths.config);
        let settings = match &token {
            Some(token) => self.set_up_worker(&paths, token).await?,
            None => self.set_up_control(&paths, &creation).await?,
        };
        let allowance = allowance_of(&settings);
        self.report(&paths, &settings, &allowance);
        slurm::report(&settings);
        let offer = (is_new_cluster || creation.is_pending()).then_some(&allowance);
        let offer = offer.filter(|_| !self.slurm.is_given());
        if self.systemd {
            service::install(&paths, settings.drivers.process.is_some())?;
            let announced = self.announce(paths.role, &paths.socket, &creation, offer).await;
            return announced.map_err(|failure| failure.with_hint(&service::log_hint(paths.role)));
        }
        if Client::connect_socket(&settings.socket).await.is_ok() {
            errln!("The node is already running.");
            return self.announce(paths.role, &settings.socket, &creation, offer).await;
        }
        let config = shell_word(&paths.config.to_string_lossy());
        errln!("Running in the foreground. To start the node again later: phalanx agent --config {config}");
        if paths.role == Role::Worker {
            // Replacing the process removes the token from its command line.
            let mut agent = std::process::Command::new(std::env::current_exe()?);
            return Err(agent.args(["agent", "--config"]).arg(&paths.config).exec().into());
        }
        let announce = async {
            if let Err(failure) = self.announce(paths.role, &settings.socket, &creation, offer).await {
                errln!("phalanx: {failure}; run `phalanx invite workers` when the node is ready");
            }
            std::future::pending().await
        };
        let arguments = ConfigArguments {
            config: Some(LocalPath::unchecked(paths.config)),
            flags: config::Flags::default(),
        };
        let (settings, source) = Source::read(arguments)?;
        tokio::select! {
            biased;
            result = Box::pin(agent::run(settings, source)) => result,
            never = announce => never,
        }
    }

    async fn set_up_control(
        &mut self,
        paths: &Installation,
        creation: &Creation,
    ) -> Result<Settings, Failure> {
        let worker = Installation::for_current_user(Role::Worker)?.config;
        if worker.exists() && !paths.config.exists() && self.node.is_none() {
            return Err(Failure::usage(format!(
                "this machine is already a worker: start it with `phalanx agent --config {}`, or pass --node NAME \
                 to add a control node",
                worker.display()
            )));
        }
        self.slurm.check(&paths.config).await?;
        let secrets = self.secrets(paths)?;
        let cluster = self.cluster.as_deref().unwrap_or(CLUSTER_DEFAULT);
        let (mut settings, mut staged) = self.configure(paths, cluster, &self.name()?)?;
        if let (Some(_), Some(listen)) = (&staged, settings.listen) {
            // Once the file is written, --listen can no longer correct the address.
            TcpListener::bind(listen).and_then(|_| UdpSocket::bind(listen)).map_err(|error| {
                Failure::usage(format!("cannot listen on {listen}: {error}; pass --listen IP:PORT"))
            })?;
        }
        if staged.is_some() && !self.peer.is_empty() {
            let connected = Client::connect_by(&settings.cluster, secrets.clone(), &self.peer).await;
            let hint =
                format!("check --peer, the secret, and that the cluster is named {}", settings.cluster);
            let peer = connected.map_err(|error| Failure::from(error).with_hint(&hint))?;
            if creation::check_peer(peer).await? && !self.strict_state {
                self.strict_state = true;
                drop(staged);
                (settings, staged) = self.configure(paths, cluster, &self.name()?)?;
            }
        }
        if staged.is_some() || !self.peer.is_empty() {
            creation.set_pending(self.strict_state && self.peer.is_empty())?;
        }
        create_once(&paths.credential, Zeroizing::new(secrets.expose() + "\n").as_bytes(), PRIVATE)?;
        staged.map(StagedFile::commit).transpose()?;
        Ok(settings)
    }

    /// Returns the secret that this machine has or is given, or else a new one.
    fn secrets(&self, paths: &Installation) -> Result<Secrets, Failure> {
        let read = |path: &Path| {
            if path == Path::new("-") { SecretText::from_stdin() } else { SecretText::from_file(path) }?
                .secrets()
        };
        let given = self.secret_file.as_deref().map(read).transpose()?;
        let kept = paths.credential.exists().then(|| read(&paths.credential)).transpose()?;
        let (secret, config, data) =
            (paths.credential.display(), paths.config.display(), paths.data.display());
        match (given, kept) {
            (Some(given), Some(kept)) if given.expose() != kept.expose() => Err(Failure::usage(format!(
                "{secret} holds another secret; to leave that cluster, stop the node, and delete the file, \
                 {config} and {data}"
            ))),
            (Some(secrets), _) | (None, Some(secrets)) => Ok(secrets),
            (None, None) if paths.config.exists() || has_entries(&paths.data) => {
                Err(Failure::usage(format!(
                    "this machine has a control node, but {secret} is missing: restore it with --secret-file, or \
                 delete {config} and {data} to start a new cluster"
                )))
            }
            (None, None) => Ok(Secret::random().into()),
        }
    }

    async fn set_up_worker(&self, paths: &Installation, token: &Login) -> Result<Settings, Failure> {
        let is_invitation = token.passport().kind == CertificateKind::Invitation;
        let name = if is_invitation { token.passport().name.clone() } else { self.name()? };
        if self.node.as_ref().is_some_and(|node| *node != name) {
            return Err(Failure::usage(format!("the invitation is for the name {name}: omit --node")));
        }
        let (settings, staged) = self.configure(paths, token.cluster(), &name)?;
        let (file, data) = (paths.credential.display(), paths.data.display());
        let kept = paths.credential.exists().then(|| config::invitation(&paths.credential)).transpose();
        let kept = kept.map_err(|problem| Failure::usage(format!("{file}: {problem}")))?;
        let key = |login: &Login| Credential::from(login).present_public();
        let is_same = |kept: &Login| key(kept) == key(token) && kept.passport().name == name;
        if !kept.as_ref().is_none_or(is_same)
            || settings.cluster != token.cluster()
            || settings.node.as_ref() != Some(&name)
            || settings.invitation_file.as_ref() != Some(&paths.credential)
        {
            return Err(Failure::usage(format!(
                "a worker with another name, cluster or secret is already set up here: start it with `phalanx \
                 agent --config {0}`, or stop it and delete {0}, {file} and {data}\nif machines share this home \
                 directory, set XDG_CONFIG_HOME and XDG_STATE_HOME to local directories",
                paths.config.display()
            )));
        }
        let key_file = paths.credential.with_extension("key");
        remove_leftovers(&paths.credential);
        remove_leftovers(&key_file);
        let stage = |invitation: &Login| {
            StagedFile::new(&paths.credential, Zeroizing::new(invitation.expose() + "\n").as_bytes(), PRIVATE)
        };
        match kept {
            None if is_invitation => stage(token)?.commit()?,
            None => stage(&enrolment::redeem(token, &name, &key_file).await?)?.commit()?,
            Some(kept)
                if is_invitation && kept.passport().issued_unix_ms < token.passport().issued_unix_ms =>
            {
                if Client::connect_socket(&settings.socket).await.is_ok() {
                    let message =
                        "the worker reads a new invitation only when it starts: stop it, and try again";
                    return Err(Failure::usage(message));
                }
                stage(token)?.replace()?;
            }
            Some(kept) => enrolment::rejoin(kept, token, &paths.credential, &settings.socket).await?,
        }
        // The invitation holds the key now. The file exists only if a join token was used.
        let _ = std::fs::remove_file(key_file);
        staged.map(StagedFile::commit).transpose()?;
        Ok(settings)
    }

    /// Returns the node's name: `--node`, or the first label of the host name.
    fn name(&self) -> Result<NodeId, Failure> {
        if let Some(node) = &self.node {
            return Ok(node.clone());
        }
        NodeId::new(&crate::installation::host_name()).map_err(|error| {
            Failure::usage(format!("cannot name the node after this host: {error}; pass --node NAME"))
        })
    }

    /// Returns the validated settings of the existing configuration file, or else of a new one that is staged.
    fn configure(
        &self,
        paths: &Installation,
        cluster: &str,
        node: &NodeId,
    ) -> Result<(Settings, Option<StagedFile>), Failure> {
        let needs_uv = self.allowance.allow_python && !paths.config.exists();
        let uv = needs_uv.then(|| service::uv(paths)).transpose()?;
        let text = Template {
            uv: uv.as_deref(),
            paths,
            cluster,
            node,
            listen: self.listen,
            advertise: &self.advertise,
            peers: &self.peer,
            store_files: self.store_files,
            is_strict: self.strict_state,
            allowance: &self.allowance,
            runs_as_root: paths.is_system && !self.systemd,
        }
        .render();
        let text = text + &self.slurm.render();
        let is_new = !paths.config.exists();
        let staged = is_new.then(|| StagedFile::new(&paths.config, text.as_bytes(), PUBLIC)).transpose()?;
        let source = staged.as_ref().map_or(&paths.config, |staged| &staged.temporary);
        let mut layers = Layers::defaults();
        let settings =
            layers.read_file(source).and_then(|()| Settings::read(&layers, None)).map_err(|errors| {
                let lines: Vec<_> = errors.iter().map(ToString::to_string).collect();
                Failure::usage(
                    lines.join("\n").replace(&*source.to_string_lossy(), &paths.config.to_string_lossy()),
                )
            })?;
        if !is_new && std::fs::read_to_string(&paths.config).ok() != Some(text) {
            self.check_flags(&settings, &paths.config)?;
        }
        let user = settings.drivers.process.as_ref().map(|process| process.user.is_some());
        if paths.is_system && user == Some(self.systemd) {
            let fix = if self.systemd { "remove user from" } else { "pass --systemd, or set user in" };
            return Err(Failure::usage(format!(
                "programs run as the unit's user under systemd, and need a user other than root without it: {fix} \
                 [drivers.process] in {}",
                paths.config.display()
            )));
        }
        self.create_work_directory(paths).map_err(|error| cannot_write(&paths.work, &error))?;
        agent::check(&settings)?;
        Ok((settings, staged))
    }

    /// Fails if a flag asks for something other than what the existing configuration file says.
    fn check_flags(&self, settings: &Settings, file: &Path) -> Result<(), Failure> {
        let same = |one: &Address, other: &Address| (one.host(), one.port()) == (other.host(), other.port());
        let has_all = |given: &[Address], kept: &[Address]| {
            given.iter().all(|given| kept.iter().any(|kept| same(given, kept)))
        };
        let peers: Vec<Address> = settings.discover.iter().filter_map(|it| it.text().parse().ok()).collect();
        let (given, kept) = (&self.allowance, allowance_of(settings));
        let programs = |it: &Allowance| it.allow_programs.iter().cloned().collect::<SortedSet<_>>();
        let flags = [
            ("--cluster", "cluster", self.cluster.as_ref().is_none_or(|it| *it == settings.cluster)),
            ("--node", "node", self.node.is_none() || self.node == settings.node),
            (
                "--data-dir",
                "data-dir",
                self.data_dir.as_ref().is_none_or(|it| std::path::absolute(it).ok() == settings.data_dir),
            ),
            ("--listen", "listen", self.listen.is_none() || self.listen == settings.listen),
            ("--advertise", "advertise", has_all(&self.advertise, &settings.advertise)),
            ("--strict-state", "strict-state", !self.strict_state || settings.strict_state),
            (
                "--store-files",
                "store-files",
                self.store_files.is_none_or(|it| Some(it.0) == settings.store_files),
            ),
            ("--peer", "discover", has_all(&self.peer, &peers)),
            (
                "--allow-programs",
                "programs",
                given.allow_programs.is_empty() || programs(given) == programs(&kept),
            ),
            ("--shared", "isolation", !given.shared || kept.shared),
            ("--allow-python", "uv", !given.allow_python || kept.allow_python),
            ("--allow-uploads", "run-uploads", !given.allow_uploads || kept.allow_uploads),
        ];
        let differing = flags.into_iter().chain(self.slurm.compare(settings)).filter(|flag| !flag.2);
        let lines: Vec<_> = differing
            .map(|(flag, key, _)| format!("{flag} differs from `{key}` in {}", file.display()))
            .collect();
        if lines.is_empty() {
            return Ok(());
        }
        let hint = "init never changes that file: omit the flag, or edit the file and restart the node";
        Err(Failure::usage(lines.join("\n")).with_hint(hint))
    }

    fn create_work_directory(&self, paths: &Installation) -> std::io::Result<()> {
        /// The UID and GID of `nobody` on Linux.
        const NOBODY: u32 = 65_534;
        if paths.work.exists() {
            return Ok(());
        }
        create_directory(&paths.work)?;
        std::fs::set_permissions(&paths.work, std::fs::Permissions::from_mode(0o700))?;
        // systemd gives the directory to the unit's user by itself.
        if paths.is_system && !self.systemd { chown(&paths.work, Some(NOBODY), Some(NOBODY)) } else { Ok(()) }
    }

    /// Prints what the node allows.
    fn report(&self, paths: &Installation, settings: &Settings, allowance: &Allowance) {
        let node = settings.node.as_ref().map_or("This node", NodeId::as_str);
        let role = if paths.role == Role::Control { "control node" } else { "worker" };
        errln!("{node} is a {role} of the cluster {}, and runs {}.", settings.cluster, allowance.describe());
        if settings.store_files.is_some() {
            errln!("It stores files once an admin has run: phalanx node store {}", shell_word(node));
        }
        let restart = match self.systemd {
            true => format!("run `systemctl restart {}`", service::name(paths.role)),
            false => "restart the node".to_owned(),
        };
        let Some(process) = &settings.drivers.process else {
            return errln!("To allow some, set programs in {}, and {restart}.", paths.config.display());
        };
        // Joining an absolute path yields that path.
        let is_installed = |name: &&String| SEARCH_PATH.iter().any(|it| Path::new(it).join(name).is_file());
        for name in process.programs.iter().filter(|name| !is_installed(name)) {
            errln!(
                "phalanx: {name} is not installed in a system directory: install it, or allow it by its path"
            );
        }
        if paths.role == Role::Control && process.user.is_none() {
            let which = if allowance.shared { "Hostile" } else { "These" };
            errln!("{which} programs can read the cluster's secret, so trust everyone who may run them.");
        }
    }

    /// Completes a pending creation, and waits until the node is ready. With an `offer`, then prints a line that adds
    /// workers that allow it.
    async fn announce(
        &self,
        role: Role,
        socket: &Path,
        creation: &Creation,
        offer: Option<&Allowance>,
    ) -> Result<(), Failure> {
        let has_joined = creation.is_pending() && !creation.finish(socket).await?;
        let cx = wait_until_ready(socket).await?;
        if role == Role::Worker {
            errln!("The worker has joined the cluster.");
            return Ok(());
        }
        let Some(allowance) = offer.filter(|_| !has_joined) else {
            return print("The control node is ready. To add workers: phalanx invite workers\n");
        };
        let token =
            cx.invoke(InviteWorkers { within: Some(Text(TOKEN_LIFETIME)), count: None, reach: Vec::new() });
        let line = allowance.join_line(&token.await?.invitation, self.systemd);
        print(&format!(
            "\nThe control node is ready. To add a worker, run this on another machine:\n\n  {line}\n\n{}\n\
             For a new line: phalanx invite workers\n\
             To work from a laptop: phalanx invite operator NAME --role admin --out FILE\n\
             To survive a failure, add two more control nodes: see `phalanx init --help`\n",
            allowance.explain_line(TOKEN_LIFETIME, None)
        ))
    }
}

fn has_entries(directory: &Path) -> bool {
    std::fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some())
}

fn allowance_of(settings: &Settings) -> Allowance {
    let process = settings.drivers.process.as_ref();
    Allowance {
        allow_programs: process.map(|process| process.programs.clone()).unwrap_or_default(),
        allow_python: process.is_some_and(|process| process.uv.is_some()),
        shared: settings.drivers.isolation.is_some(),
        allow_uploads: process.is_some_and(|process| process.runs_uploads),
    }
}
