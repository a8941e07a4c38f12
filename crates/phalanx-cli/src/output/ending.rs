//! Formats a task's command line and exit status on one line.

pub(crate) use phalanx_operator::forms::Ending;

/// Returns the text of an exit status as a single line, for a table cell.
pub(crate) fn words_in_line(ending: &Ending) -> String {
    in_line(&ending.words)
}

/// Formats a program and its arguments as a command line, with shell quoting.
pub(crate) fn command_line(program: &[String]) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "-_=+,./:@%…".contains(letter);
    let quoted = |word: &String| match !word.is_empty() && word.chars().all(is_plain) {
        true => word.clone(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    };
    program.iter().map(quoted).collect::<Vec<_>>().join(" ")
}

/// Returns a program's command line as a single line, for a table cell.
pub(crate) fn program_in_line(program: &[String]) -> String {
    in_line(&command_line(program))
}

/// Replaces newlines and tabs with spaces, which is shorter than escaping them.
fn in_line(text: &str) -> String {
    text.replace(['\n', '\t'], " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_one_line() {
        let program = ["sh", "-c", "echo it's\nfine", ""].map(str::to_owned);
        assert_eq!(command_line(&program), "sh -c 'echo it'\\''s\nfine' ''");
        assert_eq!(program_in_line(&program), "sh -c 'echo it'\\''s fine' ''");
        assert_eq!(program_in_line(&[]), "");
    }
}
