//! The JSON views of the CLI's output. They are defined in `phalanx-operator`, because the HTTP API shares
//! them.

pub(crate) use phalanx_operator::forms::{
    Known, add, class, details, event_name, hex, joined, last_seen, node, role, status, time, usage, word,
};
use serde_json::Value;

use super::{Format, print_json};
use crate::exit::Failure;

/// Prints the result of a successful change if the output format is JSON. Table output prints nothing on
/// success.
pub(crate) fn done(format: Format, view: &Value) -> Result<(), Failure> {
    match format {
        Format::Json => print_json(view),
        Format::Table => Ok(()),
    }
}
