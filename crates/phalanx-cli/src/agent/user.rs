//! Resolves the user that programs run as, given as `UID:GID` or as a local user name.

use std::fs;
use std::io::ErrorKind;

use crate::exit::Failure;

/// The local user database. Users from a directory service must be given as `UID:GID`.
const PASSWD: &str = "/etc/passwd";
const GROUP: &str = "/etc/group";

/// Returns the UID and GID for a user name or a `UID:GID` string.
pub(super) fn find(user: &str) -> Result<(u32, u32), Failure> {
    if let Some((user, group)) = user.split_once(':')
        && let (Ok(user), Ok(group)) = (user.parse(), group.parse())
    {
        return Ok((user, group));
    }
    let known = fs::read_to_string(PASSWD).map_err(|error| Failure::usage(format!("{PASSWD}: {error}")))?;
    look_up(&known, user).ok_or_else(|| {
        Failure::usage(format!(
            "drivers.process.user = {user:?}: no such user in {PASSWD}; specify it as UID:GID"
        ))
    })
}

/// Returns the supplementary groups of a user. A user given as `UID:GID` has none.
pub(super) fn groups(user: &str) -> Result<Vec<u32>, Failure> {
    if user.contains(':') {
        return Ok(Vec::new());
    }
    match fs::read_to_string(GROUP) {
        Ok(known) => Ok(memberships(&known, user)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(Failure::usage(format!(
            "cannot read the groups of drivers.process.user from {GROUP}: {error}"
        ))),
    }
}

/// Returns the GIDs of the groups that list `user` as a member. Each line of the group(5) file has a name, a
/// password, a GID and the members.
fn memberships(known: &str, user: &str) -> Vec<u32> {
    let group = |line: &str| {
        let mut fields = line.split(':').skip(2);
        let number = fields.next()?.parse().ok()?;
        fields.next()?.split(',').any(|member| member.trim() == user).then_some(number)
    };
    known.lines().filter_map(group).collect()
}

/// Returns the UID and GID of `name` from the contents of a passwd(5) file, whose lines begin with name,
/// password, UID and GID.
fn look_up(known: &str, name: &str) -> Option<(u32, u32)> {
    let line = known
        .lines()
        .map(|line| line.split(':'))
        .find_map(|mut fields| (fields.next() == Some(name)).then_some(fields));
    let mut numbers = line?.skip(1);
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn supplementary_groups_are_those_that_list_the_user() {
        let known = "robot:x:7:\narms:x:8:ada,robot\nlegs:x:9:robots\nbroken:x\nvideo:x:44:robot\n";
        assert_eq!(memberships(known, "robot"), [8, 44]);
        assert_eq!(groups("0:0").unwrap(), [0_u32; 0]);
    }

    #[test]
    fn users_are_found_by_name_and_by_number() {
        let known = "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65533::/:/bin/false\nbroken:x\n";
        assert_eq!(
            (look_up(known, "nobody"), look_up(known, "root")),
            (Some((65_534, 65_533)), Some((0, 0)))
        );
        assert_eq!((look_up(known, "broken"), look_up(known, "absent")), (None, None));
        assert_eq!(find("1000:100").unwrap(), (1_000, 100));
        assert!(find("no such:user").unwrap_err().to_string().contains("UID:GID"));
    }
}
