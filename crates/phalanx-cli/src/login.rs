//! Stores the user's logins: one file per cluster, readable only by its owner.
//!
//! A login can have two *side files*, in directories next to that of the logins. Its bookmark holds what the login has
//! learned about the cluster. Its trust file exists if the user trusts the cluster's workers.

use std::env;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use phalanx::{
    Address, CertificateKind, Credential, DialError, Login, MemoryStore, OperatorError, SignedCertificate,
    StartError, Store, StoreError, SystemWallClock, WallClock,
};
use phalanx_base::saved_text;
use phalanx_base::sorted::SharedSort;
use phalanx_operator::api::Context;
use phalanx_operator::api::access::{GetIdentity, RenewLogin, invitation_command};
use phalanx_operator::{Client, ConnectError};
use tokio::time::timeout;
use zeroize::Zeroizing;

use crate::delay::{name_addresses, report_delay};
use crate::exit::{Exit, Failure};

const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// The names of the directories that hold the logins' side files.
const BOOKMARKS: &str = "bookmarks";
const TRUST: &str = "trusted-workers";

/// Maximum number of bytes read from a login or invitation file: enough for the longest names, saved as
/// UTF-16.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// A login is renewed once its certificate has fewer than this many days left. A renewal makes the certificate valid for 30
/// days, so a login is renewed at most once a day.
const RENEWAL_DAYS: u64 = 29;

/// How long a renewal may delay a command.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The user is warned if their certificate expires within this many days.
const WARN_DAYS: u64 = 7;
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// The directory that holds the current user's logins.
pub(crate) struct Logins(PathBuf);

impl Logins {
    pub(crate) fn for_current_user() -> Result<Self, Failure> {
        let directory = |name: &str| env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
        let config_dir = directory("XDG_CONFIG_HOME").or_else(|| Some(directory("HOME")?.join(".config")));
        let config_dir = config_dir.ok_or_else(|| {
            Failure::usage("cannot find a directory for logins: set HOME or XDG_CONFIG_HOME")
        })?;
        Ok(Self(config_dir.join("phalanx/logins")))
    }

    /// Returns the login for `cluster`. If no cluster is given, returns the only login, and fails if there
    /// are several.
    pub(crate) fn find(&self, cluster: Option<&str>) -> Result<Option<Login>, Failure> {
        self.select(cluster)?.map_or(Ok(None), |cluster| self.read(&cluster))
    }

    /// Deletes the login that [`find`](Self::find) would return. Returns the name of its cluster.
    pub(crate) fn remove(&self, cluster: Option<&str>) -> Result<String, Failure> {
        let Some(cluster) = self.select(cluster)? else {
            let to = cluster.map(|cluster| format!(" to {cluster}")).unwrap_or_default();
            return Err(Failure::new(Exit::NotFound, format!("you are not logged in{to}")));
        };
        let path = self.0.join(&cluster);
        remove_side_files(&path);
        fs::remove_file(&path)
            .map_err(|error| Failure::failed(format!("cannot delete {}: {error}", path.display())))?;
        Ok(cluster)
    }

    /// Returns the path of the login's trust file. If that file exists, Python may unpickle any result that it reads with
    /// this login.
    pub(crate) fn trust_file(&self, login: &Login) -> PathBuf {
        side_file(&self.0, TRUST, login)
    }

