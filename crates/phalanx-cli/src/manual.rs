//! Checks that every command and flag in the manual exists, including in examples that no test can run, and
//! that the manual lists every command.

use clap::{Command as Clap, CommandFactory, error::ErrorKind};

use crate::arguments::{Arguments, read};

#[path = "../tests/program/page.rs"]
#[allow(dead_code, reason = "only the integration tests use the code that runs examples")]
mod page;

use page::{Part, pages, parts};

/// Splits a shell line into its commands, each as a list of words, without operators, comments or leading
/// assignments.
fn commands(line: &str) -> Vec<Vec<String>> {
    let (mut commands, mut command) = (Vec::new(), Vec::new());
    let (mut word, mut quote) = (None::<String>, None);
    let mut letters = line.chars().peekable();
    while let Some(letter) = letters.next() {
        match (letter, quote) {
            (letter, Some(end)) if letter == end => quote = None,
            (letter, Some(_)) => word.get_or_insert_default().push(letter),
            ('\'' | '"', None) => {
                quote = Some(letter);
                word.get_or_insert_default();
            }
            ('#', None) if word.is_none() => break,
            ('\\', None) if letters.next_if_eq(&'\n').is_some() => {}
            (' ' | '\n' | ';' | '|' | '&' | '(' | ')' | '<' | '>', None) => {
                // The `2` of `2>` belongs to the redirection.
                word.take_if(|word| letter == '>' && word == "2");
                command.extend(word.take());
                if letter != ' ' {
                    commands.push(std::mem::take(&mut command));
                }
            }
            (letter, None) => word.get_or_insert_default().push(letter),
        }
    }
    command.extend(word);
    commands.push(command);
    // Leading `NAME=VALUE` words are environment variable assignments.
    let begin = |command: &Vec<String>| command.iter().position(|word| !word.contains('='));
    commands.into_iter().filter_map(|command| Some(command[begin(&command)?..].to_vec())).collect()
}

/// Returns whether this build has a command. Some commands belong to drivers that are optional features.
fn is_built(name: &str) -> bool {
    let is_off = |driver| name == driver && Arguments::command().find_subcommand(driver).is_none();
    !["docker", "class", "exec", "cp", "kv"].into_iter().any(is_off)
}

#[test]
fn every_command_of_the_manual_has_valid_arguments() {
    let mut looked_at = 0;
    for (name, text) in pages() {
        for part in parts(&name, &text) {
            let Part::Commands { steps, .. } = part else { continue };
            for step in steps {
                for words in commands(&step.command) {
                    if words[0] != "phalanx" || words.get(1).is_none_or(|name| !is_built(name)) {
                        continue;
                    }
                    looked_at += 1;
                    let error = read(&words.iter().map(std::ffi::OsString::from).collect::<Vec<_>>()).err();
                    let wrong = error.filter(|error| {
                        !matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion)
                    });
                    assert!(wrong.is_none(), "{:?}: {words:?}: {}", step.place, wrong.unwrap());
                }
            }
        }
    }
    assert!(looked_at > 20, "found only {looked_at} commands: the pages were not parsed correctly");
}

/// Returns the full names of all leaf subcommands of `command`.
fn leaves(command: &Clap, name: &str) -> Vec<String> {
    let below: Vec<&Clap> =
        command.get_subcommands().filter(|command| command.get_name() != "help").collect();
    if below.is_empty() {
        return vec![name.trim().to_owned()];
    }
    below.into_iter().flat_map(|below| leaves(below, &format!("{name} {}", below.get_name()))).collect()
}

#[test]
fn the_manual_lists_every_command() {
    let pages = pages();
    let (_, manual) = pages.iter().find(|(name, _)| name == "docs/reference/cli.md").unwrap();
    let missing: Vec<String> = leaves(&Arguments::command(), "")
        .into_iter()
        .filter(|name| !manual.contains(&format!("`{name}`")) && !manual.contains(&format!("`{name} ")))
        .collect();
    assert_eq!(missing, Vec::<String>::new(), "add these commands to the table in docs/reference/cli.md");
}

#[test]
fn names_in_the_text_are_those_of_commands() {
    for (page, text) in pages() {
        for (at, line) in text.lines().enumerate() {
            for span in line.split('`').skip(1).step_by(2).filter_map(|span| span.strip_prefix("phalanx ")) {
                let mut command = Arguments::command();
                for word in
                    span.split(' ').take_while(|word| word.bytes().all(|byte| byte.is_ascii_lowercase()))
                {
                    if !is_built(word) || !command.has_subcommands() {
                        break;
                    }
                    let Some(next) = command.find_subcommand(word) else {
                        panic!("{page}:{}: there is no `phalanx {span}`", at + 1);
                    };
                    command = next.clone();
                }
            }
        }
    }
}

#[test]
fn a_line_of_a_shell_is_taken_apart() {
    let words = |line: &str| commands(line).iter().map(|command| command.join("|")).collect::<Vec<_>>();
    assert_eq!(words("umask 077 && phalanx a 2> 'b c' # d"), ["umask|077", "phalanx|a", "b c"]);
    assert_eq!(words("t=$(phalanx task run w -- sh -c 'a; b')"), ["phalanx|task|run|w|--|sh|-c|a; b"]);
    assert_eq!(words("A=b phalanx x \\\n  --y &"), ["phalanx|x|--y"]);
}
