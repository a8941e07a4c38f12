//! Checks what an unattended cluster relies on: its notices, the logins of its scripts, and its backups.

use super::{Facts, Finding};

pub(super) fn failing_notifications(facts: &Facts) -> Vec<Finding> {
    let finding = |error| {
        let remedy =
            "`phalanx doctor --notify` shows the program's output. The notices are kept, and tried again.";
        Finding::new("notify-failing", Vec::new(), format!("Notices are not delivered: {error}."), remedy)
    };
    facts.notification_error.iter().map(finding).collect()
}

#[cfg(feature = "json")]
pub(super) fn expiring_logins(facts: &Facts) -> Vec<Finding> {
    let finding = |login: &crate::api::access::ExpiringLogin| {
        let crate::api::access::ExpiringLogin { name, until, has_expired, renews, invitation_command } =
            login;
        let verb = if *has_expired { "expired" } else { "expires" };
        let description = format!("The login {name} was used recently, and {verb} at {until}.");

        let cure = if *has_expired {
            format!("Invite it again with `{invitation_command}`.")
        } else if *renews {
            format!(
                "It renews itself with the next command of version 0.1.15 or later that can write the login's file. \
                 Otherwise invite it again with `{invitation_command}`."
            )
        } else {
            format!("Let it renew itself with `phalanx renew {name}`.")
        };
        let remedy = format!("{cure} If it is meant to end, run `phalanx renew {name} --never`.");
        Finding::new("login-expiring", vec![name.clone()], description, &remedy)
    };
    facts.expiring_logins.iter().map(finding).collect()
}

pub(super) fn overdue_backup(facts: &Facts) -> Vec<Finding> {
    let finding = |saved| {
        let description = format!("A backup is overdue: the latest complete one was saved at {saved}.");
        let remedy = "Run `phalanx backup save DIR`, and check the machine that should have. Its `--max-age` sets when \
             the next backup is overdue, and 0s expects none.";
        Finding::new("backup-overdue", Vec::new(), description, remedy)
    };
    facts.overdue_backup.iter().map(finding).collect()
}
