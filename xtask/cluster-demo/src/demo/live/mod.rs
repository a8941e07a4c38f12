//! The live view: a terminal UI that shows the cluster, with keys to change it.
//!
//! `draw` is a pure function of the model, and `keys` is a pure function of the key event. Only this file
//! touches the terminal, and it restores the terminal however the demo ends.

mod draw;
pub(super) mod keys;
mod model;

use std::time::{Duration, Instant};

use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event};

use crate::AnyError;
use crate::cluster::Condition;
use crate::demo::{Demo, Quit, now};
use crate::options::NODES_MAX;
use keys::Action;
use model::Model;

/// The minimum interval between redraws.
const DRAW_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum number of key presses to handle per iteration, so that a stuck key cannot stall the workload.
const KEYS_MAX: usize = 16;

/// The terminal in live mode. Dropping this value restores the terminal, and so does a panic hook.
pub(crate) struct Screen {
    terminal: DefaultTerminal,
    drawn_at: Option<Instant>,
}

impl Screen {
    /// Switches the terminal to the live view.
    ///
    /// # Errors
    /// Fails if there is no terminal or it cannot be set up. The terminal is left as it was.
    pub(crate) fn open() -> std::io::Result<Self> {
        match ratatui::try_init() {
            Ok(terminal) => Ok(Self { terminal, drawn_at: None }),
            Err(error) => {
                let _ = ratatui::try_restore();
                Err(std::io::Error::new(
                    error.kind(),
                    format!("cannot start the live view: {error}; try --headless"),
                ))
            }
        }
    }

    /// Returns the actions for the keys pressed since the last call. Never blocks.
    fn actions(&mut self) -> std::io::Result<Vec<Action>> {
        let mut actions = Vec::new();
        while actions.len() < KEYS_MAX && event::poll(Duration::ZERO)? {
            match event::read()? {
                Event::Key(key) => actions.extend(keys::action(key)),
                Event::Resize(..) => self.drawn_at = None,
                _ => {}
            }
        }
        Ok(actions)
    }

    fn draw(&mut self, model: &Model) -> std::io::Result<()> {
        self.terminal.draw(|frame| draw::draw(frame, model)).map(drop)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // There is nowhere left to report a failure.
        let _ = ratatui::try_restore();
    }
}

impl Demo {
    /// Redraws the screen if it is due, and handles key presses and dashboard buttons. Does nothing in
    /// headless mode.
    pub(crate) async fn show(&mut self) -> Result<(), AnyError> {
        let Some(mut screen) = self.screen.take() else { return Ok(()) };
        let mut actions = screen.actions()?;
        #[cfg(feature = "services")]
        actions.extend(self.dashboard.iter_mut().flat_map(|dashboard| dashboard.actions()));
        let is_due = screen.drawn_at.is_none_or(|at| now() - at >= DRAW_INTERVAL);
        if is_due {
            screen.drawn_at = Some(now());
            screen.draw(&Model::of(self))?;
        }
        self.screen = Some(screen);
        for action in actions {
            self.act(action).await?;
        }
        Ok(())
    }

    async fn act(&mut self, action: Action) -> Result<(), AnyError> {
        if action == Action::Quit {
            self.accepts_keys = false;
            return Err(Quit.into());
        }
        if !self.accepts_keys {
            self.log_error("keys are disabled while the cluster is starting, stopping or running the script");
            return Ok(());
        }
        match action {
            Action::KillControl => self.kill_control_by_key().await,
            Action::Drain => self.drain_by_key().await,
            Action::KillWorker => self.kill_worker_by_key().await,
            Action::AddControl if self.cluster.controls.len() >= NODES_MAX => {
                self.log_error(&format!("cannot add a control node: the limit is {NODES_MAX}"));
                Ok(())
            }
            Action::AddControl => {
                let name = self.begin_join_control().await?;
                self.watch(Condition::Active(name));
                self.watch(Condition::Balanced);
                Ok(())
            }
            Action::AddWorker if self.cluster.workers.len() >= NODES_MAX => {
                self.log_error(&format!("cannot add a worker: the limit is {NODES_MAX}"));
                Ok(())
            }
            Action::AddWorker => {
                let name = self.begin_join_worker().await?;
                self.watch(Condition::Placed(name));
                Ok(())
            }
            Action::Quit => Ok(()),
        }
    }

    /// Returns the busiest control node if another one can take over from it. Otherwise logs that `action` is
    /// not possible.
    fn spare_control(&mut self, action: &str) -> Option<String> {
        let running = self.cluster.available_controls().count();
        if running < 2 {
            self.log_error(&format!(
                "cannot {action} a control node: at least 2 must be running (now {running}); press c to \
                 add one"
            ));
            return None;
        }
        self.busiest_control()
    }

    async fn kill_control_by_key(&mut self) -> Result<(), AnyError> {
        let Some(victim) = self.spare_control("kill") else { return Ok(()) };
        let workers = self.begin_kill_control(&victim).await?;
        self.watch(Condition::Down(victim.clone()));
        self.watch(Condition::Rehosted { control: victim, workers });
        self.watch(Condition::Balanced);
        Ok(())
    }

    async fn drain_by_key(&mut self) -> Result<(), AnyError> {
        let Some(node) = self.spare_control("drain") else { return Ok(()) };
        self.begin_leave(&node).await?;
        self.watch(Condition::Exited(node));
        Ok(())
    }

    async fn kill_worker_by_key(&mut self) -> Result<(), AnyError> {
        if self.cluster.workers.len() < 2 {
            self.log_error("cannot kill a worker: at least 2 must be running; press n to add one");
            return Ok(());
        }
        let Some(victim) = self.busy_worker() else { return Ok(()) };
        self.begin_kill_worker(&victim).await?;
        self.watch(Condition::NotConnected(victim));
        Ok(())
    }
}
