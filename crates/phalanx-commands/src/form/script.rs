//! Turns a `script` into a command. The script's text is never changed: values reach it as environment variables and
//! arguments, so the shell does not run them.

use std::collections::BTreeMap;

use phalanx_jobs::items::{Command, Piece, Transform, Word};

use super::keys::BatchForm;
use super::placeholders::{Values, parse_word};

/// The variables that describe the item, each with its placeholder.
const BUILT_IN: [(&str, &str); 6] = [
    ("item", "{}"),
    ("in", "{in}"),
    ("indir", "{indir}"),
    ("inputs", "{inputs}"),
    ("out", "{out}"),
    ("outdir", "{outdir}"),
];

/// The variables that bash overwrites or obeys, and the prefixes of further ones.
const RESERVED: &str = "_ CDPATH ENV EUID GLOBIGNORE GROUPS HOME IFS LINENO OLDPWD OPTIND PATH PPID PS1 PS2 PS4 PWD \
                        RANDOM SECONDS SHELLOPTS SHLVL UID";
const RESERVED_PREFIXES: [&str; 3] = ["BASH", "LD_", "PHALANX_"];

/// The programs that have placeholders of their own, and the words that suggest a regular expression.
const BRACE_PROGRAMS: [&str; 5] = ["fd", "find", "parallel", "phalanx", "xargs"];
const REGEX_WORDS: [&str; 7] = ["=~", "awk", "egrep", "grep", "perl", "rg", "sed"];

fn is_name_character(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

/// Returns the variable for a column or a parameter, such as `read_1` for `read-1`.
fn variable(name: &str) -> String {
    name.replace(|letter| !is_name_character(letter), "_")
}

fn text(text: &str) -> Word {
    Word(vec![Piece::Text(text.to_owned().into())])
}

/// Returns the text before each occurrence of the word `name`.
fn occurrences<'a>(script: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    let sides = script.match_indices(name).map(|(at, _)| (&script[..at], &script[at + name.len()..]));
    let words = sides.filter(|(before, after)| {
        !before.ends_with(is_name_character) && !after.starts_with(is_name_character)
    });
    words.map(|(before, _)| before)
}

/// Returns the lines that are not comments.
fn code(script: &str) -> impl Iterator<Item = &str> {
    script.lines().filter(|line| !line.trim_start().starts_with('#'))
}

/// Returns whether a script has `$name` or `${name…}`.
fn expands(script: &str, name: &str) -> bool {
    let mut starts = code(script).flat_map(|line| occurrences(line, name));
    starts.any(|before| ["$", "${", "${#"].iter().any(|start| before.ends_with(start)))
}

/// Returns whether a script certainly assigns a variable before it expands it, so that the variable is the script's own.
fn assigns_first(script: &str, name: &str) -> bool {
    let mut before = String::new();
    for statement in code(script).flat_map(|line| line.split_inclusive(';')).map(str::trim) {
        if expands(statement, name) {
            return false;
        }
        if let Some(value) = statement.strip_prefix(name).and_then(|rest| rest.strip_prefix('=')) {
            let is_conditional = ["if", "case", "for", "while", "until", "function"]
                .iter()
                .any(|word| occurrences(&before, word).next().is_some());
            let is_nested = before.contains("()")
                || before.contains("<<")
                || before.contains("{ ")
                || !is_complete(&before);
            return !is_conditional && !is_nested && is_complete(value);
        }
        before.extend([statement, " "]);
    }
    false
}

/// Returns whether shell code leaves no quote or parenthesis open, and does not continue on the next line.
fn is_complete(code: &str) -> bool {
    let count = |letter| code.matches(letter).count();
    let has_paired_quotes = ['"', '\'', '`'].into_iter().all(|quote| count(quote).is_multiple_of(2));
    has_paired_quotes && count('(') == count(')') && !code.trim_end().ends_with(['\\', '&', '|'])
}

/// Returns the variables of the columns and parameters whose names occur in a script. Leaving out the others keeps a
/// cached step valid when another step's parameter changes.
fn named_variables(script: &str, values: Values<'_>) -> Result<BTreeMap<String, Word>, String> {
    let columns = values.columns.iter().zip((0..).map(|at| Word(vec![Piece::Value(at, Transform::Whole)])));
    let mut variables = BTreeMap::new();
    for (name, word) in columns.chain(values.params.iter().map(|(name, value)| (name, text(value)))) {
        let name = variable(name);
        if name.chars().next().is_none_or(|it| it.is_ascii_digit())
            || occurrences(script, &name).next().is_none()
        {
            continue;
        }
        if RESERVED.split(' ').any(|it| it == name) || RESERVED_PREFIXES.iter().any(|it| name.starts_with(it))
        {
            return Err(format!("${name} has a meaning for the shell: rename the column or parameter"));
        } else if variables.insert(name.clone(), word).is_some() {
            return Err(format!("two columns or parameters would set ${name}: rename one of them"));
        }
    }
    Ok(variables)
}

