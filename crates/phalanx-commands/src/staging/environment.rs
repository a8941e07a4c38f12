//! Passes environment variables of this process on to the items.

use std::env;
use std::os::unix::ffi::OsStringExt;

use phalanx_batch::BatchError;
use phalanx_jobs::items::{Command, Inheritance, Piece, VariableGroup, Word};

use super::part::Part;
use crate::error::invalid;
use crate::form::{BatchForm, FormError};

/// The inheritance of a cached run on workers of its own. Its keys cover these variables.
pub(crate) const CACHED: Inheritance =
    Inheritance { directory: false, other_variables: false, ..Inheritance::ALL };

/// Adds the variables that `form` passes on to its command. An edition passes the locale, which decides how text is sorted.
pub(super) fn pass_declared(form: &BatchForm, command: &mut Command) -> Result<(), FormError> {
    for name in &form.local.pass_env {
        let unset = || {
            FormError::new(
                "",
                format!("cannot pass on the environment variable {name:?}, because it is not set"),
            )
        };
        let value = env::var_os(name).ok_or_else(unset)?;
        set_default(command, name.clone(), value.into_vec());
    }

    if form.has_edition() && form.image.is_none() && !phalanx_base::planted!("locale-is-dropped") {
        pass_group(VariableGroup::Locale, command);
    }
    Ok(())
}

/// Replaces all search paths of the workers with those of this process, for workers that share its files.
pub fn pass_search_paths(part: &mut Part) -> Result<(), BatchError> {
    part.edit_command(|command| pass_group(VariableGroup::SearchPaths, command))?;
    let inheritance = Inheritance { search_paths: false, ..part.spec.inheritance() };
    part.spec.fields.set(&inheritance).map_err(invalid)
}

fn pass_group(group: VariableGroup, command: &mut Command) {
    for (name, value) in env::vars_os() {
        if let Ok(name) = name.into_string()
            && VariableGroup::of(&name) == group
        {
            set_default(command, name, value.into_vec());
        }
    }
}

fn set_default(command: &mut Command, name: String, value: Vec<u8>) {
    command.environment.entry(name).or_insert_with(|| Word(vec![Piece::Text(value.into())]));
}
