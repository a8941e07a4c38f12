//! Emits a program's output as rate-limited events, including output written while the worker was down.

use std::path::Path;
use std::sync::Arc;

use phalanx_jobs::{EmitError, TaskContext};

use super::live::LiveTask;
use super::log::{Limit, read_page};
use super::protocol::Ended;
use crate::output::Budget;
use crate::process::class::{Chunk, Gap, PAGE_CHUNKS_MAX, Process, ProcessError, Said};

/// The number of log bytes read at a time.
const READ_BYTES: usize = 256 << 10;

/// The event emitter of a program's task.
pub(super) struct EventEmitter<'a> {
    cx: &'a TaskContext<Process>,
    /// The rate limit for output events, or `None` if they are disabled.
    budget: Option<Budget>,
    live: Arc<LiveTask>,
}

impl<'a> EventEmitter<'a> {
    pub(super) fn new(
        cx: &'a TaskContext<Process>,
        event_bytes_per_second_max: Option<u64>,
        live: Arc<LiveTask>,
    ) -> Self {
        Self { cx, budget: event_bytes_per_second_max.map(Budget::new), live }
    }

    /// Returns whether the rate limiter for output events needs no refill, because its budget is full or
    /// there is no limit.
    pub(super) fn is_budget_full(&self) -> bool {
        self.budget.as_ref().is_none_or(Budget::is_full)
    }

    /// Adds one timer tick's allowance of bytes to the rate limit for output events.
    pub(super) fn refill(&mut self) {
        if let Some(budget) = &mut self.budget {
            budget.refill();
        }
    }

    /// Emits an event, and records the program's start if the event reports it.
    pub(super) async fn emit(&self, event: Said) -> Result<(), ProcessError> {
        if matches!(event, Said::Started { .. } | Said::Kept { .. }) {
            self.live.note_started();
        }
        match self.cx.emit(event).await {
            Ok(()) => Ok(()),
            Err(EmitError::ShuttingDown) => Err(ProcessError::ShuttingDown),
            Err(EmitError::Refused(reason)) => Err(ProcessError::Invalid(reason.to_string())),
        }
    }

    /// Records the log's new end offset.
    pub(super) fn note_end(&self, end: u64) {
        self.live.note_end(end);
    }

    /// Records that a write to the program's log failed, so the log lacks the output from its current end
    /// onward.
    pub(super) fn note_log_failure(&self, why: String) {
        self.live.note_log_failure(why);
    }

    /// Records that the program failed its health check.
    pub(super) fn note_unhealthy(&self) {
        self.live.note_unhealthy();
    }

    /// Records the program's exit.
    pub(super) fn note_ended(&self, ended: &Ended) {
        self.live.note_ended(ended);
    }

    /// Emits a chunk of output, or counts it as skipped if it exceeds the rate limit.
    pub(super) async fn output(&mut self, chunk: Chunk) -> Result<(), ProcessError> {
        let end = chunk.offset.saturating_add(chunk.bytes.len() as u64);
        self.note_end(end);
        if self.budget.as_mut().is_some_and(|budget| budget.spend(chunk.offset, end)) {
            self.emit_skipped().await?;
            self.emit(Said::Output(chunk)).await?;
        }
        Ok(())
    }

    /// Emits an event for the skipped range, if there is one.
    pub(super) async fn emit_skipped(&mut self) -> Result<(), ProcessError> {
        match self.budget.as_mut().and_then(Budget::take_skipped) {
            Some((from, to)) => self.emit(Said::Skipped { from, to }).await,
            None => Ok(()),
        }
    }

    /// Emits the logged output in `from..to`. Output that was rotated out is reported as skipped. Output that
    /// cannot be read from disk is omitted.
    pub(super) async fn catch_up(
        &mut self,
        directory: &Path,
        from: u64,
        to: u64,
    ) -> Result<(), ProcessError> {
        let mut next = from;
        while next < to && self.budget.is_some() {
            let limit = Limit { bytes_max: READ_BYTES, chunks_max: PAGE_CHUNKS_MAX };
            let directory = directory.to_owned();
            let read = self.cx.blocking(move || read_page(&directory, next, limit, Some(to))).await;
            let Ok(Ok(page)) = read else {
                tracing::warn!(task = %self.cx.id(), "cannot read a kept program's log; some output is not emitted");
                break;
            };
            if let Some(Gap { from, to }) = page.gap {
                self.emit_skipped().await?;
                self.emit(Said::Skipped { from, to }).await?;
            }
            // Output past `to` arrives from the supervisor.
            for mut chunk in page.chunks.into_iter().take_while(|chunk| chunk.offset < to) {
                chunk.bytes.truncate(usize::try_from(to - chunk.offset).unwrap_or(usize::MAX));
                self.output(chunk).await?;
            }
            if page.next <= next {
                break;
            }
            next = page.next;
        }
        self.note_end(to);
        Ok(())
    }
}
