//! The layout of node records in etcd's key space.

use phalanx_base::NodeId;

use super::error::EtcdError;

/// The maximum length of the key prefix, in bytes.
pub(super) const PREFIX_BYTES_MAX: usize = 256;

/// The range of etcd keys that start with `key`. `end` is the exclusive upper bound.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Range {
    pub(super) key: String,
    pub(super) end: Vec<u8>,
}

impl Range {
    /// Returns the key range of one cluster, or of all clusters. The trailing slash keeps `/phalanx2` out of
    /// `/phalanx`.
    pub(super) fn for_cluster(prefix: &str, cluster: Option<&str>) -> Self {
        let key = match cluster {
            Some(cluster) => format!("{prefix}/{cluster}/"),
            None => format!("{prefix}/"),
        };
        let end = prefix_end(key.as_bytes());
        Self { key, end }
    }
}

/// Returns the etcd key of a node's record.
pub(super) fn for_node(prefix: &str, cluster: &str, node: &NodeId) -> String {
    format!("{prefix}/{cluster}/{node}")
}

/// Returns the smallest key that is greater than every key with this prefix. If there is none, because the
/// prefix is empty or all 0xff, returns a single zero byte, which etcd treats as the end of the key space.
pub(super) fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let kept = prefix.iter().rposition(|byte| *byte < u8::MAX);
    let Some(last) = kept else { return vec![0] };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    end
}

/// Validates a key prefix. The rules are strict because the prefix appears in messages, and two spellings
/// must not refer to the same keys.
pub(super) fn check_prefix(prefix: &str) -> Result<(), EtcdError> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    let is_name = |name: &str| !name.is_empty() && name.bytes().all(allowed);
    let is_path = prefix.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_name));
    if is_path && prefix.len() <= PREFIX_BYTES_MAX {
        return Ok(());
    }
    Err(EtcdError::Prefix { text: prefix.chars().take(80).collect() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn range_includes_trailing_slash() {
        let range = Range::for_cluster("/phalanx", Some("abc"));
        assert_eq!(
            (range.key.as_str(), range.end.as_slice()),
            ("/phalanx/abc/", b"/phalanx/abc0".as_slice())
        );
        assert_eq!(Range::for_cluster("/phalanx", None).end, b"/phalanx0");
    }

    #[test]
    fn prefix_must_be_a_path() {
        for valid in ["/phalanx", "/a/b-c/D_e.1"] {
            assert_eq!(check_prefix(valid), Ok(()));
        }
        for invalid in ["", "/", "phalanx", "/a/", "//a", "/a//b", "/a b", "/ä", "/a\0"] {
            assert!(check_prefix(invalid).is_err(), "{invalid}");
        }
        assert!(check_prefix(&format!("/{}", "a".repeat(PREFIX_BYTES_MAX))).is_err());
    }

    /// Generates short byte strings that often contain 0xff.
    fn bytes() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(prop_oneof![Just(0xff), Just(0xfe), Just(0), any::<u8>()], 0..6)
    }

    proptest! {
        #[test]
        fn range_contains_exactly_the_keys_with_its_prefix(prefix in bytes(), rest in bytes(), other in bytes()) {
            let end = prefix_end(&prefix);
            let is_inside = |key: &[u8]| {
                let before_end = end == [0] || key < end.as_slice();
                key >= prefix.as_slice() && before_end
            };
            let with = [prefix.clone(), rest].concat();
            prop_assert!(is_inside(&with));
            prop_assert_eq!(is_inside(&other), other.starts_with(&prefix));
        }
    }
}
