//! The setting that turns the result cache on.

use std::str::FromStr;

use phalanx_batch::internal::CacheSalt;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::keys::BatchForm;

/// Whether the result cache is on, or a salt, which turns it on.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "cache must be true, false or a string")]
pub enum CacheSetting {
    Switch(bool),
    Salt(String),
}

impl FromStr for CacheSetting {
    type Err = !;

    fn from_str(text: &str) -> Result<Self, !> {
        Ok(match &*text.to_ascii_lowercase() {
            "true" | "yes" | "on" => Self::Switch(true),
            "false" | "no" | "off" | "0" => Self::Switch(false),
            _ => Self::Salt(text.to_owned()),
        })
    }
}

impl CacheSetting {
    /// Returns a step's setting. A new salt of the pipeline also affects the steps that have their own.
    pub(super) fn inherit(pipeline: Option<&Self>, step: Option<Self>) -> Option<Self> {
        match (pipeline, step) {
            (Some(Self::Salt(outer)), Some(Self::Salt(own))) => Some(Self::Salt(format!("{outer}\0{own}"))),
            (Some(Self::Salt(_)), Some(Self::Switch(true))) | (Some(Self::Switch(false)), _) | (_, None) => {
                pipeline.cloned()
            }
            (_, own) => own,
        }
    }
}

impl BatchForm {
    /// Applies `--cache`. The flag's salt adds to that of a batch file.
    pub fn override_cache(&mut self, flag: CacheSetting) {
        let salt = self.cache.take().filter(|it| matches!(it, CacheSetting::Salt(_)));
        self.cache = CacheSetting::inherit(salt.as_ref(), Some(flag));
    }

    /// Makes a JSON string such as `"false"` turn the cache off, as it does in a batch file.
    pub(crate) fn read_cache_switch(&mut self) {
        if let Some(CacheSetting::Salt(text)) = &self.cache
            && let Ok(CacheSetting::Switch(false)) = text.parse()
        {
            self.cache = Some(CacheSetting::Switch(false));
        }
        self.steps.values_mut().for_each(Self::read_cache_switch);
    }

    /// Returns whether the batch or any step uses the result cache.
    #[must_use]
    pub fn uses_cache(&self) -> bool {
        self.plan().is_ok_and(|steps| steps.iter().any(|(_, step)| step.cache_salt().is_some()))
    }

    pub(crate) fn cache_salt(&self) -> Option<CacheSalt> {
        match self.cache.as_ref()? {
            CacheSetting::Switch(is_on) => is_on.then(|| CacheSalt::new("")),
            CacheSetting::Salt(text) => Some(CacheSalt::new(text)),
        }
    }
}
