//! Applies the flags of a command line to a batch file.

use super::BatchForm;

impl BatchForm {
    /// Replaces the scheduling settings and environment variables that `flags` has, also in the steps that set their own.
    /// The paths in `flags` must not be relative.
    pub fn override_with(&mut self, flags: &Self) {
        self.replace_settings(flags);
        for step in self.steps.values_mut() {
            step.replace_settings(flags);
        }

        // Steps add these lists to their own.
        self.untracked.extend_from_slice(&flags.untracked);
        self.local.depends.extend_from_slice(&flags.local.depends);
        self.local.pass_env.extend_from_slice(&flags.local.pass_env);
        self.local.upload_exclude.extend_from_slice(&flags.local.upload_exclude);

        self.edition = flags.edition.or(self.edition);
        self.max_memory = flags.max_memory.or(self.max_memory);
        self.kill_when_lost |= flags.kill_when_lost;
        self.notify |= flags.notify;
        self.refresh |= flags.refresh;
    }

    fn replace_settings(&mut self, flags: &Self) {
        self.env.retain(|name, _| !flags.local.pass_env.contains(name));
        self.env.extend(flags.env.clone());
        self.needs.extend(flags.needs.clone());

        // A step without `memory` must not get a maximum.
        self.max_memory = self.max_memory.map(|own| flags.max_memory.unwrap_or(own));
        self.selector = flags.selector.clone().or(self.selector.take());
        self.data_set = flags.data_set.clone().or(self.data_set.take());
        self.retries = flags.retries.or(self.retries);
        self.retry_delay = flags.retry_delay.or(self.retry_delay);
        self.timeout = flags.timeout.or(self.timeout);
        self.max_running = flags.max_running.or(self.max_running);
        self.max_failures = flags.max_failures.or(self.max_failures);
        self.priority = flags.priority.or(self.priority);
        self.lost_after = flags.lost_after.or(self.lost_after);
        self.retention = flags.retention.or(self.retention);
    }
}
