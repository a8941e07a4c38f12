//! Finds secrets and artifacts in a job's body, where the released `Run` types hold them as environment variables.

use crate::items::artifact::Artifact;
use crate::secrets::{REFERENCES_MAX, SecretRef};

impl SecretRef {
    /// The key under which a program's or container's environment lists its references, separated by commas. No real
    /// variable has this name, so a worker that does not know it refuses the task.
    pub const KEY: &str = "=secrets";

    /// Returns the references in a job's encoded task, without knowing its class.
    ///
    /// Control nodes use this one function both to authorize a job and to send its values. A crafted body therefore
    /// gets no secret other than those that were authorized, wherever it hides its list.
    #[must_use]
    pub fn in_body(body: &[u8]) -> Vec<Self> {
        let list_at = |at: usize| {
            let rest =
                body[at..].strip_prefix(&[Self::KEY.len() as u8])?.strip_prefix(Self::KEY.as_bytes())?;
            let (text, _) = postcard::take_from_bytes::<&str>(rest).ok()?;
            text.splitn(REFERENCES_MAX, ',').map(|one| one.parse::<Self>().ok()).collect::<Option<Vec<_>>>()
        };
        (0..body.len()).find_map(list_at).unwrap_or_default()
    }
}

impl Artifact {
    /// The name under which a run's environment holds its artifacts, one on each line.
    pub const KEY: &str = "=artifacts";

    /// Parses the value of [`Self::KEY`].
    #[must_use]
    pub fn parse_list(text: &str) -> Option<Vec<Self>> {
        text.split('\n').map(|line| line.parse().ok()).collect()
    }

    /// Returns the artifacts of the runs in an encoded value, such as a job's body or a record that contains one.
    ///
    /// This searches for [`Self::KEY`], because a control node may be built without the driver that defines the body.
    #[must_use]
    pub fn find_all(encoded: &[u8]) -> Vec<Self> {
        let windows = encoded.windows(Self::KEY.len()).enumerate();
        let starts = windows.filter(|(_, it)| it[0] == b'=' && *it == Self::KEY.as_bytes());
        let lists = starts.filter_map(|(at, _)| {
            Self::parse_list(postcard::take_from_bytes(&encoded[at + Self::KEY.len()..]).ok()?.0)
        });
        lists.flatten().collect()
    }
}
