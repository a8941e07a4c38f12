//! References to the secrets in a cluster's vault, and the values that a control node sends with a task.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::extensions::Extension;

/// The size limit of a secret, and of all secrets of one task together.
pub const SECRET_BYTES_MAX: usize = 64 << 10;

/// The limit on the secrets of one task.
pub(crate) const REFERENCES_MAX: usize = 32;

/// The length limit of a secret's name. The permission `secret:NAME` must fit the limit on a class name.
const NAME_BYTES_MAX: usize = 56;

const VARIABLE_BYTES_MAX: usize = 64;

const FILE_PREFIX: &str = "file:";

/// Checks the name of a secret. The error does not quote it, because it may be a value in the wrong place.
///
/// # Errors
/// Returns the rule for names.
pub fn check_secret_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte);
    let has_valid_start = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    match has_valid_start && name.len() <= NAME_BYTES_MAX && name.bytes().all(is_allowed) {
        true => Ok(()),
        false => Err(format!(
            "a secret's name starts with an ASCII letter or digit, may also have '.', '_', '-' and '/', and has at \
             most {NAME_BYTES_MAX} characters"
        )),
    }
}

/// A task's use of a secret. The text form is `VARIABLE=NAME` or `VARIABLE=file:NAME`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SecretRef {
    variable: String,
    name: String,
    is_file: bool,
}

impl SecretRef {
    /// Creates a reference. `source` is `NAME` or `file:NAME`.
    ///
    /// # Errors
    /// Returns the rule that the variable or the name breaks.
    pub fn new(variable: &str, source: &str) -> Result<Self, String> {
        let is_valid = variable.starts_with(|first: char| !first.is_ascii_digit())
            && variable.len() <= VARIABLE_BYTES_MAX
            && variable.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if !is_valid {
            return Err(format!(
                "the environment variable for a secret has at most {VARIABLE_BYTES_MAX} ASCII letters, digits and \
                 '_', and does not start with a digit"
            ));
        }
        let name = source.strip_prefix(FILE_PREFIX).unwrap_or(source);
        check_secret_name(name)?;
        Ok(Self { variable: variable.to_owned(), name: name.to_owned(), is_file: name != source })
    }

    /// Returns the environment variable, which is also a safe file name.
    #[must_use]
    pub fn variable(&self) -> &str {
        &self.variable
    }

    /// Returns the secret's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns whether the variable holds the path of a file instead of the value.
    #[must_use]
    pub fn is_file(&self) -> bool {
        self.is_file
    }

    /// Returns `NAME` or `file:NAME`.
    #[must_use]
    pub fn source(&self) -> String {
        format!("{}{}", if self.is_file { FILE_PREFIX } else { "" }, self.name)
    }

    /// Returns the entry in an operator's list of job classes that permits this use.
    #[must_use]
    pub fn permission(&self) -> String {
        format!("secret:{}", self.name)
    }

    /// Returns whether an entry in an operator's list of job classes is the [`permission`](Self::permission) for a secret.
    #[must_use]
    pub fn is_permission(entry: &str) -> bool {
        entry.starts_with("secret:")
    }

    /// Checks the limit on the references of one task.
    ///
    /// # Errors
    /// Returns the limit.
    pub fn check_count(references: &[Self]) -> Result<(), String> {
        match references.len() {
            0..=REFERENCES_MAX => Ok(()),
            _ => Err(format!("a task may use at most {REFERENCES_MAX} secrets")),
        }
    }

    /// Returns the value for [`KEY`](Self::KEY).
    pub fn join<'a>(references: impl IntoIterator<Item = &'a Self>) -> String {
        references.into_iter().map(Self::to_string).collect::<Vec<_>>().join(",")
    }
}

impl fmt::Display for SecretRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.variable, self.source())
    }
}

impl FromStr for SecretRef {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (variable, source) = text.split_once('=').ok_or("use VARIABLE=NAME or VARIABLE=file:NAME")?;
        Self::new(variable, source)
    }
}

impl TryFrom<String> for SecretRef {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<SecretRef> for String {
    fn from(reference: SecretRef) -> Self {
        reference.to_string()
    }
}

/// The secrets of one task or batch item, with their values. `Debug` shows only the references.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretValues(pub Vec<(SecretRef, Bytes)>);

impl SecretValues {
    /// Returns the references, in the order of the task's definition.
    pub fn references(&self) -> impl Iterator<Item = &SecretRef> {
        self.0.iter().map(|(reference, _)| reference)
    }

    /// Checks that a worker can pass the values to a program.
    ///
    /// # Errors
    /// Returns what to change, without any value.
    pub fn check(&self) -> Result<(), String> {
        let is_text = |value: &[u8]| str::from_utf8(value).is_ok_and(|text| !text.contains('\0'));
        if let Some((SecretRef { name, .. }, _)) =
            self.0.iter().find(|(it, value)| !it.is_file && !is_text(value))
        {
            return Err(format!(
                "the secret {name} is not text, so no environment variable can hold it: use {FILE_PREFIX}{name}"
            ));
        }
        match self.0.iter().map(|(_, value)| value.len()).sum::<usize>() {
            0..=SECRET_BYTES_MAX if self.0.len() <= REFERENCES_MAX => Ok(()),
            _ => Err(format!(
                "the secrets of one task exceed {} KiB or {REFERENCES_MAX} values: use fewer or smaller ones",
                SECRET_BYTES_MAX >> 10
            )),
        }
    }
}

impl fmt::Debug for SecretValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretValues({})", SecretRef::join(self.references()))
    }
}

impl Extension for SecretValues {
    const TAG: u16 = 20;
    const IS_CRITICAL: bool = true;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::extensions::Extensions;

    #[test]
    fn references_are_found_in_a_body_and_invalid_ones_are_refused() {
        let body =
            |list: &str| postcard::to_vec(&("sh", ["=secrets", "x"], [(SecretRef::KEY, list)])).unwrap();
        let list = "A=shop/db,B_FILE=file:key.pem";
        assert_eq!(SecretRef::join(&SecretRef::in_body(&body(list))), list);
        for invalid in
            ["", "A", "=a", "A=", "1A=a", "../A=a", "A=a b", "A=file:", "A=a*", &["A=a"; 33].join(",")]
        {
            assert_eq!(SecretRef::in_body(&body(invalid)), [], "{invalid}");
            assert!(postcard::from_bytes::<SecretRef>(&postcard::to_vec(invalid).unwrap()).is_err());
        }
    }

    #[test]
    fn largest_values_fit_a_start_and_are_never_printed() {
        let reference = SecretRef::new(&"V".repeat(64), &format!("file:{}", "n".repeat(56))).unwrap();
        let mut values = SecretValues(vec![(reference, vec![122; SECRET_BYTES_MAX / 32].into()); 32]);
        let printed = format!("{values:?} {:?}", Extensions::default().with(&values).unwrap());
        assert!(values.check().is_ok() && !printed.contains("zz") && !printed.contains("122"), "{printed}");
        values.0[0].1 = vec![0; SECRET_BYTES_MAX].into();
        assert!(values.check().unwrap_err().contains("exceed 64 KiB"));
        values.0[0].0 = "A=a".parse().unwrap();
        assert!(values.check().unwrap_err().ends_with("use file:a"));
    }
}
