//! Authenticates a bulk connection as belonging to a link. Each end sends a tag that only the two ends of
//! that link can compute, and that is valid only for this TLS session. The link has already established the
//! peer's identity and role.

use ring::digest::SHA256_OUTPUT_LEN;
use ring::hmac;
use rustls::ConnectionCommon;

use crate::auth_channel::{BytesChannel, Channel as _, ChannelError};
use crate::handshake::{EXPORTER_BYTES, End};
use crate::network::ByteStream;

/// The length in bytes of the name that identifies a bulk connection. The name is long enough to be
/// unguessable.
const NAME_BYTES: usize = 16;
/// The length of the HMAC key that authenticates a bulk connection.
pub(crate) const KEY_BYTES: usize = 32;
/// The TLS exporter label for deriving, from a link's own TLS session, the HMAC key that authenticates one of
/// the link's bulk connections.
pub(crate) const KEY_LABEL: &[u8] = b"EXPORTER-phalanx/1-annex";

/// A random, single-use identifier that tells the peer which link a new bulk connection belongs to.
pub(crate) type Name = [u8; NAME_BYTES];

/// The secret from which a link over TCP derives the keys of its bulk connections. It is exported in advance,
/// because the link's I/O task owns the TLS session.
#[derive(Debug)]
pub(crate) struct LinkSecret(hmac::Key);

impl LinkSecret {
    pub(crate) fn export<Data>(session: &ConnectionCommon<Data>) -> Option<Self> {
        let secret = session.export_keying_material([0; KEY_BYTES], KEY_LABEL, Some(b"")).ok()?;
        Some(Self(key(&secret)))
    }

    /// Derives the key for the bulk connection `name`.
    pub(crate) fn key(&self, name: &Name) -> Option<[u8; KEY_BYTES]> {
        hmac::sign(&self.0, name).as_ref().try_into().ok()
    }
}

/// The reason why a bulk connection failed to authenticate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BulkAuthError {
    #[error("no link is waiting for this connection")]
    Unknown,
    #[error("the other end is not the link's peer")]
    WrongTag,
    #[error("malformed authentication message")]
    Malformed,
    #[error("the connection was lost: {0}")]
    Lost(String),
}

impl From<ChannelError> for BulkAuthError {
    fn from(error: ChannelError) -> Self {
        match error {
            ChannelError::Malformed => Self::Malformed,
            ChannelError::Lost { error, .. } => Self::Lost(error.to_string()),
        }
    }
}

/// Returns the bytes over which `end` computes its authentication tag: a byte that says which end it is,
/// followed by the keying material exported from the TLS session.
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

/// Authenticates a bulk connection from the dialling end. Sends `name`, which identifies the link that the
/// connection belongs to, and this end's HMAC tag. Then verifies the acceptor's tag.
pub(crate) async fn authenticate_outgoing(
    io: &mut dyn ByteStream,
    name: &[u8],
    secret: &[u8; KEY_BYTES],
    exporter: &[u8; EXPORTER_BYTES],
) -> Result<(), BulkAuthError> {
    let key = key(secret);
    let mut channel = BytesChannel(io);
    let tag = hmac::sign(&key, &signed(End::Dialler, exporter));
    channel.send(&[name, tag.as_ref()].concat()).await?;
    let answer = channel.receive().await?;
    // The comparison takes constant time.
    hmac::verify(&key, &signed(End::Acceptor, exporter), &answer).map_err(|_| BulkAuthError::WrongTag)
}

/// Performs the accepting side's authentication of an incoming bulk connection, and returns the link that the
/// connection belongs to. The peer sends a name for the connection, and `find` looks up the key and the link
/// for that name.
pub(crate) async fn authenticate_incoming<Link>(
    io: &mut dyn ByteStream,
    find: impl FnOnce(&[u8]) -> Option<([u8; KEY_BYTES], Link)>,
    exporter: &[u8; EXPORTER_BYTES],
) -> Result<Link, BulkAuthError> {
    let mut channel = BytesChannel(io);
    let message = channel.receive().await?;
    let (name, tag) = message.split_last_chunk::<SHA256_OUTPUT_LEN>().ok_or(BulkAuthError::Malformed)?;
    let (secret, link) = find(name).ok_or(BulkAuthError::Unknown)?;
    let key = key(&secret);
    hmac::verify(&key, &signed(End::Dialler, exporter), tag).map_err(|_| BulkAuthError::WrongTag)?;
    channel.send(hmac::sign(&key, &signed(End::Acceptor, exporter)).as_ref()).await?;
    Ok(link)
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    const NAME: Name = [7; NAME_BYTES];

    /// Runs both ends, each with its own key and exporter, and returns their results.
    async fn run_both(
        (dialler, acceptor): ([u8; KEY_BYTES], [u8; KEY_BYTES]),
        (dialler_exporter, acceptor_exporter): ([u8; EXPORTER_BYTES], [u8; EXPORTER_BYTES]),
        known: Name,
    ) -> (Result<(), BulkAuthError>, Result<&'static str, BulkAuthError>) {
        let (mut a, mut b) = duplex(1024);
        let find = |name: &[u8]| (*name == known).then_some((acceptor, "the link"));
        tokio::join!(
            async move { authenticate_outgoing(&mut a, &NAME, &dialler, &dialler_exporter).await },
            async move { authenticate_incoming(&mut b, find, &acceptor_exporter).await }
        )
    }

    #[tokio::test]
    async fn authentication_requires_the_same_key_session_and_name() {
        let (key, other, session, another) = ([1; 32], [2; 32], [3; 32], [4; 32]);
        assert_eq!(run_both((key, key), (session, session), NAME).await, (Ok(()), Ok("the link")));
        let (dialled, refused) = run_both((other, key), (session, session), NAME).await;
        assert_eq!(refused, Err(BulkAuthError::WrongTag), "a third party has a different key");
        assert!(matches!(dialled, Err(BulkAuthError::Lost(_))), "the dialler gets no answer: {dialled:?}");
        let (_, refused) = run_both((key, key), (session, another), NAME).await;
        assert_eq!(refused, Err(BulkAuthError::WrongTag), "a man in the middle has a different session");
        let (_, refused) = run_both((key, key), (session, session), [8; NAME_BYTES]).await;
        assert_eq!(refused, Err(BulkAuthError::Unknown));
    }

    #[tokio::test]
    async fn reflected_tag_is_rejected() {
        let (mut a, mut b) = duplex(1024);
        let answer = async move {
            let mut channel = BytesChannel(&mut b);
            let message = channel.receive().await.ok().unwrap();
            // Send the dialler's own tag back to it. The dialler must reject the tag.
            channel.send(&message[NAME_BYTES..]).await.ok().unwrap();
        };
        let (dialled, ()) = tokio::join!(authenticate_outgoing(&mut a, &NAME, &[1; 32], &[3; 32]), answer);
        assert_eq!(dialled, Err(BulkAuthError::WrongTag));
    }
}
