//! Authenticates a bulk connection as belonging to a link. Each end sends a tag that only the two ends of
//! that link can compute, and that is valid only for this TLS session. The link has already established the
//! peer's identity and role.

use ring::hmac;

use super::channel::{BytesChannel, Channel as _, ChannelError};
use crate::handshake::{EXPORTER_BYTES, End};
use crate::network::ByteStream;

/// The length of a bulk connection's name, long enough to be unguessable.
const NAME_BYTES: usize = 16;
/// The length of the HMAC key that authenticates a bulk connection.
pub(crate) const KEY_BYTES: usize = 32;
/// The label with which the QUIC exporter derives the key for a name.
pub(crate) const KEY_LABEL: &[u8] = b"EXPORTER-phalanx/1-annex";

/// The random, single-use name that matches a bulk connection to its link.
pub(crate) type Name = [u8; NAME_BYTES];

/// The reason why a bulk connection failed to authenticate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AnnexError {
    #[error("no link is waiting for this connection")]
    Unknown,
    #[error("the other end is not the link's peer")]
    WrongTag,
    #[error("malformed authentication message")]
    Malformed,
    #[error("the connection was lost: {0}")]
    Lost(String),
}

impl From<ChannelError> for AnnexError {
    fn from(error: ChannelError) -> Self {
        match error {
            ChannelError::Broken => Self::Malformed,
            ChannelError::Lost { error, .. } => Self::Lost(error.to_string()),
        }
    }
}

/// Returns the bytes that `end` authenticates with its tag: the direction and the TLS exporter.
fn signed(end: End, exporter: &[u8; EXPORTER_BYTES]) -> Vec<u8> {
    let end = match end {
        End::Dialler => b'd',
        End::Acceptor => b'a',
    };
    [&[end], &exporter[..]].concat()
}

fn key(key: &[u8; KEY_BYTES]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, key)
}

/// Authenticates the dialling end of a bulk connection: sends the name and its tag, then verifies the
/// acceptor's tag.
pub(crate) async fn show(
    io: &mut dyn ByteStream,
    name: &Name,
    secret: &[u8; KEY_BYTES],
    exporter: &[u8; EXPORTER_BYTES],
) -> Result<(), AnnexError> {
    let (key, mut channel) = (key(secret), BytesChannel(io));
    let tag = hmac::sign(&key, &signed(End::Dialler, exporter));
    channel.send(&[name, tag.as_ref()].concat()).await?;
    let answer = channel.receive().await?;
    // The comparison takes constant time.
    hmac::verify(&key, &signed(End::Acceptor, exporter), &answer).map_err(|_| AnnexError::WrongTag)
}

/// Authenticates the accepting end of a bulk connection and returns its link. `find` looks up the key and the
/// link for a name.
pub(crate) async fn expect<Link>(
    io: &mut dyn ByteStream,
    find: impl FnOnce(&Name) -> Option<([u8; KEY_BYTES], Link)>,
    exporter: &[u8; EXPORTER_BYTES],
) -> Result<Link, AnnexError> {
    let mut channel = BytesChannel(io);
    let message = channel.receive().await?;
    let (name, tag) = message.split_first_chunk().ok_or(AnnexError::Malformed)?;
    let (secret, link) = find(name).ok_or(AnnexError::Unknown)?;
    let key = key(&secret);
    hmac::verify(&key, &signed(End::Dialler, exporter), tag).map_err(|_| AnnexError::WrongTag)?;
    channel.send(hmac::sign(&key, &signed(End::Acceptor, exporter)).as_ref()).await?;
    Ok(link)
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    const NAME: Name = [7; NAME_BYTES];

    /// Runs both ends, each with its own key and exporter, and returns their results.
    async fn meet(
        (dialler, acceptor): ([u8; KEY_BYTES], [u8; KEY_BYTES]),
        (there, here): ([u8; EXPORTER_BYTES], [u8; EXPORTER_BYTES]),
        known: Name,
    ) -> (Result<(), AnnexError>, Result<&'static str, AnnexError>) {
        let (mut a, mut b) = duplex(1024);
        let find = |name: &Name| (*name == known).then_some((acceptor, "the link"));
        tokio::join!(async move { show(&mut a, &NAME, &dialler, &there).await }, async move {
            expect(&mut b, find, &here).await
        })
    }

    #[tokio::test]
    async fn only_the_ends_of_the_link_meet_and_only_in_one_session() {
        let (key, other, session, another) = ([1; 32], [2; 32], [3; 32], [4; 32]);
        assert_eq!(meet((key, key), (session, session), NAME).await, (Ok(()), Ok("the link")));
        let (told, refused) = meet((other, key), (session, session), NAME).await;
        assert_eq!(refused, Err(AnnexError::WrongTag), "a third party has a different key");
        assert!(matches!(told, Err(AnnexError::Lost(_))), "the dialler gets no answer: {told:?}");
        let (_, refused) = meet((key, key), (session, another), NAME).await;
        assert_eq!(refused, Err(AnnexError::WrongTag), "a man in the middle has a different session");
        let (_, refused) = meet((key, key), (session, session), [8; NAME_BYTES]).await;
        assert_eq!(refused, Err(AnnexError::Unknown));
    }

    #[tokio::test]
    async fn who_answers_without_the_key_is_not_believed() {
        let (mut a, mut b) = duplex(1024);
        let answer = async move {
            let mut channel = BytesChannel(&mut b);
            let message = channel.receive().await.ok().unwrap();
            // Send the dialler's own tag back.
            channel.send(&message[NAME_BYTES..]).await.ok().unwrap();
        };
        let (told, ()) = tokio::join!(show(&mut a, &NAME, &[1; 32], &[3; 32]), answer);
        assert_eq!(told, Err(AnnexError::WrongTag));
    }
}
