//! Checks that every command and flag in the manual exists, including in examples that no test can run.

use clap::{CommandFactory, error::ErrorKind};

use crate::arguments::{Arguments, parse};

#[path = "../tests/program/page.rs"]
#[allow(dead_code, reason = "only the integration tests use the code that runs examples")]
mod page;

use page::{Block, blocks, pages};

/// Splits a shell line into its commands, each as a list of words, without operators, comments or leading
/// assignments.
fn commands(line: &str) -> Vec<Vec<String>> {
    let (mut commands, mut command) = (Vec::new(), Vec::new());
    let (mut word, mut quote) = (None::<String>, None);
    let mut characters = line.chars().peekable();
    while let Some(character) = characters.next() {
        match (character, quote) {
            (character, Some(end)) if character == end => quote = None,
            (character, Some(_)) => word.get_or_insert_default().push(character),
            ('\'' | '"', None) => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            ('#', None) if word.is_none() => break,
            ('\\', None) if characters.next_if_eq(&'\n').is_some() => {}
            (' ' | '\n' | ';' | '|' | '&' | '(' | ')' | '<' | '>', None) => {
                // The `2` of `2>` belongs to the redirection.
                word.take_if(|word| character == '>' && word == "2");
                command.extend(word.take());
                if character != ' ' {
                    commands.push(std::mem::take(&mut command));
                }
            }
            (character, None) => word.get_or_insert_default().push(character),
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
fn every_command_in_the_manual_has_valid_arguments() {
    let mut checked = 0;
    for (name, text) in pages() {
        for section in blocks(&name, &text) {
            let Block::Commands { steps, .. } = section else { continue };
            for step in steps {
                for words in commands(&step.command) {
                    if words[0] != "phalanx" || words.get(1).is_none_or(|name| !is_built(name)) {
                        continue;
                    }
                    checked += 1;
                    let error = parse(&words.iter().map(std::ffi::OsString::from).collect::<Vec<_>>()).err();
                    let wrong = error.filter(|error| {
                        !matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion)
                    });
                    assert!(wrong.is_none(), "{:?}: {words:?}: {}", step.place, wrong.unwrap());
                }
            }
        }
    }
    assert!(checked > 20, "found only {checked} commands: the pages were not parsed correctly");
}

#[test]
fn commands_mentioned_in_the_text_exist() {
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
fn shell_line_is_split_into_commands() {
    let words = |line: &str| commands(line).iter().map(|command| command.join("|")).collect::<Vec<_>>();
    assert_eq!(words("umask 077 && phalanx a 2> 'b c' # d"), ["umask|077", "phalanx|a", "b c"]);
    assert_eq!(words("t=$(phalanx task run w -- sh -c 'a; b')"), ["phalanx|task|run|w|--|sh|-c|a; b"]);
    assert_eq!(words("A=b phalanx x \\\n  --y &"), ["phalanx|x|--y"]);
}