fn placeholder_warning(placeholder: &str, name: &str) -> String {
    format!("a script has no placeholders, so {placeholder} stays as it is: write \"${}\"", variable(name))
}

impl BatchForm {
    /// Makes `command` run the script, if there is one.
    pub(super) fn add_script(&self, command: &mut Command, values: Values<'_>) -> Result<(), String> {
        let Some(script) = self.script.as_ref().map(|it| it.replace("\r\n", "\n")) else { return Ok(()) };
        let first_line = script.trim_start().lines().next().ok_or("the script is empty")?;
        let interpreter = first_line.strip_prefix("#!");
        if interpreter.is_some_and(|line| !line.split(['/', ' ']).any(|word| matches!(word, "bash" | "sh"))) {
            return Err(
                "a script always runs in bash: upload a program in another language, and call it".into()
            );
        }
        // A pooled process reads its items from standard input.
        let values = if self.pool.is_some() { Values { count: 0, columns: &[], ..values } } else { values };
        let mut variables = named_variables(&script, values)?;
        for (name, placeholder) in BUILT_IN.into_iter().filter(|(name, _)| expands(&script, name)) {
            let exists = match name {
                "indir" => values.takes_whole_items,
                "inputs" => !self.after.is_empty(),
                "out" | "outdir" => !assigns_first(&script, name),
                _ => true,
            };
            // Otherwise the variable is the script's own, or bash reports that it is unbound.
            if let (Ok(word), true, None) = (parse_word(placeholder.as_bytes(), values), exists, self.pool) {
                variables.entry(name.to_owned()).or_insert(word);
            }
        }
        variables.append(&mut command.environment);
        command.environment = variables;
        command.words = ["bash", "-euo", "pipefail", "-c", &script, "script"].map(text).into();
        command
            .words
            .extend((0..values.count as u32).map(|at| Word(vec![Piece::Value(at, Transform::Whole)])));
        Ok(())
    }

    /// Returns a warning if the script seems to expect that a placeholder is replaced.
    #[must_use]
    pub fn script_warning(&self, columns: &[String]) -> Option<String> {
        let script = self.script.as_ref()?;
        let names = BUILT_IN.iter().map(|it| it.0).chain(columns.iter().map(String::as_str));
        let names = names.filter(|name| name.starts_with(char::is_alphabetic)).map(|name| (name, name));
        let names =
            names.chain([("input", "in"), ("output", "out")]).map(|(it, name)| (format!("{{{it}}}"), name));
        let params = self.params.keys().map(|name| (format!("{{params.{name}}}"), name.as_str()));
        let (placeholder, name) = names.chain(params).find(|(placeholder, _)| {
            code(script).any(|line| line.match_indices(placeholder).any(|(at, _)| !line[..at].ends_with('$')))
        })?;
        Some(placeholder_warning(&placeholder, name))
    }

    /// Returns a warning if the script has `{}` or `{1}` outside single quotes, and does not read its item otherwise.
    pub(crate) fn unread_item_warning(&self, values: Values<'_>) -> Option<String> {
        let script = self.script.as_ref().filter(|_| values.count > 0 && self.pool.is_none())?;
        let script = code(script).collect::<Vec<_>>().join("\n");
        let positions = (1..=values.count).map(|position| position.to_string());
        let names = ["item", "in", "indir", "@", "*", "PHALANX_INDEX"].map(String::from).into_iter();
        let mut names = names.chain(positions.clone()).chain(values.columns.iter().map(|it| variable(it)));
        let has_any = |words: &[&str]| words.iter().any(|word| occurrences(&script, word).next().is_some());
        if names.any(|name| expands(&script, &name))
            || self.env.values().any(|value| value.contains('{'))
            || has_any(&BRACE_PROGRAMS)
        {
            return None;
        }
        let numbered = positions.filter(|_| !has_any(&REGEX_WORDS)).map(|it| (format!("{{{it}}}"), it));
        let (placeholder, name) =
            numbered.chain([("{}".into(), "item".into())]).find(|(placeholder, _)| {
                script
                    .match_indices(placeholder)
                    .any(|(at, _)| script[..at].matches('\'').count().is_multiple_of(2))
            })?;
        Some(placeholder_warning(&placeholder, &name))
    }
}
