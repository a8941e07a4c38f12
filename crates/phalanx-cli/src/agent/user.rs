//! The user as whom programs run: by numbers, or by a name that this machine knows.

use std::fs;
use std::io::ErrorKind;

use crate::exit::Failure;

/// Where the names of users are. Names that another service knows are given by their numbers.
const PASSWD: &str = "/etc/passwd";
const GROUP: &str = "/etc/group";

/// The numbers of a user and its group.
pub(super) fn find(user: &str) -> Result<(u32, u32), Failure> {
    if let Some((user, group)) = user.split_once(':')
        && let (Ok(user), Ok(group)) = (user.parse(), group.parse())
    {
        return Ok((user, group));
    }
    let known = fs::read_to_string(PASSWD).map_err(|error| Failure::usage(format!("{PASSWD}: {error}")))?;
    look_up(&known, user).ok_or_else(|| {
        Failure::usage(format!(
            "drivers.process.user = {user:?}: {PASSWD} has no such name; give it as UID:GID"
        ))
    })
}

/// The supplementary groups of a user. One that is given as `UID:GID` has none.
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

/// The groups that list the user as a member. Each line has a name, a password, a number and the members (group(5)).
fn memberships(known: &str, user: &str) -> Vec<u32> {
    let group = |line: &str| {
        let mut fields = line.split(':').skip(2);
        let number = fields.next()?.parse().ok()?;
        fields.next()?.split(',').any(|member| member.trim() == user).then_some(number)
    };
    known.lines().filter_map(group).collect()
}

/// Looks a name up in the text of the file (passwd(5)): name, password, user, group, and more.
fn look_up(known: &str, name: &str) -> Option<(u32, u32)> {
    let line = known
        .lines()
        .map(|line| line.split(':'))
        .find_map(|mut parts| (parts.next() == Some(name)).then_some(parts));
    let mut numbers = line?.skip(1);
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_has_the_groups_that_list_it() {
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
