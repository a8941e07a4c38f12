//! Operator roles and permissions.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The maximum number of job classes in a certificate, which is sent in every handshake.
const CLASSES_MAX: usize = 16;

/// The maximum length of a job class name, matching the limit for job class definitions.
const CLASS_NAME_BYTES_MAX: usize = 64;

/// The job class that stands for [`OperatorRole::Logs`] in serialized permissions. No worker runs it.
const LOGS_CLASS: &str = "phalanx.logs";

/// The entry of a class list that stands for every job class, so that a list can add secrets to them.
const ALL_CLASSES: &str = "*";

/// The prefix of the entries in a class list that permit the use of secrets.
const SECRET_PREFIX: &str = "secret:";

/// An operator's role. Roles are ordered by privilege: `read`, `logs`, `run`, `admin`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum OperatorRole {
    /// Permission to view the cluster's state.
    Read,
    /// Permission to run work on the cluster and read its output.
    Run,
    /// Permission to do everything.
    Admin,
    /// Permission to view the cluster's state, and to read the output of all tasks.
    Logs,
}

impl OperatorRole {
    /// All roles except [`Logs`](Self::Logs), from least to most privileged.
    pub const ALL: [Self; 3] = [Self::Read, Self::Run, Self::Admin];

    /// Returns the role's name: `read`, `logs`, `run` or `admin`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Logs => "logs",
            Self::Run => "run",
            Self::Admin => "admin",
        }
    }
}

const BY_PRIVILEGE: [OperatorRole; 4] =
    [OperatorRole::Read, OperatorRole::Logs, OperatorRole::Run, OperatorRole::Admin];

impl Ord for OperatorRole {
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |role: &Self| BY_PRIVILEGE.iter().position(|known| known == role);
        rank(self).cmp(&rank(other))
    }
}

impl PartialOrd for OperatorRole {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for OperatorRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The error returned when parsing an unknown role name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("unknown role: use read, logs, run or admin")]
pub struct UnknownRole;

impl FromStr for OperatorRole {
    type Err = UnknownRole;
    fn from_str(text: &str) -> Result<Self, UnknownRole> {
        BY_PRIVILEGE.into_iter().find(|role| role.as_str() == text).ok_or(UnknownRole)
    }
}

/// The reason why a list of job classes is invalid for a certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PermissionsError {
    /// Job classes were given for a role other than `run`.
    #[error("job classes can be listed only for the role `run`, not for `{0}`")]
    NotOfClasses(OperatorRole),
    /// The list has more than sixteen job classes.
    #[error(
        "{count} job classes exceed the limit of {CLASSES_MAX}; list fewer, or omit the list to allow all"
    )]
    TooMany {
        /// The number of job classes in the list.
        count: usize,
    },
    /// The list of job classes is empty.
    #[error("the list of job classes is empty; list at least one, or omit the list to allow all")]
    Empty,
    /// A job class name is empty, too long or contains a control character.
    #[error("{name:?} is not a valid job class name: a name has 1 to {CLASS_NAME_BYTES_MAX} bytes")]
    Name {
        /// The invalid job class name.
        name: String,
    },
}

/// An operator's permissions: a role, optionally limited to certain job classes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permissions {
    /// Never `Logs`, which releases up to 0.1.12 cannot decode. That role is stored as `Run` with only
    /// `LOGS_CLASS`, so those releases let it run nothing.
    right: OperatorRole,
    classes: Option<BTreeSet<String>>,
}

impl Permissions {
    /// Creates permissions with the given role for all job classes.
    #[must_use]
    pub fn new(role: OperatorRole) -> Self {
        match role {
            OperatorRole::Logs => {
                Self { right: OperatorRole::Run, classes: Some([LOGS_CLASS.to_owned()].into()) }
            }
            role => Self { right: role, classes: None },
        }
    }

