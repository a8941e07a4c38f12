//! A private Docker or Podman daemon for one test or demo.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use crate::isolation::write_executable;
use crate::process::Process;
use crate::wait::{poll_async, until};

/// The advice shown if the daemon cannot start.
const REQUIREMENTS: &str = "a private daemon needs root, and the Debian package docker.io or podman";

/// How long the daemon may take to respond or to exit before it is considered hung.
const TIMEOUT: Duration = Duration::from_secs(40);
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum number of attempts to start the daemon.
const STARTS_MAX: u32 = 3;

/// The container engine that a test runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Engine {
    /// Docker without networking.
    Docker,
    /// Docker without the `pids` cgroup controller, so that it cannot limit the number of processes.
    DockerWithoutLimits,
    /// Podman's Docker-compatible service.
    Podman,
}

/// A script that unmounts the `pids` cgroup controller and then executes its arguments.
const WITHOUT_LIMITS: &str = "umount /sys/fs/cgroup/pids && exec \"$0\" \"$@\"";

/// Podman's configuration. It lowers the default ulimits, which exceed those of the test process.
const PODMAN: &str = "[containers]\ndefault_ulimits = [\"nofile=1024:1024\", \"nproc=1024:1024\"]\n";

/// A running daemon. It is stopped on drop, or by the kernel if the test process dies.
pub struct Daemon {
    directory: TempDir,
    process: Option<Process>,
    engine: Engine,
}

impl Daemon {
    /// Starts a daemon of the given engine and waits until it responds.
    pub async fn start(engine: Engine) -> Result<Self, String> {
        // Keep the path short, because a Unix socket path is limited to about 100 bytes.
        let directory = tempfile::Builder::new().prefix("pd-").tempdir_in("/tmp").unwrap();
        let mut daemon = Self { directory, process: None, engine };
        fs::write(daemon.path("daemon.json"), "{}").unwrap();
        fs::write(daemon.path("containers.conf"), PODMAN).unwrap();
        // With this substitute for NVIDIA's toolkit, Docker lists requested GPUs in `NVIDIA_VISIBLE_DEVICES`.
        write_executable(daemon.path("nvidia-container-runtime-hook"), fs::read("/bin/true").unwrap());
        daemon.launch(&[]).await?;
        Ok(daemon)
    }

    /// Starts or restarts the daemon with extra `options`, and waits until it responds. Retries if the daemon
    /// exits, as an init system would. A daemon that was killed can fail to restart, because it finds the PID
    /// of a dead containerd and times out waiting for it.
    pub async fn launch(&mut self, options: &[&str]) -> Result<(), String> {
        for _ in 0..STARTS_MAX {
            let mut process = self.spawn(options)?;
            let has_started = async || match process.try_wait() {
                Ok(None) => self.responds().then_some(true),
                _ => Some(false),
            };
            let has_started = poll_async(START_TIMEOUT, "the daemon responds", has_started).await;
            if has_started != Ok(false) {
                self.process = Some(process);
                return has_started.map(drop).map_err(|error| format!("{error}:\n{}", self.log()));
            }
        }
        Err(format!("the daemon exited; {REQUIREMENTS}:\n{}", self.log()))
    }

    fn spawn(&self, options: &[&str]) -> Result<Process, String> {
        // `--pdeathsig` makes the kernel stop the daemon when the test's thread exits.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "TERM"]);
        command
            .env("PATH", format!("{}:{}", self.directory.path().display(), std::env::var("PATH").unwrap()));
        match self.engine {
            Engine::Docker => self.add_docker_args(&mut command),
            Engine::DockerWithoutLimits => {
                command.args(["unshare", "--mount", "sh", "-c", WITHOUT_LIMITS]);
                self.add_docker_args(&mut command);
            }
            Engine::Podman => self.add_podman_args(&mut command),
        }
        let process = Process::logged(command.args(options), self.path("log"));
        process.map_err(|error| format!("{error}; {REQUIREMENTS}"))
    }