    pub(crate) fn set_trust(&self, login: &Login, trusts_workers: bool) -> Result<(), Failure> {
        let path = self.trust_file(login);
        let change = || match (path.try_exists()?, trusts_workers) {
            (false, true) => {
                DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path.with_file_name(""))?;
                create(&path).map(drop)
            }
            (true, false) => fs::remove_file(&path),
            _ => Ok(()),
        };
        change().map_err(|error| Failure::failed(format!("cannot change {}: {error}", path.display())))
    }

    /// Returns whether the login from `invitation` inherits the trust in workers from the login that is stored as `name`.
    /// It does if the stored login has that trust, and both have the same cluster key.
    pub(crate) fn passes_trust_to(&self, name: &str, invitation: &Login) -> bool {
        let stored = read_text(&self.0.join(name)).ok().and_then(|text| text.parse::<Login>().ok());
        stored.is_some_and(|it| {
            self.trust_file(&it).exists()
                && Credential::from(&it).is_of_cluster(&Credential::from(invitation))
        })
    }

    /// Returns the clusters to which the user is logged in.
    pub(crate) fn clusters(&self) -> Vec<String> {
        self.files().filter(|name| !name.starts_with('.')).collect()
    }

    fn files(&self) -> impl Iterator<Item = String> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok())
    }

    /// Returns the name of the selected login's file, if it exists.
    fn select(&self, cluster: Option<&str>) -> Result<Option<String>, Failure> {
        let is_selected = |name: &String| cluster.map_or(!name.starts_with('.'), |cluster| cluster == name);
        let mut clusters: Vec<String> = self.files().filter(is_selected).collect();
        if clusters.len() <= 1 {
            return Ok(clusters.pop());
        }
        clusters.shared_sort();
        Err(Failure::usage(format!(
            "you are logged in to several clusters: specify --cluster {}",
            clusters.join(" or --cluster ")
        )))
    }

    fn read(&self, cluster: &str) -> Result<Option<Login>, Failure> {
        let path = self.0.join(cluster);
        let text = match read_text(&path) {
            Ok(text) => text,
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                return Ok(None);
            }
            Err(error) => return Err(Failure::failed(format!("{}: {error}", path.display()))),
        };
        let login: Login = text.parse().map_err(|error| {
            Failure::usage(format!(
                "{}: {error}; ask for a new invitation, and run `phalanx login`",
                path.display()
            ))
        })?;
        Ok(Some(login))
    }

    /// Checks that the login from `invitation` may replace the one stored as `name`. If the replacement is allowed although
    /// the stored login has another cluster key or is damaged, keeps a hidden copy of the stored login.
    pub(crate) async fn check_replacement(&self, name: &str, invitation: &Login) -> Result<(), Failure> {
        let path = self.0.join(name);
        if !path.is_file() {
            return Ok(());
        }
        if let Some(stored) = read_text(&path).ok().and_then(|text| text.parse::<Login>().ok()) {
            let has_same_name = stored.cluster() == invitation.cluster();
            if has_same_name && Credential::from(&stored).is_of_cluster(&Credential::from(invitation)) {
                return Ok(());
            }
            if !has_same_name || !is_superseded(&stored, invitation).await? {
                return Err(Failure::usage(format!(
                    "your login {name} has another cluster's key, so the invitation was not used: add --as NAME \
                     to keep both logins, or first run `phalanx logout --cluster {name}`"
                )));
            }
        }
        let copy = self.0.join(format!(".{name}.replaced-{}", SystemWallClock.unix_ms()));
        fs::copy(&path, &copy).map_err(|error| {
            Failure::failed(format!(
                "cannot back up {}: {error}; the invitation was not used",
                path.display()
            ))
        })?;
        errln!("phalanx: your previous login has another key or is damaged; a copy is in {}", copy.display());
        Ok(())
    }

    /// Creates the file for a new login, so that a write error is detected before the invitation is used up.
    pub(crate) fn prepare(&self, cluster: &str) -> Result<PendingLogin, Failure> {
        self.create_pending(cluster).map_err(|error| {
            Failure::failed(format!(
                "cannot write to {}: {error}; the invitation was not used",
                self.0.display()
            ))
        })
    }

    fn create_pending(&self, cluster: &str) -> io::Result<PendingLogin> {
        DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(&self.0)?;
        let temporary = self.0.join(format!(".{cluster}.{}", std::process::id()));
        Ok(PendingLogin { file: create(&temporary)?, temporary, path: self.0.join(cluster) })
    }

    /// Returns the name of the stored login that has the same public key as `login`.
    fn name_of(&self, login: &Login) -> Option<String> {
        let has_key = |stored: Login| stored.passport().key == login.passport().key;
        self.clusters().into_iter().find(|name| self.read(name).ok().flatten().is_some_and(has_key))
    }
}