    /// Creates permissions to run only the given job classes. The role must be [`OperatorRole::Run`].
    ///
    /// # Errors
    /// Returns a [`PermissionsError`] if the role is a different one or the list is invalid.
    pub fn for_classes(
        role: OperatorRole,
        classes: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Self, PermissionsError> {
        let permissions = Self { right: role, classes: Some(classes.into_iter().map(Into::into).collect()) };
        permissions.check().map(|()| permissions)
    }

    pub(super) fn check(&self) -> Result<(), PermissionsError> {
        let Some(classes) = &self.classes else { return Ok(()) };
        if self.right != OperatorRole::Run {
            return Err(PermissionsError::NotOfClasses(self.right));
        }
        if classes.is_empty() {
            return Err(PermissionsError::Empty);
        }
        if classes.len() > CLASSES_MAX {
            return Err(PermissionsError::TooMany { count: classes.len() });
        }
        let fits = |name: &str| (1..=CLASS_NAME_BYTES_MAX).contains(&name.len());
        match classes.iter().find(|name| !fits(name) || name.contains(char::is_control)) {
            Some(name) => Err(PermissionsError::Name { name: name.clone() }),
            None => Ok(()),
        }
    }

    /// Returns the operator's role.
    #[must_use]
    pub fn right(&self) -> OperatorRole {
        if self.is_logs_role() { OperatorRole::Logs } else { self.right }
    }

    /// Returns the job classes that the role is limited to, or `None` if it covers all.
    #[must_use]
    pub fn classes(&self) -> Option<&BTreeSet<String>> {
        if self.is_logs_role() { None } else { self.classes.as_ref() }
    }

    fn is_logs_role(&self) -> bool {
        self.classes.as_ref().is_some_and(|classes| classes.len() == 1 && classes.contains(LOGS_CLASS))
    }

    /// Returns whether these permissions allow reading the output of tasks of every job class. Permission to
    /// run a class always includes the output of that class.
    #[must_use]
    pub fn may_read_all_logs(&self) -> bool {
        self.is_logs_role() || self.may_run(LOGS_CLASS)
    }

    /// Returns whether these permissions allow running work of the job class `class`. The listed entry `*` covers
    /// every class.
    ///
    /// `class` may also be `secret:NAME`. Only an admin may use a secret without listing it. A listed secret that
    /// ends with `*` covers every name, and every longer pattern, that starts with the rest.
    #[must_use]
    pub fn may_run(&self, class: &str) -> bool {
        if self.right() != OperatorRole::Run {
            return self.right() == OperatorRole::Admin;
        }
        if !class.starts_with(SECRET_PREFIX) {
            return self
                .classes()
                .is_none_or(|listed| listed.contains(class) || listed.contains(ALL_CLASSES));
        }

        let mut secrets = self.classes().into_iter().flatten().filter(|it| it.starts_with(SECRET_PREFIX));
        secrets.any(|it| it.strip_suffix('*').map_or(it == class, |prefix| class.starts_with(prefix)))
    }

    /// Returns the least permissions that include these, the role `role`, and `class` if one is given. It is
    /// unsupported, and may change in any release.
    #[doc(hidden)]
    #[must_use]
    pub fn extended(&self, role: OperatorRole, class: Option<&str>) -> Self {
        let Some(class) = class else {
            return if role > self.right() { Self::new(role) } else { self.clone() };
        };
        if self.may_run(class) {
            return self.clone();
        }

        // The role `logs` is stored as a class, and so stays in the list.
        let mut classes = match (self.right, &self.classes) {
            (OperatorRole::Run, None) => BTreeSet::from([ALL_CLASSES.to_owned()]),
            (_, listed) => listed.clone().unwrap_or_default(),
        };
        classes.insert(class.to_owned());
        Self { right: OperatorRole::Run, classes: Some(classes) }
    }
}

impl fmt::Display for Permissions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.right().fmt(f)?;
        for (at, class) in self.classes().into_iter().flatten().enumerate() {
            write!(f, "{}{class}", if at == 0 { " " } else { "," })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extended_permissions_gain_the_class_and_lose_nothing() {
        let listed =
            |classes: &[&str]| Permissions::for_classes(OperatorRole::Run, classes.to_vec()).unwrap();
        let lists = [listed(&["process"]), listed(&["*", "secret:shop/*"])];
        let entries = ["process", "docker", "secret:shop/db", "secret:s3"];

        for before in BY_PRIVILEGE.map(Permissions::new).into_iter().chain(lists) {
            for added in entries {
                let after = before.extended(OperatorRole::Run, Some(added));

                assert_eq!(after.check(), Ok(()));
                assert_eq!(after.may_read_all_logs(), before.may_read_all_logs(), "{before} and {added}");
                for entry in entries {
                    assert_eq!(
                        after.may_run(entry),
                        entry == added || before.may_run(entry),
                        "{after}: {entry}"
                    );
                }
            }
        }
    }

    #[test]
    fn class_list_requires_run_role_and_is_validated() {
        let permissions = Permissions::for_classes(OperatorRole::Run, ["process", "driver.files"]).unwrap();
        assert!(permissions.may_run("process") && !permissions.may_run("docker"));
        assert_eq!(permissions.to_string(), "run driver.files,process");
        assert!(
            Permissions::new(OperatorRole::Run).may_run("any")
                && !Permissions::new(OperatorRole::Read).may_run("any")
        );
        let none: [&str; 0] = [];
        assert_eq!(Permissions::for_classes(OperatorRole::Run, none), Err(PermissionsError::Empty));
        assert_eq!(
            Permissions::for_classes(OperatorRole::Read, ["a"]),
            Err(PermissionsError::NotOfClasses(OperatorRole::Read))
        );
        let many = (0..17).map(|number| number.to_string());
        assert_eq!(
            Permissions::for_classes(OperatorRole::Run, many),
            Err(PermissionsError::TooMany { count: 17 })
        );
        for name in ["", "a\nb", &"x".repeat(65)] {
            assert_eq!(
                Permissions::for_classes(OperatorRole::Run, [name]),
                Err(PermissionsError::Name { name: name.into() })
            );
        }
    }

    #[test]
    fn logs_role_runs_nothing_and_has_the_released_encoding() {
        let logs = Permissions::new(OperatorRole::Logs);
        assert_eq!((logs.right(), logs.classes(), &*logs.to_string()), (OperatorRole::Logs, None, "logs"));
        assert!(logs.may_read_all_logs() && !logs.may_run("process") && !logs.may_run(LOGS_CLASS));
        assert_eq!(postcard::to_vec(&logs).unwrap(), b"\x01\x01\x01\x0cphalanx.logs");
        assert!(!Permissions::new(OperatorRole::Read).may_read_all_logs());
        assert!(!Permissions::for_classes(OperatorRole::Run, ["process"]).unwrap().may_read_all_logs());
    }

    #[test]
    fn roles_round_trip_as_text_and_are_ordered() {
        assert!(BY_PRIVILEGE.is_sorted());
        for role in BY_PRIVILEGE {
            assert_eq!(role.to_string().parse(), Ok(role));
        }
        assert!("write".parse::<OperatorRole>().is_err());
        assert!(OperatorRole::Read < OperatorRole::Run && OperatorRole::Run < OperatorRole::Admin);
    }
}
