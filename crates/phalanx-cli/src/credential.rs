//! Reads secrets and credentials from a file or the environment. They are never accepted as flags, which
//! every user of the machine can see.

use std::env;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use phalanx::{Credential, Login, Role, Secrets, WorkerCredentials};
use phalanx_base::saved_text;
use zeroize::Zeroizing;

use crate::config::{Settings, invitation};
use crate::exit::Failure;

/// The environment variable that can hold the cluster's secret.
pub(crate) const VARIABLE: &str = "PHALANX_SECRET";

/// The size limit of a secret file, including its comments.
const TEXT_BYTES_MAX: u64 = 64 << 10;

/// The file mode bits that give other users any access.
const OTHERS: u32 = 0o007;
/// The file mode bit that lets the group read a file.
const GROUP: u32 = 0o040;

/// The unparsed text of one or more secrets, one per line, with its source and an optional warning about file
/// permissions.
pub(crate) struct SecretText {
    text: Zeroizing<String>,
    source: String,
    pub(crate) warning: Option<String>,
}

impl SecretText {
    /// Reads a secret file. Fails if other users can access it, and sets `warning` if its group can read it.
    pub(crate) fn from_file(path: &Path) -> Result<Self, Failure> {
        let source = path.display().to_string();
        let invalid = |message: String| Failure::usage(format!("{source}: {message}"));
        let mut file = File::open(path).map_err(|error| invalid(error.to_string()))?;
        let mode = file.metadata().map_err(|error| invalid(error.to_string()))?.permissions().mode();
        if mode & OTHERS != 0 {
            return Err(invalid(
                "this secret is accessible to all users of this machine: run chmod 600 on it, and \
                 rotate the secret"
                    .to_owned(),
            ));
        }
        let warning =
            (mode & GROUP != 0).then(|| format!("{source}: this secret is readable by the file's group"));
        let text = read(&mut file).map_err(invalid)?;
        Ok(Self { text, source, warning })
    }

    /// Reads secrets from standard input.
    pub(crate) fn from_stdin() -> Result<Self, Failure> {
        let source = "standard input".to_owned();
        let text = read(&mut std::io::stdin().lock())
            .map_err(|message| Failure::usage(format!("{source}: {message}")))?;
        Ok(Self { text, source, warning: None })
    }

    fn from_environment() -> Option<Self> {
        let text = Zeroizing::new(env::var(VARIABLE).ok().filter(|text| !text.is_empty())?);
        Some(Self { text, source: format!("environment: {VARIABLE}"), warning: None })
    }

    /// Parses the text as the seed of a module signing key.
    #[cfg(feature = "wasm")]
    pub(crate) fn seed(&self) -> Result<Zeroizing<[u8; 32]>, Failure> {
        let text = self.text.trim().as_bytes();
        let digit = |letter: u8| char::from(letter).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
        let mut seed = Zeroizing::new([0; 32]);
        let pairs = text.as_chunks::<2>().0.iter().zip(seed.iter_mut());
        let is_read = pairs
            .map(|(pair, byte)| Some((byte, (digit(pair[0])? << 4) | digit(pair[1])?)))
            .all(|read| read.map(|(byte, value)| *byte = value).is_some());
        match is_read && text.len() == 64 {
            true => Ok(seed),
            false => Err(Failure::usage(format!(
                "{}: not a signing key; create one with `phalanx class keygen`",
                self.source
            ))),
        }
    }

    /// Parses the text as the cluster's secret, or as two secrets during a rotation.
    pub(crate) fn secrets(&self) -> Result<Secrets, Failure> {
        self.text.parse().map_err(|error| {
            Failure::usage(format!(
                "{}: {error}; create a secret with `phalanx secret generate`",
                self.source
            ))
        })
    }

    fn worker_credentials(&self) -> Result<WorkerCredentials, Failure> {
        self.text.parse().map_err(|error| {
            let create = "create a credential with `phalanx secret generate --worker SECRET-FILE`";
            Failure::usage(format!("{}: {error}; {create}", self.source))
        })
    }
}