    fn add_podman_args(&self, command: &mut Command) {
        command.env("CONTAINERS_CONF", self.path("containers.conf")).arg("podman");
        command.arg("--root").arg(self.path("data")).arg("--runroot").arg(self.path("exec"));
        command.args([
            "--storage-driver=vfs",
            "--cgroup-manager=cgroupfs",
            "--runtime=runc",
            "system",
            "service",
        ]);
        command.arg("--time=0").arg(format!("unix://{}", self.socket().display()));
    }

    fn add_docker_args(&self, command: &mut Command) {
        command.args(["dockerd", "--bridge=none", "--iptables=false", "--ip6tables=false"]);
        command.args(["--ip-masq=false", "--storage-driver=vfs", "--shutdown-timeout=1"]);
        for (option, path) in [
            ("--config-file", "daemon.json"),
            ("--data-root", "data"),
            ("--exec-root", "exec"),
            ("--pidfile", "pid"),
        ] {
            command.arg(option).arg(self.path(path));
        }
        command.arg(format!("--host=unix://{}", self.socket().display()));
    }

    fn responds(&self) -> bool {
        use std::io::{Read, Write};
        let Ok(mut stream) = std::os::unix::net::UnixStream::connect(self.socket()) else { return false };
        let _ = stream.set_read_timeout(Some(Duration::from_secs(5)));
        let mut answer = [0; 12];
        stream.write_all(b"GET /_ping HTTP/1.0\r\n\r\n").is_ok()
            && stream.read_exact(&mut answer).is_ok()
            && answer.ends_with(b"200")
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the path of the daemon's socket.
    pub fn socket(&self) -> PathBuf {
        self.path("docker.sock")
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap_or_default()
    }

    /// Stops the daemon gracefully with SIGTERM.
    pub async fn stop(&mut self) {
        self.signal("TERM").await;
    }

    /// Kills the daemon with SIGKILL.
    pub async fn kill(&mut self) {
        self.signal("KILL").await;
    }

    async fn signal(&mut self, signal: &str) {
        let mut process = self.process.take().unwrap();
        process.signal(signal).unwrap();
        until("the daemon exits", async || process.try_wait().unwrap().is_some()).await;
    }

    /// Returns the names of all containers, running or not, according to the `docker` CLI.
    pub fn containers(&self) -> Vec<String> {
        self.docker(&["ps", "--all", "--format", "{{.Names}}"]).lines().map(str::to_owned).collect()
    }

    /// Returns a `docker` CLI command for this daemon. It has a timeout, because the CLI would otherwise wait
    /// forever.
    fn client(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("timeout");
        command.arg(TIMEOUT.as_secs().to_string()).arg("docker");
        command.arg(format!("--host=unix://{}", self.socket().display())).args(arguments);
        command
    }

    /// Runs the `docker` CLI against this daemon, asserts success and returns its stdout.
    pub fn docker(&self, arguments: &[&str]) -> String {
        let output =
            self.client(arguments).output().unwrap_or_else(|error| panic!("docker: {error}; {REQUIREMENTS}"));
        assert!(
            output.status.success(),
            "docker {arguments:?}: {}, {}; daemon log:\n{}",
            output.status,
            String::from_utf8_lossy(&output.stderr),
            self.log()
        );
        String::from_utf8(output.stdout).unwrap()
    }

    fn shut_down(&mut self) {
        let Some(mut process) = self.process.take() else { return };
        // Remove the containers first, because the daemon waits for them during shutdown.
        let listed = self.client(&["ps", "--all", "--quiet"]).output();
        let listed = listed.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
        let containers: Vec<String> = listed.unwrap_or_default().lines().map(str::to_owned).collect();
        if !containers.is_empty() {
            let _ = self.client(&["rm", "--force"]).args(containers).output();
        }
        if let Err(error) = process.signal("TERM").and_then(|()| process.wait_for_exit(TIMEOUT)) {
            eprintln!("killing the daemon: {error}. Its log:\n{}", self.log());
        }
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.shut_down();
        // The daemon leaves the host's network namespace mounted, which would prevent deleting the directory.
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        let directory = self.directory.path().to_string_lossy();
        for mount in mounts.lines().filter_map(|line| line.split(' ').nth(1)) {
            if mount.starts_with(&*directory) {
                let _ = Command::new("umount").args(["--lazy", mount]).status();
            }
        }
    }
}
