//! The handler that creates tokens for the HTTP API.

use std::time::Duration;

use phalanx::{NodeId, OperatorToken, Permissions};

use crate::caller::Caller;
use crate::error::ApiError;
use crate::permissions::{ADMIN, READ};
use crate::quorum::RecordAccess;
use crate::service::Service;
use crate::tokens::TokenRequest;

impl Service {
    pub(crate) async fn request_token(
        &self,
        request: TokenRequest,
    ) -> Result<(String, OperatorToken), ApiError> {
        let (object, required, holder, lifetime_ms) = match request {
            TokenRequest::ForOperator { name, permissions, lifetime_ms } => {
                (format!("{name} {permissions}"), ADMIN, Ok((name, permissions)), lifetime_ms)
            }
            TokenRequest::Own { permissions, lifetime_ms } => {
                let holder = identity(&self.caller).and_then(|(name, own)| {
                    Ok((name, permissions.map_or(Ok(own.clone()), |it| check_within(it, own))?))
                });
                (String::new(), READ, holder, lifetime_ms)
            }
        };
        let work = async {
            let (certificates, (name, permissions)) = (self.control()?.certificates(), holder?);
            let life = Duration::from_millis(lifetime_ms);
            Ok(certificates.issue_token(&name, permissions, life, self.caller.who()).await?)
        };
        self.change("create_token", object, &required, RecordAccess::Write, work).await
    }
}

/// Returns the caller's name and permissions. Fails for a caller that has no login.
fn identity(caller: &Caller) -> Result<(NodeId, &Permissions), ApiError> {
    let identity = NodeId::new(caller.who()).ok().zip(caller.permissions());
    identity.ok_or_else(|| {
        ApiError::failed(
            "cannot create a token for you, because you have no login: name an operator and give a role",
        )
    })
}

/// Returns `requested` unless it exceeds `own`. A token cannot grant more than its creator's permissions.
fn check_within(requested: Permissions, own: &Permissions) -> Result<Permissions, ApiError> {
    let has_classes = match (requested.classes(), own.classes()) {
        _ if requested.may_read_all_logs() && !own.may_read_all_logs() => false,
        (Some(requested), _) => requested.iter().all(|entry| own.may_run(entry)),
        (None, None) => true,
        // The request names no classes, which needs a lower role or a list that covers them all.
        (None, Some(_)) => requested.right() < own.right() || own.may_run("*"),
    };
    match requested.right() <= own.right() && has_classes {
        true => Ok(requested),
        false => Err(ApiError::failed(format!(
            "a token cannot exceed your own permissions: you have `{own}`, and requested `{requested}`"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use phalanx::OperatorRole;

    use super::*;

    #[test]
    fn token_cannot_exceed_the_permissions_of_its_creator() {
        let (read, run, admin) = (OperatorRole::Read, OperatorRole::Run, OperatorRole::Admin);
        let of = |classes: &[&str]| Permissions::for_classes(run, classes.iter().copied()).unwrap();
        for (requested, own, is_allowed) in [
            (Permissions::new(read), Permissions::new(read), true),
            (Permissions::new(run), Permissions::new(read), false),
            (Permissions::new(admin), Permissions::new(run), false),
            (of(&["a"]), Permissions::new(run), true),
            (of(&["a"]), of(&["a", "b"]), true),
            (of(&["c"]), of(&["a", "b"]), false),
            (of(&["secret:a"]), Permissions::new(run), false),
            (of(&["secret:*"]), Permissions::new(admin), true),
            (of(&["secret:a/b*", "secret:a/c", "secret:d"]), of(&["secret:a/*", "secret:d"]), true),
            (of(&["secret:a*"]), of(&["secret:a/*", "secret:a", "*"]), false),
            (Permissions::new(run), of(&["a"]), false),
            (Permissions::new(read), of(&["a"]), true),
            (Permissions::new(OperatorRole::Logs), of(&["a"]), false),
            (Permissions::new(OperatorRole::Logs), Permissions::new(read), false),
            (Permissions::new(OperatorRole::Logs), Permissions::new(run), true),
            (of(&["a"]), Permissions::new(OperatorRole::Logs), false),
        ] {
            assert_eq!(
                check_within(requested.clone(), &own).is_ok(),
                is_allowed,
                "requested {requested}, has {own}"
            );
        }
    }
}
