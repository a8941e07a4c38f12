//! The frozen phrases and names that carry a typed value through a released type or message that has only text.

use phalanx_base::{Boot, Generation, NodeId, Role};

/// The start of the name of a broadcast that reports a name conflict.
const NAME_CONFLICT: &str = "=one-name-twice ";

/// The phrases by which clients recognize the refusal of a credential.
const INVITE: &str = "`phalanx invite ";
pub(crate) const JOIN_TOKEN: &str = "the join token ";
pub(crate) const REVOKED: &str = "was revoked";

/// Returns the name of the broadcast which reports that the node name of `refused` is in use.
pub(crate) fn conflict_news(refused: &Boot) -> String {
    format!("{NAME_CONFLICT}{}@{:x}", refused.node, refused.generation.as_u64())
}

/// The inverse of [`conflict_news`].
pub(crate) fn refused_boot(news: &str) -> Option<Boot> {
    let (node, generation) = news.strip_prefix(NAME_CONFLICT)?.rsplit_once('@')?;
    let generation = Generation::from_u64(u64::from_str_radix(generation, 16).ok()?);
    Some(Boot { node: NodeId::new(node).ok()?, generation })
}

/// Returns the command that a refusal of a credential must suggest, with its `options`.
pub(crate) fn invite_command(role: Role, name: &NodeId, options: &str) -> String {
    format!("{INVITE}{role} {name} {options}`")
}

/// Returns the start of the refusal to give `name` to the holder of a join token.
pub(crate) fn name_refusal(name: &NodeId) -> String {
    format!("the name {name} ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_round_trip_in_their_released_text() {
        let boot = Boot { node: NodeId::new("w1").unwrap(), generation: Generation::from_u64(255) };
        assert_eq!(conflict_news(&boot), "=one-name-twice w1@ff");
        assert_eq!(refused_boot(&conflict_news(&boot)).as_ref(), Some(&boot));
        let [worker, operator] =
            [Role::Worker, Role::Operator].map(|role| invite_command(role, &boot.node, "-x"));
        assert_eq!(operator, "`phalanx invite operator w1 -x`");
        assert_eq!(worker, "`phalanx invite worker w1 -x`");
        assert_eq!(
            [REVOKED, JOIN_TOKEN, &name_refusal(&boot.node)],
            ["was revoked", "the join token ", "the name w1 "]
        );
    }
}
