//! Runs an item's command under the image's shell, which waits for the command's background processes.

use std::collections::BTreeSet;

use bollard::Docker as Api;
use bollard::errors::Error;
use bollard::exec::StartExecOptions;
use bollard::models::ExecConfig;
use bollard::query_parameters::DownloadFromContainerOptionsBuilder;
use futures_util::StreamExt;
use phalanx_jobs::items::{Content, ItemFailure, WarningKind};

use super::archive::DIRECTORY;
use crate::docker::daemon::is_not_found;
use crate::docker::run::Run;
use crate::items::{Capture, Collected, DETACHED_WAIT, WRITER_WAIT, killed_writer};

const SHELL: &str = "/bin/sh";

/// The file below `out/` in which the wrapper reports that processes were left.
const REPORT: &str = ".phalanx-stragglers";

/// The properties of a batch's image, as read from a container that is never started.
#[derive(Debug)]
pub(super) struct Image {
    entrypoint: Vec<String>,
    command: Option<Vec<String>>,
    /// The names of the environment variables that the image or the batch sets.
    pub(super) variables: BTreeSet<String>,
    has_shell: bool,
}

impl Image {
    pub(super) async fn read(api: &Api, container: &str) -> Result<Self, Error> {
        let config = api.inspect_container(container, None).await?.config.unwrap_or_default();
        let names = config.env.iter().flatten().filter_map(|entry| entry.split('=').next());
        let options = DownloadFromContainerOptionsBuilder::new().path(SHELL).build();
        match api.download_from_container(container, Some(options)).boxed().next().await {
            Some(Err(error)) if !is_not_found(&error) => Err(error),
            first => Ok(Self {
                entrypoint: config.entrypoint.unwrap_or_default(),
                command: config.cmd,
                variables: names.map(str::to_owned).collect(),
                has_shell: matches!(first, Some(Ok(_))),
            }),
        }
    }

    /// Puts the wrapper before the entry point. Returns false if that is impossible, or would change the program.
    pub(super) fn wrap(&self, run: &mut Run) -> bool {
        let entrypoint = self.entrypoint.clone();
        // An init must be the first process, and some shells drop variables whose names they cannot parse.
        let is_init = entrypoint.first().is_some_and(|it| it.ends_with("init") || it.ends_with("tini"));
        let is_plain = |name: &String| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if !self.has_shell || is_init || !self.variables.iter().all(is_plain) {
            return false;
        }
        let [detached, writer] =
            [DETACHED_WAIT, WRITER_WAIT].map(|wait| (wait.as_millis() / 100).to_string());
        let report = format!("{DIRECTORY}/out/{REPORT}");
        let wrapper = [SHELL, "-c", include_str!("wrapper.sh"), "phalanx", &detached, &writer, &report];
        run.entrypoint = Some(wrapper.map(str::to_owned).into_iter().chain(entrypoint).collect());
        // Overriding the entry point also clears the image's command.
        run.command = run.command.take().or_else(|| self.command.clone());
        true
    }
}

/// Sends SIGTERM to every process in a container except the wrapper.
pub(super) async fn terminate(api: &Api, container: &str) -> Result<(), Error> {
    let cmd = Some([SHELL, "-c", "kill -TERM -1"].map(str::to_owned).into());
    let exec = api.create_exec(container, ExecConfig { cmd, ..ExecConfig::default() }).await?;
    let options = StartExecOptions { detach: true, ..StartExecOptions::default() };
    api.start_exec(&exec.id, Some(options)).await.map(drop)
}

/// Removes the wrapper's report from the collected files, and turns it into a failure or a warning.
pub(super) fn take_report(
    Collected { files, .. }: &mut Collected,
    capture: &mut Capture,
) -> Result<(), ItemFailure> {
    if let Some(position) = files.iter().position(|(file, _)| file.path == REPORT) {
        if files.remove(position).0.content == Content::Inline("output".into()) {
            return Err(killed_writer("a background process"));
        }
        capture.warn(WarningKind::KilledProcess, "");
    }
    Ok(())
}
