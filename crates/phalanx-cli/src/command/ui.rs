//! `phalanx ui`: serves the dashboard on localhost, and connects to the cluster like any other command.

use std::fs;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use phalanx::{OperatorRole, Permissions, SystemEntropy};
use phalanx_base::Entropy;
use phalanx_operator::forms::{ApiError, TimeSpan};
use phalanx_operator::{Client, Visitor};
use phalanx_web::{HttpServer, Web, bearer, is_same};
use tokio::sync::{Mutex, watch};
use tokio::time::sleep;

use crate::config::runtime_dir;
use crate::exit::Failure;
use crate::login::create;
use crate::output::print;
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "\
Open the printed link. Its token grants access for as long as this command runs, so do not share it. The \
dashboard is reachable only from this machine, and no node needs to open a port for it.
Example: phalanx ui --port 7070")]
pub(crate) struct Arguments {
    /// Local port to listen on [default: any free port]
    #[arg(long, value_name = "PORT", default_value = "0", hide_default_value = true)]
    port: u16,
    /// Only print the link; do not open a browser
    #[arg(long)]
    no_open: bool,
    /// Exit after no browser has been connected for this long
    #[arg(long, value_name = "DURATION")]
    idle: Option<TimeSpan>,
    #[command(flatten)]
    target: Target,
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        // Connect first, so that errors are reported in the terminal and not in the browser.
        let client = self.target.connect().await?;
        let dashboard = Dashboard::bind(self.port).await?;
        print(&format!("{}\n", dashboard.link))?;
        let _shortcut = if self.no_open { None } else { RedirectFile::open(&dashboard.link) };
        let connections = dashboard.server.connections();
        tokio::select! {
            biased;
            () = wait_until_idle(connections, self.idle.map(Duration::from)) => Ok(()),
            () = dashboard.serve(self.target, Some(client)) => Ok(()),
        }
    }
}

/// A dashboard on loopback that admits only requests with its random token.
pub(super) struct Dashboard {
    server: HttpServer,
    token: String,
    /// The address of the dashboard, with the token.
    pub(super) link: String,
}

impl Dashboard {
    pub(super) async fn bind(port: u16) -> Result<Self, Failure> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let failed =
            |error| Failure::failed(format!("cannot listen on {address}: {error}; use another --port"));
        let server = HttpServer::bind(address).await.map_err(failed)?;
        let address = server.local_addr().map_err(failed)?;
        let token = format!("{:032x}", SystemEntropy::new().bits128());
        Ok(Self { server, link: format!("http://{address}/#token={token}"), token })
    }

    /// Serves the cluster of `target`. `client` is a connection to it, if there already is one.
    pub(super) async fn serve(self, target: Target, client: Option<Client>) {
        let connection = Arc::new(NodeConnection { client: Mutex::new(client), target });
        let web = Web::through(move || {
            let connection = connection.clone();
            Box::pin(async move { connection.client().await })
        });
        let (user, token) = (Visitor::new("ui", Permissions::new(OperatorRole::Admin)), self.token);
        web.access(move |head| is_same(bearer(head)?, &token).then(|| user.clone())).serve(self.server).await;
    }
}

/// Completes once no browser has been connected for `idle`. Stays pending if `idle` is `None`.
async fn wait_until_idle(mut connections: watch::Receiver<usize>, idle: Option<Duration>) {
    let Some(idle) = idle else { return std::future::pending().await };
    loop {
        let is_used = *connections.borrow_and_update() > 0;
        tokio::select! {
            biased;
            _ = connections.changed() => {}
            () = sleep(idle), if !is_used => return,
        }
    }
}

/// A connection to a node that is reopened when it is lost.
struct NodeConnection {
    client: Mutex<Option<Client>>,
    target: Target,
}

impl NodeConnection {
    async fn client(&self) -> Result<Client, ApiError> {
        let mut first = self.client.lock().await;
        if let Some(first) = &*first
            && let Ok(client) = first.another().await
        {
            return Ok(client);
        }
        Ok(first.insert(self.target.connect().await?).another().await?)
    }
}

/// A temporary HTML file that redirects the browser to the link. Passing the link as an argument would expose
/// its token to all users of the machine.
struct RedirectFile(PathBuf);

impl RedirectFile {
    /// Opens the link in the user's browser. Returns `None` if no browser can be started.
    fn open(link: &str) -> Option<Self> {
        let directory = runtime_dir().unwrap_or_else(std::env::temp_dir);
        let path = directory.join(format!("phalanx-ui-{:016x}.html", SystemEntropy::new().bits64()));
        let page = format!(
            "<!doctype html><meta http-equiv=\"refresh\" content=\"0; url={link}\"><a href=\"{link}\">Phalanx</a>\n"
        );
        create(&path).and_then(|mut file| file.write_all(page.as_bytes())).ok()?;
        let redirect = Self(path);
        let opener = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
        let mut command = Command::new(opener);
        command.arg(&redirect.0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        // Without a browser, the user can still open the printed link.
        let mut opening = command.spawn().ok()?;
        drop(tokio::task::spawn_blocking(move || opening.wait()));
        Some(redirect)
    }
}

impl Drop for RedirectFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn exits_after_the_last_browser_disconnects() {
        let (open, connections) = watch::channel(1);
        let waiting = tokio::spawn(wait_until_idle(connections, Some(Duration::from_secs(60))));
        sleep(Duration::from_secs(600)).await;
        assert!(!waiting.is_finished(), "a page is open");
        open.send(0).unwrap();
        waiting.await.unwrap();
    }
}
