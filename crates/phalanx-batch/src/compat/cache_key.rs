//! The placeholders that cache keys have for the settings of 0.1.14 that do not affect a result.

use std::marker::PhantomData;

use phalanx_base::extensions::Extension;
use serde::{Deserialize, Serialize};

use crate::model::Spec;

/// The replacement of a field whose presence and value do not count.
#[derive(Serialize, Deserialize)]
struct Ignored<E>(PhantomData<E>);

impl<E: Extension> Extension for Ignored<E> {
    const TAG: u16 = E::TAG;
    const IS_CRITICAL: bool = false;
}

/// Replaces a setting by a placeholder, even if it is absent. Doing so for a further setting would change every stored key.
pub(crate) fn ignore<E: Extension>(spec: &mut Spec) -> Option<()> {
    spec.fields.set(&Ignored::<E>(PhantomData)).ok()
}
