//! The refusals that [`Reason::Panicked`] carries, because [`Reason`] cannot gain a variant.

use crate::outcome::{Reason, truncate_reason};

/// The prefix that identifies the text of a [`Reason::not_held`], which reports that the worker does not hold
/// a task's pinned input. Such a reason is never sent to another node.
const NOT_HELD: &str = "\0not held\0";

/// The prefix that marks a control node's refusal of a gateway call. It distinguishes the refusal from a
/// panic message.
const REFUSED_BY_GATEWAY: &str = "`the gateway` refuses: ";

/// The prefix that marks a handler's refusal with a custom message. It distinguishes the refusal from a panic
/// message.
const REFUSED_BY_HANDLER: &str = "`the handler` refuses: ";

/// The prefix that marks a worker's refusal of a task for which it has no capacity now. Only a caller that sends
/// needs or a task limit gets it.
const NO_CAPACITY: &str = "`no capacity`: ";

/// The phrase in such a refusal that shows a lack of ports. `phalanx-supervision` has a copy.
pub const NO_FREE_PORT: &str = "no free port";

/// The end of such a refusal, if the worker keeps batch items from taking what the task needs.
pub(crate) const HOLDING: &str = ", but is freeing it from batch items: try again in a few seconds";

impl Reason {
    /// The text that follows the type name in the message of every [`PayloadError`](crate::PayloadError). Code
    /// looks for this text to tell such a message from a panic message.
    pub(crate) const CANNOT_TRAVEL: &str = "` cannot travel: ";

    /// Formats the message of [`Reason::Panicked`], which covers panics, serialization failures and refusals.
    pub(crate) fn failure_message(text: &str) -> String {
        let prefixes = [NOT_HELD, REFUSED_BY_GATEWAY, REFUSED_BY_HANDLER, NO_CAPACITY];
        match prefixes.iter().find_map(|prefix| text.strip_prefix(prefix)) {
            Some(why) => why.to_owned(),
            None if text.contains(Self::CANNOT_TRAVEL) => text.to_owned(),
            None => format!("the handler panicked: {text}"),
        }
    }

    /// Returns whether the worker that refused a task now holds resources for it.
    #[doc(hidden)]
    #[must_use]
    pub fn is_holding(&self) -> bool {
        self.is_no_capacity() && matches!(self, Self::Panicked(text) if text.ends_with(HOLDING))
    }

    pub(crate) fn no_capacity(why: &str) -> Self {
        Self::Panicked(truncate_reason(&format!("{NO_CAPACITY}{why}")))
    }

    /// Returns whether a worker refused a task because its needs are not free, or because the worker has
    /// reached the task limit of its requirements. The start can be retried later or elsewhere.
    #[must_use]
    pub fn is_no_capacity(&self) -> bool {
        matches!(self, Self::Panicked(text) if text.starts_with(NO_CAPACITY))
    }

    /// Creates the `Reason` for a task that was not started because its input object is not pinned on the
    /// worker.
    #[must_use]
    pub fn not_held(why: &dyn std::fmt::Display) -> Self {
        Self::Panicked(truncate_reason(&format!("{NOT_HELD}{why}")))
    }

    /// Creates the reason for a gateway call that a control node refuses, with the explanation `why`.
    pub(crate) fn refused_by_gateway(why: &str) -> Self {
        Self::Panicked(truncate_reason(&format!("{REFUSED_BY_GATEWAY}{why}")))
    }

    /// Creates the reason for a call that a handler refuses when its class has no suitable error.
    pub(crate) fn refused_by_handler(why: &str) -> Self {
        Self::Panicked(truncate_reason(&format!("{REFUSED_BY_HANDLER}{why}")))
    }

    /// Returns the handler's explanation if it refused the call with
    /// [`RequestContext::refuse_because`](crate::RequestContext::refuse_because).
    #[must_use]
    pub fn handler_refusal(&self) -> Option<&str> {
        match self {
            Self::Panicked(text) => text.strip_prefix(REFUSED_BY_HANDLER),
            _ => None,
        }
    }

    /// Returns the control node's explanation if it refused a gateway call.
    #[must_use]
    pub fn gateway_refusal(&self) -> Option<&str> {
        match self {
            Self::Panicked(text) => text.strip_prefix(REFUSED_BY_GATEWAY),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_round_trip_in_their_released_text() {
        let released = |text: &str| Reason::Panicked(text.to_owned());
        let [gateway, handler, full] =
            ["`the gateway` refuses: x", "`the handler` refuses: x", "`no capacity`: x"].map(released);
        assert_eq!((&Reason::refused_by_gateway("x"), gateway.gateway_refusal()), (&gateway, Some("x")));
        assert_eq!((&Reason::refused_by_handler("x"), handler.handler_refusal()), (&handler, Some("x")));
        assert!(Reason::no_capacity("x") == full && full.is_no_capacity() && !full.is_holding());
        assert!(
            Reason::no_capacity("x, but is freeing it from batch items: try again in a few seconds")
                .is_holding()
        );
        assert!(!released("x").is_no_capacity() && handler.gateway_refusal().is_none());
        assert_eq!([gateway, handler, full, Reason::not_held(&"x")].map(|it| it.to_string()), ["x"; 4]);
        assert_eq!(NO_FREE_PORT, "no free port");
    }
}
