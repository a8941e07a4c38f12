//! The settings of a batch whose input files or results are objects in S3.

use std::fmt;
use std::str::FromStr;

use phalanx_base::extensions::Extension;
use phalanx_jobs::internal::SecretRef;
use serde::{Deserialize, Serialize};

const SCHEME: &str = "s3://";

/// The maximum length of an object key in S3.
pub(crate) const KEY_BYTES_MAX: usize = 1_024;

/// An `s3://` URL: a bucket, and a key prefix that is treated as a directory in that bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct S3Url {
    pub(crate) bucket: String,
    /// The key prefix. It ends with a slash unless it is empty, so that the URL `s3://b/raw` does not match `raw-old/a`.
    pub(crate) prefix: String,
}

impl S3Url {
    /// Returns whether `path` starts with `s3://`. The rest of the URL is not validated.
    pub fn is_url(path: impl AsRef<std::ffi::OsStr>) -> bool {
        path.as_ref().as_encoded_bytes().starts_with(SCHEME.as_bytes())
    }

    /// Returns whether an object is below this prefix.
    pub(crate) fn contains(&self, bucket: &str, key: &str) -> bool {
        self.bucket == bucket && key.starts_with(&self.prefix)
    }

    /// Returns whether this URL is the subdirectory `name` of `parent`, or is below that subdirectory.
    #[must_use]
    pub fn is_in_directory(&self, parent: &Self, name: &str) -> bool {
        let directory = Self { prefix: format!("{}{name}/", parent.prefix), ..parent.clone() };
        directory.contains(&self.bucket, &self.prefix)
    }

    /// Returns whether this prefix is below `other`, and not equal to it.
    pub(crate) fn is_inside(&self, other: &Self) -> bool {
        self != other && other.contains(&self.bucket, &self.prefix)
    }
}

impl FromStr for S3Url {
    type Err = &'static str;

    /// Parses a URL. The error messages never quote `text`, because it may contain a password.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let rest = text.strip_prefix(SCHEME).ok_or("expected a URL such as s3://bucket/prefix")?;
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));

        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        let has_valid_start = bucket.starts_with(|first: char| first.is_ascii_alphanumeric());
        if !has_valid_start || bucket.len() > 255 || !bucket.bytes().all(is_allowed) {
            return Err(
                "the URL has no valid bucket name: write s3://bucket/prefix, without an endpoint or keys",
            );
        }

        let prefix =
            if path.is_empty() || path.ends_with('/') { path.to_owned() } else { format!("{path}/") };
        if prefix.len() >= KEY_BYTES_MAX
            || prefix.split_terminator('/').any(|name| matches!(name, "" | "." | ".."))
        {
            return Err("the prefix of the URL is too long, or contains //, . or ..");
        }
        Ok(Self { bucket: bucket.to_owned(), prefix })
    }
}

impl fmt::Display for S3Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/{}", self.bucket, self.prefix)
    }
}

impl TryFrom<String> for S3Url {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<S3Url> for String {
    fn from(url: S3Url) -> Self {
        url.to_string()
    }
}

/// The objects that become the items of a batch or step when it starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct S3Input {
    /// The prefix that is listed.
    pub url: S3Url,
    /// The [patterns](crate::internal::Patterns) of the paths to include. If the list is empty, all paths are included.
    pub include: Vec<String>,
    /// The patterns of the paths to skip.
    pub exclude: Vec<String>,
    /// Whether each input file gets the modification time of its object.
    pub keeps_times: bool,
    /// Whether the batch is the template of a schedule. If so, an empty listing at the submission is only a warning,
    /// because objects may arrive before the first run.
    pub is_scheduled: bool,
}

/// The field of a spec that makes workers transfer the batch's files from or to S3. If a pipeline uses S3, each of its
/// steps has this field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct S3Files {
    /// The secret that contains the S3 credentials and the endpoint. It is not passed to the items.
    pub keys: SecretRef,
    /// The source of this batch's or step's items.
    pub input: Option<S3Input>,
    /// The destination of the results of all steps.
    pub output: Option<S3Url>,
}

impl Extension for S3Files {
    const TAG: u16 = 35;
    const IS_CRITICAL: bool = true;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_is_a_directory() {
        for (text, url) in
            [("s3://b", "s3://b/"), ("s3://b/raw", "s3://b/raw/"), ("s3://b/a b/%+/", "s3://b/a b/%+/")]
        {
            assert_eq!(text.parse::<S3Url>().unwrap().to_string(), url);
        }

        let raw: S3Url = "s3://b/raw".parse().unwrap();
        assert!(raw.contains("b", "raw/a") && !raw.contains("b", "raw-old/a") && !raw.contains("c", "raw/a"));
        assert!(raw.is_inside(&"s3://b".parse().unwrap()) && !raw.is_inside(&raw));
    }

    #[test]
    fn invalid_urls_are_refused() {
        for text in
            ["b/raw", "s3://", "s3:///raw", "s3://../a", "s3://me:key@b", "s3://b//a", "s3://b/a/../c"]
        {
            assert!(text.parse::<S3Url>().is_err(), "{text}");
        }
    }
}
