//! Interprets the errors that released messages carry only as text. No other module of the CLI parses a message.

use phalanx::{NodeId, OperatorRole};
use phalanx_operator::Denied;

use crate::exit::{Exit, Failure};

/// Returns the failure for an `error` that a node has sent without a code. `context` says what has failed.
pub(crate) fn remote_failure(context: &str, error: &str) -> Failure {
    let exit = if Denied::of(error).is_some() { Exit::Denied } else { Exit::Failed };
    Failure::new(exit, error).wrap(|error| format!("{context}: {error}"))
}

/// Reports a refused join token as a denial. The node refuses it by closing the connection, which otherwise means
/// that the node is unreachable.
pub(crate) fn as_denial(error: impl Into<Failure>) -> Failure {
    let failure = error.into();
    let message = failure.to_string();
    match message.find("the join token ") {
        Some(at) => Failure::new(Exit::Denied, message[at..].split(" (code ").next().unwrap_or_default()),
        None => failure,
    }
}

/// Returns whether a node has refused to enrol a worker because of its `name`.
pub(crate) fn is_name_taken(failure: &Failure, name: &NodeId) -> bool {
    failure.to_string().contains(&format!("the name {name} "))
}

/// Returns whether a notice says that the worker's credential is revoked, used, replaced or expired.
pub(crate) fn needs_invitation(notice: &str) -> bool {
    notice.contains("was revoked") || notice.contains("`phalanx invite worker ")
}

/// Rewords a line that reports a missing permission, and returns any other line unchanged. Nodes cannot send
/// this wording, because released clients parse the original.
pub(crate) fn reword_denial(line: &str) -> String {
    let Some(denied) = Denied::of(line) else { return line.to_owned() };
    let Denied { who, needs, class, .. } = &denied;

    // `who` includes any context that precedes the operator's name.
    let name = who.rsplit(' ').next().unwrap_or_default();
    let rest = line.rsplit('`').next().unwrap_or_default();
    let lacks = match class {
        Some(class) => match class.strip_prefix("secret:") {
            Some(secret) => format!("permission to use the secret {secret}"),
            None => format!("permission to run the job class {class}"),
        },
        None => format!("the {needs} role"),
    };

    // An older node does not report the operator's other classes.
    let (flags, note) = match (denied.invitation_flags(), needs, class) {
        (Some(flags), ..) => (flags.to_owned(), String::new()),
        (None, OperatorRole::Run, Some(class)) => (
            format!("--role run --classes {class} --out FILE"),
            format!(", adding any other classes that {name} needs"),
        ),
        (None, ..) => (format!("--role {needs} --out FILE"), String::new()),
    };
    format!(
        "{who} lacks {lacks}; ask an operator with the admin role to run `phalanx invite operator {name} \
         {flags}`{note}{rest}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denial_suggests_a_complete_command() {
        let sent = "w1: ns lacks the right run for the class docker; an operator who may admin can give it: \
                    `phalanx invite operator ns --role run`";
        assert_eq!(
            reword_denial(sent),
            "w1: ns lacks permission to run the job class docker; ask an operator with the admin role to run \
             `phalanx invite operator ns --role run --classes docker --out FILE`, adding any other classes \
             that ns needs"
        );
        assert_eq!(remote_failure("cannot upload", sent).exit(), Exit::Denied);
        assert_eq!(Failure::failed(sent).exit(), Exit::Failed, "a program's output may quote a denial");
    }

    #[test]
    fn causes_keep_the_codes_that_scripts_and_the_python_package_compare() {
        use phalanx_jobs::items::Cause;
        let causes = [Cause::Exit(3), Cause::Signal(9), Cause::Timeout, Cause::OutOfMemory, Cause::Cancelled];
        let codes = ["exit code 3", "signal 9", "timeout", "out of memory", "cancelled"];
        assert_eq!(causes.map(|cause| cause.to_string()), codes);
    }

    #[test]
    fn refused_join_token_is_a_denial() {
        let closed = |why| as_denial(Failure::new(Exit::Unreachable, format!("closed: {why} (code 3)")));
        let refused = closed("the join token has expired");
        assert_eq!((refused.exit(), &*refused.to_string()), (Exit::Denied, "the join token has expired"));
        assert!(closed("shutting down").is_unreachable());
    }
}
