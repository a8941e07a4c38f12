//! Users, who own work. A login is a user of its own name, unless an admin has assigned it to another user.

use bytes::Bytes;
use phalanx_base::NodeId;

use super::{CertificateChangeError, Certificates, RECORDS_MAX, USERS};
use crate::shared::records::Write;

/// The record that exists while the cluster enforces ownership. No login can have this name.
const ENFORCED: &str = "(enforced)";

#[doc(hidden)]
impl Certificates {
    /// Returns the user whom a login or a token acts for.
    #[must_use]
    pub fn user_of(&self, login: &str) -> String {
        let record = self.records.get(USERS, login);
        record.map_or_else(|| login.to_owned(), |record| String::from_utf8_lossy(&record.value).into_owned())
    }

    /// Returns the logins that are assigned to `user`. A login with the user's own name is not among them.
    #[must_use]
    pub fn logins_of(&self, user: &str) -> Vec<NodeId> {
        let assigned =
            self.records.list(USERS).into_iter().filter(|(_, record)| record.value == user.as_bytes());
        assigned.filter_map(|(login, _)| NodeId::new(&login).ok()).collect()
    }

    /// Assigns a login to `user`. Its own name removes the assignment.
    ///
    /// # Errors
    /// Fails if a name would stand for two users, or the record cannot be written.
    pub async fn set_user(&self, login: &NodeId, user: &NodeId) -> Result<(), CertificateChangeError> {
        let (login, user) = (login.as_str(), user.as_str());
        let write = || {
            let problem = if login == user {
                return Ok((Write::new().delete(USERS, login), ()));
            } else if self.user_of(user) != user {
                format!("{user} is a login of {0}; pass --user {0}", self.user_of(user))
            } else if let Some(other) = self.logins_of(login).first() {
                format!("{login} is itself the user of {other}; choose another name for the login")
            } else if self.user_of(login) == login && self.records.list(USERS).len() >= RECORDS_MAX {
                format!(
                    "the limit of {RECORDS_MAX} assigned logins is reached; reuse the name of an earlier login"
                )
            } else {
                let value = Bytes::copy_from_slice(user.as_bytes());
                return Ok((Write::new().if_revision(USERS, user, None).put(USERS, login, value), ()));
            };
            Err(CertificateChangeError::Void(format!("cannot assign {login} to the user {user}: {problem}")))
        };
        self.records.update(write).await
    }

    /// Returns whether only its owner or an admin may change a job or a task.
    #[must_use]
    pub fn enforces_ownership(&self) -> bool {
        self.records.get(USERS, ENFORCED).is_some()
    }

    /// Sets [`enforces_ownership`](Self::enforces_ownership) for all control nodes.
    ///
    /// # Errors
    /// Fails if the record cannot be written.
    pub async fn enforce_ownership(&self, is_enforced: bool) -> Result<(), CertificateChangeError> {
        let write = || match (self.enforces_ownership(), is_enforced) {
            (false, true) => Write::new().put(USERS, ENFORCED, Bytes::from_static(ENFORCED.as_bytes())),
            (true, false) => Write::new().delete(USERS, ENFORCED),
            _ => Write::new(),
        };
        self.records.update(|| Ok((write(), ()))).await
    }
}
