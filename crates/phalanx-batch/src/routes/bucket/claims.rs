//! The names that the results of one batch have taken below its output prefix.

use phalanx_base::sorted::SortedMap;

/// The paths of the results so far and of their parent directories, keyed by the hash of the path. This detects
/// collisions between results.
///
/// As in a file system, one path cannot be both a file and a directory. If both `a` and `a/b` exist, some S3 servers omit
/// `a/b` from their listings.
#[derive(Default)]
pub(super) struct Claims(SortedMap<[u8; 16], Claim>);

#[derive(Clone, Copy, PartialEq)]
enum Claim {
    /// A file of the item with this number.
    File(u64),
    Directory,
}

fn key(path: &str) -> [u8; 16] {
    let hash = blake3::hash(path.as_bytes());
    std::array::from_fn(|at| hash.as_bytes()[at])
}

impl Claims {
    /// Reserves `path` for a file of the item with the number `item`, or returns the conflict.
    pub(super) fn add(&mut self, item: u64, path: &str) -> Result<(), String> {
        let parents = path.match_indices('/').map(|(end, _)| (&path[..end], Claim::Directory));
        for (path, claim) in parents.chain([(path, Claim::File(item))]) {
            match *self.0.entry(key(path)).or_insert(claim) {
                existing if existing == claim => {}
                Claim::File(owner) => return Err(format!("item {owner} has a file with the name {path:?}")),
                Claim::Directory => return Err("another result is in a directory of that name".to_owned()),
            }
        }
        Ok(())
    }

    /// Returns whether `path` is the file of an item.
    pub(super) fn is_result(&self, path: &str) -> bool {
        matches!(self.0.get(&key(path)), Some(Claim::File(_)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_collide_as_in_a_directory() {
        for (first, second, fits) in [
            ("a/b", "a/c", true),
            ("a", "ab/c", true),
            ("a", "a", false),
            ("a", "a/b/c", false),
            ("a/b/c", "a/b", false),
        ] {
            let mut claims = Claims::default();
            claims.add(1, first).unwrap();
            assert_eq!(claims.add(2, second).is_ok(), fits, "{first} and {second}");
        }
    }
}