/// For two logins with different cluster keys, returns whether `invitation` is for the same cluster as `stored`, and that
/// cluster has changed its secret since.
async fn is_superseded(stored: &Login, invitation: &Login) -> Result<bool, Failure> {
    // It is the same cluster if the nodes in the invitation still know the stored login's key. A cluster forgets a key once
    // it is retired, but in that case the nodes at the stored login's own addresses do not know the key either.
    Ok(knows_key(stored, invitation.addresses()).await?
        || matches!(knows_key(stored, stored.addresses()).await, Ok(false)))
}

/// Returns whether the first control node that responds at `addresses` has the cluster key of `login`.
async fn knows_key(login: &Login, addresses: &[Address]) -> Result<bool, Failure> {
    let mut failure = Failure::usage("the invitation names no control node: add --address");
    for address in addresses {
        failure = match Client::connect_as(login, std::slice::from_ref(address)).await {
            Ok(_) => return Ok(true),
            Err(error) if is_unknown_key(&error) => return Ok(false),
            Err(error) => error.into(),
        };
        // A denial means that the node knows the key, but the login is revoked or has expired.
        if failure.exit() == Exit::Denied {
            return Ok(true);
        }
    }
    Err(failure)
}

fn is_unknown_key(error: &ConnectError) -> bool {
    matches!(
        error,
        ConnectError::Network(OperatorError::Connect(phalanx::ConnectError::Dial {
            error: DialError::WrongSecret,
            ..
        }))
    )
}

/// Connects with a login or an invitation. If `addresses` is empty, uses those in the login.
pub(crate) async fn connect(login: &Login, addresses: &[Address]) -> Result<Client, Failure> {
    let store: Arc<dyn Store> = match (login.passport().kind, Logins::for_current_user()) {
        (CertificateKind::Passport, Ok(logins)) => {
            Arc::new(BookmarkFile(side_file(&logins.0, BOOKMARKS, login)))
        }
        _ => Arc::new(MemoryStore::default()),
    };
    let tried = if addresses.is_empty() { login.addresses() } else { addresses };
    let connecting = Box::pin(Client::connect_following(login, addresses, store));
    let client = report_delay(tried, connecting).await.map_err(|error| {
        if let ConnectError::Network(OperatorError::Start(StartError::Store(error))) = &error {
            return Failure::failed(format!(
                "cannot read the login's file in the directory phalanx/bookmarks: {}; delete it, or log in again", error.0
            ));
        }
        if !is_unknown_key(&error) {
            return name_addresses(error.into(), tried);
        }
        let name = &login.passport().name;
        let message = format!(
            "the certificate of {name} was signed with a secret that the cluster has retired or never had: \
             ask an admin to run `{}`",
            invitation_command(login.passport())
        );
        Failure::new(Exit::Denied, message)
    })?;

    match login.passport().kind {
        CertificateKind::Passport => Box::pin(keep_alive(client, login)).await,
        _ => Ok(client),
    }
}

/// Returns the path of a login's side file in `directory`. The file is named after the login's public key, so a new login
/// starts without side files.
fn side_file(logins: &Path, directory: &str, login: &Login) -> PathBuf {
    logins.with_file_name(directory).join(phalanx_base::hex::encode(&login.passport().key[..8]))
}

/// Deletes the side files of the login in the file `path`. Errors are ignored, because a leftover side file does no harm.
fn remove_side_files(path: &Path) {
    if let (Some(logins), Ok(Ok(login))) = (path.parent(), read_text(path).map(|text| text.parse())) {
        for directory in [BOOKMARKS, TRUST] {
            let _ = fs::remove_file(side_file(logins, directory, &login));
        }
    }
}

/// A store for a single value, the bookmark of a login. The bookmark has the addresses that the login has learned, and its
/// anchor: the point in the cluster's history that the login remembers.
struct BookmarkFile(PathBuf);

