//! The web dashboard of the demo cluster, with buttons for the same actions as the keys.
//!
//! The dashboard connects as an ordinary operator, and fails over to another control node when one is killed.
//! The report includes a recording of the dashboard.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use phalanx_core::{Entropy, OperatorRole, Permissions, SystemEntropy};
use phalanx_operator::Visitor;
use phalanx_web::{HttpServer, Record, Recorder, Web, bearer, is_same};
use serde_json::json;
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::sleep;

use super::connector::Connector;
use super::live::keys::{Action, KEYS};

/// The maximum number of button presses that wait to be handled.
const PRESSED_MAX: usize = 16;

/// The interval between samples of the cluster for the recording's charts.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// The dashboard's HTTP server, which runs until this value is dropped.
pub(crate) struct Dashboard {
    /// The dashboard's URL, including the access token.
    pub(crate) link: String,
    pressed: mpsc::Receiver<Action>,
    recorder: Arc<Recorder>,
    running: [AbortHandle; 2],
}

/// The shared state of the `/v1/demo` route, which serves the dashboard's buttons.
struct Buttons {
    token: String,
    press: mpsc::Sender<Action>,
}

impl Dashboard {
    pub(crate) async fn open(connector: Arc<Connector>) -> std::io::Result<Self> {
        let server = HttpServer::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).await?;
        let token = format!("{:016x}", SystemEntropy::new().bits64());
        let link = format!("http://{}/#token={token}&demo", server.local_addr()?);
        let (press, pressed) = mpsc::channel(PRESSED_MAX);
        let web = Web::through(move || {
            let connector = connector.clone();
            Box::pin(async move { connector.client().await })
        });
        let (access_token, user) =
            (token.clone(), Visitor::new("demo", Permissions::new(OperatorRole::Admin)));
        let web = web.access(move |head| is_same(bearer(head)?, &access_token).then(|| user.clone()));
        let buttons = Router::new()
            .route("/v1/demo", any(handle_buttons))
            .with_state(Arc::new(Buttons { token, press }));
        let (router, recorder) = web.recorded();
        let recorder = Arc::new(recorder);
        let serving = tokio::spawn(server.serve(router.merge(buttons))).abort_handle();
        let sampling = tokio::spawn(sample(recorder.clone())).abort_handle();
        Ok(Self { link, pressed, recorder, running: [serving, sampling] })
    }

    /// Spawns a task that records the dashboard's current state.
    pub(crate) fn record(&self) -> JoinHandle<Record> {
        let recorder = self.recorder.clone();
        tokio::spawn(async move { recorder.take().await })
    }

    /// Opens the dashboard in the user's browser. The link goes through a redirect file in `directory`,
    /// because other users could read the token from a command line.
    pub(crate) fn show(&self, directory: &Path) -> std::io::Result<()> {
        let page = directory.join("dashboard.html");
        let link = &self.link;
        std::fs::write(
            &page,
            format!("<!doctype html><meta http-equiv=\"refresh\" content=\"0; url={link}\">\n"),
        )?;
        let opener = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
        let mut command = Command::new(opener);
        command.arg(page).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut opening = command.spawn()?;
        tokio::spawn(async move { opening.wait().await });
        Ok(())
    }

    /// Returns the actions for the buttons pressed since the last call. Never blocks.
    pub(crate) fn actions(&mut self) -> Vec<Action> {
        std::iter::from_fn(|| self.pressed.try_recv().ok()).take(PRESSED_MAX).collect()
    }
}

impl Drop for Dashboard {
    fn drop(&mut self) {
        self.running.iter().for_each(AbortHandle::abort);
    }
}

async fn sample(recorder: Arc<Recorder>) {
    loop {
        recorder.look().await;
        sleep(SAMPLE_INTERVAL).await;
    }
}

/// Handles `/v1/demo`: `GET` lists the buttons, and any other method presses the one named by `?do=`.
async fn handle_buttons(State(buttons): State<Arc<Buttons>>, request: Request) -> Response {
    let (parts, _) = request.into_parts();
    if !bearer(&parts).is_some_and(|token| is_same(token, &buttons.token)) {
        return StatusCode::UNAUTHORIZED.into_response();
    }
    let json_response = |json_response: &serde_json::Value| {
        ([(header::CONTENT_TYPE, "application/json")], json_response.to_string()).into_response()
    };
    let can_be_pressed = || KEYS.iter().filter(|(_, action, _)| *action != Action::Quit);
    if parts.method == Method::GET {
        return json_response(&can_be_pressed().map(|(.., label)| *label).collect());
    }
    let wanted = parts.uri.query().and_then(|query| query.strip_prefix("do=")).unwrap_or_default();
    let found = can_be_pressed().find(|(.., label)| label.replace(' ', "+") == wanted);
    match found {
        Some((_, action, label)) if buttons.press.try_send(*action).is_ok() => {
            json_response(&json!({"done": label}))
        }
        Some(_) => StatusCode::TOO_MANY_REQUESTS.into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}
