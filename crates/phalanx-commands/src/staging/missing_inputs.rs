//! Finds environment variables and scripts that a command seems to need, but that its items will not get.

use std::path::Path;

use phalanx_batch::internal::TICK_VARIABLE;
use phalanx_jobs::items::{Piece, TreeEntry};

use super::environment::CACHED;
use super::part::Part;
use super::uploads::as_path;
use crate::form::BatchForm;

/// The environment variables that a shell or the worker sets, so that items do not need to inherit them.
const PROVIDED: [&str; 7] = ["_", "HOSTNAME", "OLDPWD", "PWD", "SHELL", "SHLVL", "TMPDIR"];

/// Returns the warnings for one batch or step. `top` is the form of the whole batch or pipeline. `step` is the form of the
/// batch or step to check, as `BatchForm::plan` returns it, and `part` is the batch that was prepared from `step`.
pub(super) fn warnings(top: &BatchForm, step: &BatchForm, part: &Part) -> Vec<String> {
    let Part { spec, command, uploads, .. } = part;
    let is_isolated = !spec.inheritance().other_variables && command.image.is_none();
    let mut warnings = Vec::new();
    if !is_isolated && !spec.is_cached() && step.params.is_empty() {
        return warnings;
    }
    let is_unset =
        |name: &&str| !command.environment.contains_key(*name) && !step.secrets.contains_key(*name);
    let hidden = [
        (!spec.layout().shows_position(command)).then_some("PHALANX_INDEX"),
        (spec.layout().hides_position && top.every.is_some() && !command.mentions(TICK_VARIABLE))
            .then_some(TICK_VARIABLE),
    ];
    let words =
        command.pieces().filter_map(|it| if let Piece::Text(text) = it { Some(&text[..]) } else { None });
    let mut code = String::from_utf8_lossy(&words.collect::<Vec<_>>().join(&b'\n')).into_owned();
    for (path, text) in uploads.scripts(command) {
        if let Some(name) = hidden.into_iter().flatten().filter(is_unset).find(|name| text.contains(name)) {
            warnings.push(format!(
                "{path} uses {name}, but items do not get this environment variable, because neither the command nor \
                 an --env value contains its name: add --env USES={name}"
            ));
        }
        let is_lost = |name: &&str| step.params.contains_key(*name) && !command.mentions(name);
        if let Some(name) = free_variables(&text).filter(is_unset).find(is_lost) {
            warnings.push(format!(
                "the parameter {name} does not reach ${name} in {path}: add env.{name} = \"{{params.{name}}}\""
            ));
        }
        code.extend(["\n", &text]);
    }
    if is_isolated {
        let is_dropped = |name: &&str| {
            let is_kept = CACHED.includes(name) || PROVIDED.contains(name) || name.starts_with("PHALANX_");
            !is_kept && std::env::var_os(name).is_some()
        };
        warnings.extend(
            free_variables(&code)
                .filter(is_unset)
                .find(is_dropped)
                .map(|name| format!("the items do not inherit ${name}: add --env {name}")),
        );
        warnings
            .extend(unsent_script(part, step.has_edition()).map(|path| {
                format!("the items start in a fresh directory: add --upload {}", path.display())
            }));
    }
    warnings
}

/// Returns the variables that shell code expands outside comments, and never assigns.
fn free_variables(code: &str) -> impl Iterator<Item = &str> {
    let lines = code.lines().filter(|line| !line.trim_start().starts_with('#'));
    let names = lines.flat_map(|line| line.split('$').skip(1)).filter_map(|rest| {
        rest.trim_start_matches('{').split(|it: char| !it.is_ascii_alphanumeric() && it != '_').next()
    });
    names.filter(|name| {
        let assigns = |statement: &str| {
            let statement = statement.trim_start().trim_start_matches("export ").trim_start_matches("local ");
            statement.strip_prefix(name).is_some_and(|rest| rest.starts_with('=') && !rest.contains(name))
        };
        !name.is_empty() && !code.split(['\n', ';']).any(assigns)
    })
}

/// Returns the command's program or its first argument, if that is the relative path of a local file that the batch does
/// not upload.
fn unsent_script(Part { command, uploads, .. }: &Part, has_edition: bool) -> Option<&Path> {
    command.words.iter().take(2).filter(|_| command.directory.is_none()).find_map(|word| {
        let [Piece::Text(text)] = &word.0[..] else { return None };
        let path = as_path(text.strip_prefix(b"./").unwrap_or(text));
        let covers = |entry: &TreeEntry| path.starts_with(as_path(entry.path()));
        let is_path = text.contains(&b'.') || (has_edition && text.contains(&b'/'));
        let is_script = is_path && path.is_relative() && path.is_file();
        (is_script && !uploads.trees[0].iter().any(covers)).then_some(path)
    })
}