impl Store for BookmarkFile {
    fn read(&self, _: &str) -> Result<Option<Vec<u8>>, StoreError> {
        match fs::read(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(|error| StoreError(error.into())),
        }
    }

    fn write(&self, _: &str, value: &[u8]) -> Result<(), StoreError> {
        let temporary = self.0.with_extension(std::process::id().to_string());
        let write = || {
            DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(self.0.with_file_name(""))?;
            let mut file = create(&temporary)?;
            file.write_all(value).and_then(|()| file.sync_all())?;
            fs::rename(&temporary, &self.0)
        };
        write().inspect_err(|_| drop(fs::remove_file(&temporary))).map_err(|error| StoreError(error.into()))
    }
}

/// A temporary file that atomically replaces the previous login once the new one is written.
pub(crate) struct PendingLogin {
    file: File,
    temporary: PathBuf,
    path: PathBuf,
}

impl PendingLogin {
    pub(crate) fn save(self, login: &Login) -> Result<PathBuf, Failure> {
        let path = self.path.clone();
        remove_side_files(&path);
        self.replace(login).map_err(|error| {
            Failure::failed(format!(
                "cannot save the login to {}: {error}; ask for a new invitation",
                path.display()
            ))
        })?;
        Ok(path)
    }

    /// Like [`save`](Self::save), but keeps the side files. Use it for a login that has the same key as the stored one.
    fn replace(mut self, login: &Login) -> io::Result<()> {
        let text = Zeroizing::new(login.expose() + "\n");
        self.file.write_all(text.as_bytes())?;
        self.file.sync_all()?;
        fs::rename(&self.temporary, &self.path)
    }
}

impl Drop for PendingLogin {
    fn drop(&mut self) {
        // This fails harmlessly if the file has been renamed into place.
        let _ = fs::remove_file(&self.temporary);
    }
}

/// Creates a new file that only its owner can access. Fails if the file exists.
pub(crate) fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(path)
}

/// Reads a text file in UTF-8 or UTF-16, or standard input if `path` is `-`, and normalizes its line endings.
pub(crate) fn read_text(path: &Path) -> io::Result<Zeroizing<String>> {
    let mut bytes = Zeroizing::new(Vec::new());
    if path == Path::new("-") {
        io::stdin().lock().take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    } else {
        File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    }
    saved_text(&bytes).map(|text| Zeroizing::new(text.into_owned())).map_err(io::Error::other)
}

/// Renews the stored login if a renewal is due and allowed. If the login is not renewed and expires soon, prints a warning.
/// A failed renewal does not fail the command.
async fn keep_alive(client: Client, login: &Login) -> Result<Client, Failure> {
    static CHECKED: AtomicBool = AtomicBool::new(false);
    let certificate = login.passport();
    let remaining = certificate.until_unix_ms.saturating_sub(SystemWallClock.unix_ms());
    if remaining == 0 || remaining >= RENEWAL_DAYS * DAY_MS || CHECKED.swap(true, Ordering::Relaxed) {
        return Ok(client);
    }

    let cx = Context::new(client, Arc::default());
    let mut lifetime = "";
    let problem = match timeout(RENEWAL_TIMEOUT, renew(&cx, login)).await {
        Ok(Ok(true)) => return Ok(cx.client().await?),
        Ok(Ok(false)) => {
            lifetime = ", with --lifetime if the new login should end too";
            ", and does not renew itself".to_owned()
        }
        Ok(Err(failure)) => format!(", and cannot be renewed ({failure})"),
        Err(_) => ", and its renewal has timed out".to_owned(),
    };
    if remaining < WARN_DAYS * DAY_MS {
        errln!(
            "phalanx: the certificate of {} expires soon (days left: {}){problem}: ask an admin to run `{}`{lifetime}",
            certificate.name,
            remaining / DAY_MS,
            invitation_command(certificate)
        );
    }
    Ok(cx.client().await?)
}

