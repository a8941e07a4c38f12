//! Operator roles and permissions.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The maximum number of job classes in a certificate, which is sent in every handshake.
const CLASSES_MAX: usize = 16;

/// The maximum length of a job class name, matching the limit for job class definitions.
const CLASS_NAME_BYTES_MAX: usize = 64;

/// An operator's role. Each role includes the permissions of those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Right {
    /// Permission to view the cluster's state.
    Read,
    /// Permission to run work on the cluster and read its output.
    Run,
    /// Permission to do everything.
    Admin,
}

impl Right {
    /// All roles, from least to most privileged.
    pub const ALL: [Self; 3] = [Self::Read, Self::Run, Self::Admin];

    /// Returns the role's name: `read`, `run` or `admin`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Run => "run",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The error returned when parsing an unknown role name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("unknown role: use read, run or admin")]
pub struct UnknownRight;

impl FromStr for Right {
    type Err = UnknownRight;
    fn from_str(text: &str) -> Result<Self, UnknownRight> {
        Self::ALL.into_iter().find(|right| right.as_str() == text).ok_or(UnknownRight)
    }
}

/// The reason why a list of job classes is invalid for a certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RightsError {
    /// Job classes were given for a role other than `run`.
    #[error("job classes can be listed only for the role run, not for {0}")]
    NotOfClasses(Right),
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
pub struct Rights {
    right: Right,
    classes: Option<BTreeSet<String>>,
}

impl Rights {
    /// Creates permissions with the given role for all job classes.
    #[must_use]
    pub fn new(right: Right) -> Self {
        Self { right, classes: None }
    }

    /// Creates permissions to run only the given job classes. The role must be [`Right::Run`].
    ///
    /// # Errors
    /// Returns a [`RightsError`] if the role is a different one or the list is invalid.
    pub fn for_classes(
        right: Right,
        classes: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Self, RightsError> {
        let rights = Self { right, classes: Some(classes.into_iter().map(Into::into).collect()) };
        rights.check().map(|()| rights)
    }

    pub(super) fn check(&self) -> Result<(), RightsError> {
        let Some(classes) = &self.classes else { return Ok(()) };
        if self.right != Right::Run {
            return Err(RightsError::NotOfClasses(self.right));
        }
        if classes.is_empty() {
            return Err(RightsError::Empty);
        }
        if classes.len() > CLASSES_MAX {
            return Err(RightsError::TooMany { count: classes.len() });
        }
        let fits = |name: &str| (1..=CLASS_NAME_BYTES_MAX).contains(&name.len());
        match classes.iter().find(|name| !fits(name) || name.contains(char::is_control)) {
            Some(name) => Err(RightsError::Name { name: name.clone() }),
            None => Ok(()),
        }
    }

    /// Returns the operator's role.
    #[must_use]
    pub fn right(&self) -> Right {
        self.right
    }

    /// Returns the job classes that the role is limited to, or `None` if it covers all.
    #[must_use]
    pub fn classes(&self) -> Option<&BTreeSet<String>> {
        self.classes.as_ref()
    }

    /// Returns whether these permissions allow running work of the job class `class`.
    #[must_use]
    pub fn may_run(&self, class: &str) -> bool {
        self.right >= Right::Run && self.classes.as_ref().is_none_or(|classes| classes.contains(class))
    }
}

impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.right.fmt(f)?;
        for (at, class) in self.classes.iter().flatten().enumerate() {
            write!(f, "{}{class}", if at == 0 { " " } else { "," })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_classes_is_for_run_and_has_limits() {
        let rights = Rights::for_classes(Right::Run, ["process", "driver.files"]).unwrap();
        assert!(rights.may_run("process") && !rights.may_run("docker"));
        assert_eq!(rights.to_string(), "run driver.files,process");
        assert!(Rights::new(Right::Run).may_run("any") && !Rights::new(Right::Read).may_run("any"));
        let none: [&str; 0] = [];
        assert_eq!(Rights::for_classes(Right::Run, none), Err(RightsError::Empty));
        assert_eq!(Rights::for_classes(Right::Read, ["a"]), Err(RightsError::NotOfClasses(Right::Read)));
        let many = (0..17).map(|number| number.to_string());
        assert_eq!(Rights::for_classes(Right::Run, many), Err(RightsError::TooMany { count: 17 }));
        for name in ["", "a\nb", &"x".repeat(65)] {
            assert_eq!(Rights::for_classes(Right::Run, [name]), Err(RightsError::Name { name: name.into() }));
        }
    }

    #[test]
    fn rights_are_words() {
        for right in Right::ALL {
            assert_eq!(right.to_string().parse(), Ok(right));
        }
        assert!("write".parse::<Right>().is_err());
        assert!(Right::Read < Right::Run && Right::Run < Right::Admin);
    }
}
