//! A job class with its worker handler and its event handler.

use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, PoisonError};

use phalanx::{
    EventContext, EventHandler, JobClass, JobHandler, Kept, Nothing, RequestContext, TaskContext, TaskError,
};

/// A job class that doubles numbers.
#[derive(Debug, Clone)]
pub struct Double;

impl JobClass for Double {
    const NAME: &'static str = "double";
    const VERSION: u32 = 1;
    type Request = u64;
    type Reply = u64;
    type Task = u64;
    type Output = u64;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = u64;
    type Error = String;
}

/// The worker's handler for [`Double`].
pub struct Doubler;

impl JobHandler<Double> for Doubler {
    async fn request(&self, _: RequestContext, number: u64) -> Result<u64, String> {
        Ok(2 * number)
    }

    async fn task(&self, cx: TaskContext<Double>, number: u64) -> Result<u64, String> {
        cx.emit(number).await.map_err(|error| error.to_string())?;
        Ok(2 * number)
    }

    async fn kept(&self) -> Vec<Kept<Double>> {
        Vec::new()
    }
}

/// An event handler that records the events and outputs of [`Double`] tasks.
#[derive(Clone, Default)]
pub struct EventLog(Arc<Mutex<Vec<u64>>>);

impl EventLog {
    /// Returns the recorded events and outputs in the order of their arrival.
    #[must_use]
    pub fn all(&self) -> Vec<u64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn push(&self, number: u64) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(number);
    }
}

impl EventHandler<Double> for EventLog {
    type State = u64;

    async fn event(&self, _: &EventContext, state: &mut u64, event: u64) {
        *state += 1;
        self.push(event);
    }

    async fn gap(&self, _: &EventContext, _: &mut u64, missing: RangeInclusive<u64>) {
        self.push(*missing.end());
    }

    async fn ended(&self, _: &EventContext, _: &mut u64, end: Result<u64, TaskError<String>>) {
        self.push(end.unwrap_or_default());
    }
}