/// Replaces the stored login with a renewed one. Returns `false` if it may not renew itself.
async fn renew(cx: &Context, login: &Login) -> Result<bool, Failure> {
    if !cx.invoke(GetIdentity {}).await.is_ok_and(|identity| identity.renews) {
        return Ok(false);
    }

    // The cluster assumes that the client stores a renewed certificate, so request one only if the file can be written.
    let logins = Logins::for_current_user()?;
    let Some(name) = logins.name_of(login) else { return Ok(false) };
    let unwritable = |error| Failure::failed(format!("cannot write to {}: {error}", logins.0.display()));
    let pending = logins.create_pending(&name).map_err(unwritable)?;

    let malformed = || Failure::failed("the control node has sent an invalid certificate");
    let bytes = phalanx_base::hex::decode(&cx.invoke(RenewLogin {}).await?).ok_or_else(malformed)?;
    let signed = SignedCertificate::from_bytes(&bytes).ok_or_else(malformed)?;
    let renewed = login.renewed(signed).map_err(|_| malformed())?;

    // The user may have logged out or in meanwhile.
    if logins.name_of(login) == Some(name) {
        pending.replace(&renewed).map_err(unwritable)?;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use phalanx::{
        Certificate, CertificateKey, CertificateKind, NodeId, OperatorRole, Permissions, Secret,
        SystemEntropy,
    };

    use super::*;

    fn login(cluster: &str) -> Login {
        login_with(cluster, Permissions::new(OperatorRole::Read))
    }

    fn login_with(cluster: &str, permissions: Permissions) -> Login {
        let control = Credential::from(Secret::random());
        let key = CertificateKey::generate(&SystemEntropy::new());
        let certificate = Certificate::of_operator(
            CertificateKind::Passport,
            NodeId::new("night").unwrap(),
            key.public(),
            permissions,
        );
        let signed = control.issue(cluster, &certificate).unwrap();
        Login::new(cluster, *control.control_public(), signed, key, Vec::new()).unwrap()
    }

    #[test]
    fn renewal_keeps_the_role_and_the_classes() {
        let permissions = Permissions::for_classes(OperatorRole::Run, ["process", "secret:db*"]).unwrap();
        assert_eq!(
            invitation_command(login_with("media", permissions).passport()),
            "phalanx invite operator night --role run --classes 'process,secret:db*' --out FILE"
        );
    }

    #[test]
    fn logins_are_stored_per_cluster_and_private() {
        let directory = tempfile::tempdir().unwrap();
        let logins = Logins(directory.path().join("logins"));
        assert!(logins.find(None).unwrap().is_none() && logins.find(Some("media")).unwrap().is_none());
        let media = login("media");
        let path = logins.prepare("media").unwrap().save(&media).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(logins.find(None).unwrap().unwrap().expose(), media.expose());
        drop(logins.prepare("video").unwrap());
        assert!(logins.find(Some("video")).unwrap().is_none(), "an unsaved login leaves no file");
        logins.prepare("video").unwrap().save(&login("video")).unwrap();
        let several = logins.find(None).unwrap_err().to_string();
        assert!(several.ends_with("--cluster media or --cluster video"), "{several}");
        fs::write(&path, "phalanx-login-abc").unwrap();
        assert!(logins.find(Some("media")).unwrap_err().to_string().contains("phalanx login"));
    }

    #[test]
    fn login_is_read_in_any_common_encoding() {
        let directory = tempfile::tempdir().unwrap();
        let (path, text) = (directory.path().join("invitation"), login("media").expose());
        let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let saved = [
            text.clone().into_bytes(),
            [b"\xff\xfe", &wide[..], b"\r\0\n\0"].concat(),
            [b"\xef\xbb\xbf", text.as_bytes(), b"\r\n"].concat(),
        ];
        for bytes in saved {
            fs::write(&path, bytes).unwrap();
            assert_eq!(read_text(&path).unwrap().parse::<Login>().unwrap().expose(), text);
        }
    }
}
