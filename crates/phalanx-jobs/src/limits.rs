//! The fixed limits and intervals of the job layer.

pub use crate::class::{CLASS_NAME_BYTES_MAX, JOB_CLASSES_MAX};
pub use crate::config::{
    CLAIM_RETRY, DISCONNECT_GRACE, LINGER, LOST_PROXY_KEPT, OFFER_MARGIN, OFFER_RETRY, OWNER_HELD_MIN,
};
pub use crate::control::{BLOCKED_NAMED_MAX, MASS_KNOWN_MIN, MASS_WINDOW, MISSED_TASKS_MAX};
#[cfg(feature = "tokio")]
pub use crate::driver::KEPT_TIMEOUT;
pub use crate::events::{EVENTS_IN_FLIGHT_BYTES_MAX, EVENTS_IN_FLIGHT_MAX, LOGS_MAX};
pub use crate::instances::ENDED_INSTANCES_MAX;
pub use crate::operations::{ENDED_TASKS_PAGE_MAX, STOPPING_NAMED_MAX, TASKS_PAGE_MAX};
pub use crate::outcome::REASON_TEXT_BYTES_MAX;
pub use crate::ownership::{GIVING_PAUSE, GIVING_STEP_MAX, MOVES_IN_FLIGHT_MAX, MOVES_PER_SECOND};
pub use crate::started_calls::{CALLERS_MAX, ENDED_BYTES_MAX, ENDED_CALLS_MAX};
pub use crate::task_logs::{LOG_BYTES_MAX, LOG_LINE_BYTES_MAX, LOG_LINES_MAX};
pub use crate::task_queries::PROGRAM_BYTES_MAX;
pub use crate::tasks::{COMMANDS_MAX, END_HEARD_MAX, ENDED_OUTPUT_BYTES_MAX, ENDED_TASKS_MAX};
pub use crate::worker::SUPERSEDED_GRACE;
