//! Reads a join token, and exchanges it for the invitation of a new worker.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use phalanx::{
    CertificateKey, CertificateKind, DialError, Entropy, Login, NodeId, OperatorError, Role, SystemEntropy,
};
use phalanx_operator::{Client, ConnectError, Part};
use tokio::time::sleep;
use zeroize::Zeroizing;

use super::file::{PRIVATE, StagedFile};
use crate::compat::{as_denial, is_name_taken};
use crate::exit::{Exit, Failure};
use crate::login::read_text;

const ATTEMPTS: u32 = 3;
const BACKOFF: Duration = Duration::from_secs(1);

/// Parses the value of `--join`: a join token or a worker's invitation, a file that holds one, or `-`. No error
/// quotes the value, which may be a damaged token.
pub(super) fn read_token(value: &str) -> Result<Login, Failure> {
    let parsed = match read_text(Path::new(value)) {
        Ok(text) => text.parse::<Login>(),
        Err(_) if value.trim_start().starts_with("phalanx-") => value.parse(),
        Err(error) => {
            return Err(Failure::usage(format!(
                "--join is neither a join token nor a readable file: {error}"
            )));
        }
    };
    let problem = match parsed {
        Ok(token) => match (token.passport().kind, token.passport().role) {
            (CertificateKind::JoinToken, _) | (CertificateKind::Invitation, Role::Worker) => {
                return Ok(token);
            }
            _ => "this is a login, or an invitation for `phalanx login`".to_owned(),
        },
        Err(error) => error.to_string(),
    };
    Err(Failure::usage(format!("--join: {problem}; `phalanx invite workers` prints a join token")))
}

/// The bytes of an invitation's private key.
struct Seed(Zeroizing<[u8; 32]>);

impl Entropy for Seed {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.copy_from_slice(&*self.0);
    }
}

/// Returns the key in the file `path`, which is created if it does not exist.
fn persisted_key(path: &Path) -> Result<CertificateKey, Failure> {
    let mut seed = Zeroizing::new([0; 32]);
    if path.exists() {
        File::open(path).and_then(|mut file| file.read_exact(&mut *seed)).map_err(|error| {
            Failure::failed(format!("cannot read {}: {error}; delete it, and try again", path.display()))
        })?;
    } else {
        SystemEntropy::new().fill(&mut *seed);
        StagedFile::new(path, &seed[..], PRIVATE)?.link()?;
    }
    Ok(CertificateKey::generate(&Seed(seed)))
}

/// Returns the invitation of the worker `name`. All attempts, including those of later runs, use the key in
/// `key_file`, so that the cluster recognizes a request whose response was lost or never stored.
pub(super) async fn redeem(token: &Login, name: &NodeId, key_file: &Path) -> Result<Login, Failure> {
    let key = persisted_key(key_file)?;
    let mut attempt = 1;
    loop {
        let mut client = Client::connect_as(token, &[]).await.map_err(explain)?;
        match client.redeem_join_token(token, name.clone(), key.clone()).await.map_err(as_denial) {
            Err(failure) if attempt < ATTEMPTS && failure.is_unreachable() => sleep(BACKOFF).await,
            Err(failure) if is_name_taken(&failure, name) => {
                return Err(failure.with_hint(&format!(
                    "if this machine had the name before, pass the file from `phalanx invite worker {name} --out \
                     FILE` to --join"
                )));
            }
            result => return result,
        }
        attempt += 1;
    }
}

/// Applies a join line to a worker that has the invitation `kept` in `file`. A newer token replaces the addresses,
/// and makes the worker forget the history that it has followed. Any other token only adds addresses.
pub(super) async fn rejoin(kept: Login, token: &Login, file: &Path, socket: &Path) -> Result<(), Failure> {
    let added: Vec<_> = token.addresses().iter().filter(|it| !kept.addresses().contains(it)).collect();
    let mut is_newer = token.joined_unix_ms() > kept.joined_unix_ms();
    if (is_newer || !added.is_empty())
        && let Ok(mut client) = Client::connect_socket(socket).await
    {
        if !matches!(client.status().await?.part, Part::Worker(worker) if worker.owner.is_some()) {
            return Err(Failure::usage(
                "the worker reads a new join line only when it starts: stop it, and try again",
            ));
        }
        errln!("The worker is connected, and stays with its control nodes. To move it, stop it first.");
        is_newer = false;
    }
    let (addresses, joined) = match is_newer {
        true => (token.addresses().to_vec(), token.joined_unix_ms()),
        false if added.is_empty() => return Ok(()),
        false => (added.into_iter().chain(kept.addresses()).cloned().collect(), kept.joined_unix_ms()),
    };
    let text = Zeroizing::new(kept.reached_at(addresses).expose_joined(joined));
    StagedFile::new(file, text.as_bytes(), PRIVATE)?.replace()
}

pub(crate) fn explain(error: ConnectError) -> Failure {
    if let ConnectError::Network(OperatorError::Connect(phalanx::ConnectError::Dial {
        error: DialError::WrongSecret,
        ..
    })) = error
    {
        let message = "the node at the token's address does not accept the token: it belongs to another cluster, \
             or its secret was replaced; run `phalanx invite workers` again";
        return Failure::new(Exit::Denied, message);
    }
    match as_denial(error) {
        failure if failure.is_unreachable() => failure.with_hint(
            "open the control node's port in its firewall, for UDP and TCP; if this machine reaches it at \
             another address, run `phalanx invite workers --reach HOST:PORT` there",
        ),
        failure => failure,
    }
}
