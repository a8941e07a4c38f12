//! The handler that creates tokens for the HTTP API.

use std::time::Duration;

use phalanx::{NodeId, Rights};

use super::control_only;
use crate::caller::Caller;
use crate::tokens::{TokensAsked, TokensTold};
use crate::{Failure, FailureKind, Operated};

impl Operated {
    pub(crate) fn answer_about_tokens(
        &self,
        asked: TokensAsked,
        caller: &Caller,
    ) -> Result<TokensTold, Failure> {
        let control = match self {
            Self::Control(control) => control,
            Self::Worker { worker, .. } => return Err(control_only(worker)),
        };
        let (name, rights, life_ms) = match asked {
            TokensAsked::Of { name, rights, life_ms } => (name, rights, life_ms),
            TokensAsked::Own { rights, life_ms } => {
                let (name, own) = known(caller)?;
                (name, rights.map_or(Ok(own.clone()), |rights| within(rights, own))?, life_ms)
            }
        };
        let made = control.passports().make_token(&name, rights, Duration::from_millis(life_ms));
        made.map(|(text, token)| TokensTold::Made { text, token }).map_err(|error| refused(error.to_string()))
    }
}

fn refused(words: impl Into<String>) -> Failure {
    Failure::new(FailureKind::Refused, words)
}

/// Returns the caller's name and permissions. Fails for a caller that has no login.
fn known(caller: &Caller) -> Result<(NodeId, &Rights), Failure> {
    let known = NodeId::new(caller.who()).ok().zip(caller.rights());
    known.ok_or_else(|| {
        refused("cannot create a token for you, because you have no login: name an operator and give a role")
    })
}

/// Returns `requested` unless it exceeds `own`. A token cannot grant more than its creator's permissions.
fn within(wanted: Rights, own: &Rights) -> Result<Rights, Failure> {
    let has_classes = match (wanted.classes(), own.classes()) {
        (_, None) => true,
        (Some(wanted), Some(own)) => wanted.is_subset(own),
        // The `read` role needs no class.
        (None, Some(_)) => wanted.right() < own.right(),
    };
    match wanted.right() <= own.right() && has_classes {
        true => Ok(wanted),
        false => Err(refused(format!(
            "a token cannot exceed your own permissions: you have `{own}`, and requested `{wanted}`"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use phalanx::Right;

    use super::*;

    #[test]
    fn a_token_allows_no_more_than_its_maker_may_do() {
        let (read, run, admin) = (Right::Read, Right::Run, Right::Admin);
        let of = |classes: &[&str]| Rights::for_classes(run, classes.iter().copied()).unwrap();
        for (wanted, own, may) in [
            (Rights::new(read), Rights::new(read), true),
            (Rights::new(run), Rights::new(read), false),
            (Rights::new(admin), Rights::new(run), false),
            (of(&["a"]), Rights::new(run), true),
            (of(&["a"]), of(&["a", "b"]), true),
            (of(&["c"]), of(&["a", "b"]), false),
            (Rights::new(run), of(&["a"]), false),
            (Rights::new(read), of(&["a"]), true),
        ] {
            assert_eq!(within(wanted.clone(), &own).is_ok(), may, "requested {wanted}, has {own}");
        }
    }
}
