//! The error for an operator who lacks a permission.

use std::str::FromStr;

use phalanx::OperatorRole;

/// The phrase that identifies a [`Denied`] message. Released versions parse these fragments, so they must not
/// change.
pub(super) const LACKS: &str = " lacks the right ";
const FOR_CLASS: &str = " for the class ";
const REMEDY: &str = "; an operator who may admin can give it: `phalanx invite operator ";

/// The start of the CLI command that is suggested whenever a request is refused for a missing permission or
/// certificate. Clients recognize such a refusal by this text.
pub(super) const INVITATION: &str = "`phalanx invite operator ";

/// An operator lacks the permission for a request. Nothing was done.
///
/// A node sends this error as its `Display` text. Use [`of`](Self::of) to parse that text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{who}{LACKS}{needs}{}{REMEDY}{who} {flags}`", .class.as_ref().map_or(String::new(), |class| format!("{FOR_CLASS}{class}")))]
#[non_exhaustive]
pub struct Denied {
    /// The name of the operator.
    pub who: String,
    /// The role that the request requires.
    pub needs: OperatorRole,
    /// The job class that the operator may not run, if the refusal concerns a class.
    pub class: Option<String>,
    /// The flags of the advised invitation. Nodes up to 0.1.15 name only the role.
    flags: String,
}

impl Denied {
    pub(crate) fn new(who: &str, needs: OperatorRole, class: Option<&str>) -> Self {
        Self { who: who.to_owned(), needs, class: class.map(str::to_owned), flags: role_flag(needs) }
    }

    pub(crate) fn with_invitation_flags(self, flags: String) -> Self {
        Self { flags, ..self }
    }

    /// Returns the flags of an invitation that adds the missing permission to the operator's others, unless the
    /// node is too old to name them. It is unsupported, and may change in any release.
    #[doc(hidden)]
    #[must_use]
    pub fn invitation_flags(&self) -> Option<&str> {
        (self.flags != role_flag(self.needs)).then_some(&self.flags)
    }

    /// Parses the message of a [`Failure`](crate::Failure), or the text from `Reason::gateway_refusal`.
    /// Returns `None` if it does not report a missing permission.
    #[must_use]
    pub fn of(text: &str) -> Option<Self> {
        let (who, rest) = text.split_once(LACKS)?;
        let (lacks, advice) = rest.split_once(REMEDY)?;
        let (needs, class) = match lacks.split_once(FOR_CLASS) {
            Some((needs, class)) => (needs, Some(class)),
            None => (lacks, None),
        };
        let denied = Self::new(who, OperatorRole::from_str(needs).ok()?, class);

        let command = advice.split('`').next().unwrap_or_default();
        Some(match command.find("--role ") {
            Some(start) => denied.with_invitation_flags(command[start..].to_owned()),
            None => denied,
        })
    }

    /// Finds a refusal that a longer error text quotes as its cause.
    pub(crate) fn quoted_in(text: &str) -> Option<Self> {
        let (who, _) = text.split_once(REMEDY)?.1.split_once(" --role ")?;
        Some(Self { who: who.to_owned(), ..Self::of(text)? })
    }

    /// Returns whether an error text reports a missing permission, or a missing or invalid certificate.
    #[must_use]
    pub fn is_told_by(text: &str) -> bool {
        text.contains(INVITATION)
    }
}

fn role_flag(role: OperatorRole) -> String {
    format!("--role {role}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_names_the_missing_role_and_round_trips() {
        for class in [None, Some("driver.files")] {
            for needs in OperatorRole::ALL {
                let denied = Denied::new("night", needs, class);
                assert_eq!(Denied::of(&denied.to_string()), Some(denied.clone()));
                assert!(Denied::is_told_by(&denied.to_string()));
                assert_eq!(denied.invitation_flags(), None);

                let advised =
                    denied.with_invitation_flags("--role run --classes '*,a' --out FILE".to_owned());
                assert_eq!(Denied::quoted_in(&format!("cannot read: {advised}")), Some(advised));
            }
        }
        assert_eq!(
            Denied::new("night", OperatorRole::Run, Some("process")).to_string(),
            "night lacks the right run for the class process; an operator who may admin can give it: \
             `phalanx invite operator night --role run`"
        );
        assert_eq!(Denied::of("there is no job web"), None);
    }
}