fn read(source: &mut impl Read) -> Result<Zeroizing<String>, String> {
    // Allocate the full capacity up front, because a growing vector leaves copies of the secret in freed
    // memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(TEXT_BYTES_MAX as usize + 1));
    source.take(TEXT_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    // A truncated file could still be valid, but lack the line that identifies the cluster.
    if bytes.len() as u64 > TEXT_BYTES_MAX {
        return Err("too large for a secret file: the limit is 64 KiB".to_owned());
    }
    let text = saved_text(&bytes).map_err(|error| error.to_string())?;
    match text.trim().is_empty() {
        true => Err("the input is empty".to_owned()),
        false => Ok(Zeroizing::new(text.into_owned())),
    }
}

/// Reads the cluster's secret from the first source that is set: a file given as a flag, then
/// `PHALANX_SECRET`, then a file given in any other way.
pub(crate) fn secret_text(file: Option<&Path>, is_flag: bool) -> Result<Option<SecretText>, Failure> {
    let read_file = || file.map(SecretText::from_file).transpose();
    if is_flag {
        return read_file();
    }
    match SecretText::from_environment() {
        Some(text) => Ok(Some(text)),
        None => read_file(),
    }
}

/// The credential with which a node authenticates.
pub(crate) enum NodeCredential {
    /// The cluster's secret, or the credential that workers share.
    Shared(Credential),
    /// A worker's own invitation.
    Invited(Box<Login>),
}

impl NodeCredential {
    /// Returns whether this is the cluster's secret, which can run a control node.
    pub(crate) fn has_secret(&self) -> bool {
        matches!(self, Self::Shared(credential) if credential.may_be(Role::Control))
    }
}

/// The settings that determine where a node's credential is read from.
#[derive(Debug, Clone)]
pub(crate) struct CredentialSource {
    role: Role,
    invitation_file: Option<PathBuf>,
    worker_file: Option<PathBuf>,
    secret_file: Option<PathBuf>,
    is_flag: bool,
}

impl CredentialSource {
    pub(crate) fn of(settings: &Settings) -> Self {
        let if_worker = |file: &Option<PathBuf>| file.clone().filter(|_| settings.role == Role::Worker);
        Self {
            role: settings.role,
            invitation_file: if_worker(&settings.invitation_file),
            worker_file: if_worker(&settings.worker_credential_file),
            secret_file: settings.secret_file.clone(),
            is_flag: settings.secret_file_is_flag,
        }
    }

    /// Returns the credential file to watch for changes. Returns `None` for a secret in the environment,
    /// which cannot change, and for an invitation, which is used only once.
    pub(crate) fn file(&self) -> Option<&Path> {
        if self.invitation_file.is_some() || self.worker_file.is_some() {
            return self.worker_file.as_deref().filter(|_| self.invitation_file.is_none());
        }
        let is_read = self.is_flag || SecretText::from_environment().is_none();
        self.secret_file.as_deref().filter(|_| is_read)
    }

    /// Reads the node's credential. Also returns a warning about the file's permissions, if there is one.
    pub(crate) fn read(&self) -> Result<(NodeCredential, Option<String>), Failure> {
        if let Some(path) = &self.invitation_file {
            let invalid = |message| Failure::usage(format!("{}: {message}", path.display()));
            return Ok((NodeCredential::Invited(Box::new(invitation(path).map_err(invalid)?)), None));
        }
        let (credential, warning) = self.shared()?;
        Ok((NodeCredential::Shared(credential), warning))
    }

    /// Reads the cluster's secret or the shared worker credential, with an optional warning about the file's
    /// permissions.
    pub(crate) fn shared(&self) -> Result<(Credential, Option<String>), Failure> {
        if let Some(path) = &self.worker_file {
            let text = SecretText::from_file(path)?;
            return Ok((Credential::from(text.worker_credentials()?), text.warning));
        }
        let Some(text) = secret_text(self.secret_file.as_deref(), self.is_flag)? else {
            let or_worker = match self.role {
                Role::Worker => ", worker-credential-file or invitation-file",
                _ => "",
            };
            return Err(Failure::usage(format!(
                "the cluster's secret is not set: set {VARIABLE} or secret-file{or_worker}; create a \
                 secret with `phalanx secret generate`"
            )));
        };
        Ok((Credential::from(text.secrets()?), text.warning))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use phalanx::Secret;

    use super::*;

    fn file(mode: u32, text: &str) -> (tempfile::TempDir, std::path::PathBuf) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("secret");
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        (directory, path)
    }

    #[test]
    fn comment_lines_are_ignored_and_never_truncate_a_file() {
        let (secret, old) = (Secret::random().expose(), Secret::random().expose());
        let text = format!("\u{feff}# production\r\n  # {old}\r\n#{}\r\n{secret}\r\n", "-".repeat(5_000));
        let (_directory, path) = file(0o600, &text);
        assert_eq!(SecretText::from_file(&path).unwrap().secrets().unwrap().expose(), secret);
        let (_directory, path) = file(0o600, &format!("{secret}\n#{}\n{old}", "-".repeat(70_000)));
        assert!(SecretText::from_file(&path).is_err());
    }

    #[test]
    fn world_readable_file_is_rejected_and_group_readable_file_warns() {
        let secret = Secret::generate(&phalanx::SystemEntropy::new());
        let (_directory, path) = file(0o600, &format!("{}\n", secret.expose()));
        let text = SecretText::from_file(&path).unwrap();
        assert_eq!(text.secrets().unwrap().expose(), secret.expose());
        assert_eq!(text.warning, None);

        let (_directory, path) = file(0o640, &secret.expose());
        assert!(SecretText::from_file(&path).unwrap().warning.is_some());
        let (_directory, path) = file(0o644, &secret.expose());
        let refused = SecretText::from_file(&path).err().unwrap().to_string();
        assert!(refused.contains("chmod 600") && !refused.contains(&secret.expose()), "{refused}");
    }

    #[test]
    fn secrets_are_read_in_any_common_encoding() {
        let secret = Secret::generate(&phalanx::SystemEntropy::new());
        let worker = secret.worker_credential().expose();
        for text in [secret.expose(), worker] {
            let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let saved = [
                [b"\xef\xbb\xbf", text.as_bytes(), b"\r\n"].concat(),
                [b"\xff\xfe", &wide[..], b"\r\0\n\0"].concat(),
            ];
            for bytes in saved {
                let (_directory, path) = file(0o600, "");
                fs::write(&path, bytes).unwrap();
                let read = SecretText::from_file(&path).unwrap();
                assert_eq!(read.text.trim(), text.as_str());
            }
        }
        let (_directory, path) = file(0o600, " \n");
        assert!(SecretText::from_file(&path).err().unwrap().to_string().ends_with("the input is empty"));
        fs::write(&path, b"phalanx-secret-\xfc").unwrap();
        let refused = SecretText::from_file(&path).err().unwrap().to_string();
        assert!(refused.contains("save it as UTF-8") && !refused.contains("secret-"), "{refused}");
    }

    #[test]
    fn invalid_secret_is_not_quoted_in_the_error() {
        let (_directory, path) = file(0o600, "hunter2hunter2");
        let text = SecretText::from_file(&path).unwrap();
        let error = text.secrets().err().unwrap().to_string();
        assert!(error.contains("phalanx secret generate") && !error.contains("hunter2"), "{error}");
        assert!(text.worker_credentials().is_err());
    }
}
