//! Formats a task's command line and exit status on one line.

pub(crate) use phalanx_operator::forms::Ending;

/// Formats a program and its arguments as a command line, with shell quoting.
pub(crate) fn command_line(program: &[String]) -> String {
    let is_plain = |character: char| character.is_alphanumeric() || "-_=+,./:@%…".contains(character);
    let quoted = |argument: &String| match !argument.is_empty() && argument.chars().all(is_plain) {
        true => argument.clone(),
        false => format!("'{}'", argument.replace('\'', r"'\''")),
    };
    program.iter().map(quoted).collect::<Vec<_>>().join(" ")
}

/// Returns a program's command line as a single line, for a table cell.
pub(crate) fn program_cell(program: &[String]) -> String {
    single_line(&command_line(program))
}

/// Replaces newlines and tabs with spaces, which is shorter than escaping them.
pub(crate) fn single_line(text: &str) -> String {
    text.replace(['\n', '\t'], " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_is_quoted_and_kept_on_one_line() {
        let program = ["sh", "-c", "echo it's\nfine", ""].map(str::to_owned);
        assert_eq!(command_line(&program), "sh -c 'echo it'\\''s\nfine' ''");
        assert_eq!(program_cell(&program), "sh -c 'echo it'\\''s fine' ''");
        assert_eq!(program_cell(&[]), "");
    }
}
