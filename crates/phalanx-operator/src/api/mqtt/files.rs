//! Parsers for mosquitto's password files and ACL files. Errors name the line, and never quote a password.

use phalanx::MqttAccount;
use phalanx_base::saved_text;
use phalanx_base::sorted::{SharedSort, SortedMap};
use phalanx_mqtt::{Action, Rule, Who};

use crate::forms::ApiError;

/// The number of invalid lines that an error lists.
const ERRORS_MAX: usize = 10;

/// Passes each line that is not blank or a comment to `parse`, with its number. Returns the lines that
/// failed.
fn parse_lines(
    file: &[u8],
    parse: &mut dyn FnMut(usize, &str) -> Result<(), String>,
) -> Result<Vec<(usize, String)>, ApiError> {
    let text = saved_text(file).map_err(ApiError::usage)?;
    // Files that were joined with `cat` have byte order marks in the middle.
    let lines = (1..).zip(text.lines().map(|line| line.trim_start_matches('\u{feff}').trim()));
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    Ok(lines.filter_map(|(number, line)| Some((number, parse(number, line).err()?))).collect())
}

fn check(mut errors: Vec<(usize, String)>, is_empty: bool) -> Result<(), ApiError> {
    if errors.is_empty() {
        return if is_empty { Err(ApiError::usage("the file has nothing to import")) } else { Ok(()) };
    }
    errors.shared_sort();
    let mut lines = vec!["nothing was imported:".to_owned()];
    lines.extend(errors.iter().take(ERRORS_MAX).map(|(number, error)| format!("line {number}: {error}")));
    lines.extend((errors.len() > ERRORS_MAX).then(|| format!("and {} more", errors.len() - ERRORS_MAX)));
    Err(ApiError::usage(lines.join("\n")))
}

/// Parses a password file into user names and hashes.
pub(super) fn parse_passwords(file: &[u8]) -> Result<Vec<(String, String)>, ApiError> {
    let mut accounts = SortedMap::new();
    let errors = parse_lines(file, &mut |number, line| {
        let (user, hash) = line.split_once(':').ok_or("expected USER:HASH, as mosquitto_passwd writes it")?;
        let (user, hash) = (user.trim(), hash.trim());
        MqttAccount::new(user, hash).map_err(|error| error.to_string())?;
        match accounts.entry(user.to_owned()).or_insert_with(|| (number, hash.to_owned())) {
            (_, known) if known == hash => Ok(()),
            (first, _) => Err(format!("the user {user:?} has another password in line {first}; remove one")),
        }
    })?;
    check(errors, accounts.is_empty())?;
    Ok(accounts.into_iter().map(|(user, (_, hash))| (user, hash)).collect())
}

/// Parses an ACL file into distinct rules, with the denials first.
pub(super) fn parse_acl(file: &[u8]) -> Result<Vec<Rule>, ApiError> {
    let (mut user, mut lines) = (None, SortedMap::new());
    let mut errors = parse_lines(file, &mut |number, line| {
        let rule = match split_word(line) {
            ("user", "") => return Err("the user name is missing".to_owned()),
            ("user", name) => {
                user = Some(name.to_owned());
                return Ok(());
            }
            ("topic", rest) => {
                let user = user.clone().ok_or(
                    "a topic line before the first user line is for anonymous clients, which have no rules; \
                     remove it, or change `topic` to `pattern` to apply it to every client",
                )?;
                parse_rule(Who::User(user), rest, &["%c", "%u", "%i"])?
            }
            ("pattern", rest) => parse_rule(Who::Anyone, rest, &["%i"])?,
            _ => return Err("expected a line that starts with user, topic or pattern".to_owned()),
        };
        lines.entry(rule).or_insert(number);
        Ok(())
    })?;
    // In mosquitto, a user's own line overrides a pattern. Here, a denial overrides everything.
    for (denial, number) in lines.iter().filter(|(rule, _)| rule.is_denial() && *rule.who() == Who::Anyone) {
        if let Some((_, other)) = lines.iter().find(|(rule, _)| overrides(rule, denial)) {
            let text = format!(
                "this denial would override line {other}, which takes precedence in mosquitto; replace it \
                 with a `topic deny` line for each user that it is meant for"
            );
            errors.push((*number, text));
        }
    }
    check(errors, lines.is_empty())?;
    let mut rules: Vec<Rule> = lines.into_keys().collect();
    rules.shared_sort_by_key(|rule| !rule.is_denial());
    Ok(rules)
}

fn split_word(text: &str) -> (&str, &str) {
    text.split_once(char::is_whitespace).map_or((text, ""), |(word, rest)| (word, rest.trim_start()))
}

/// Parses `[ACCESS] TOPIC`. `literals` are the placeholders that mosquitto does not expand in this kind of
/// line.
fn parse_rule(who: Who, text: &str, literals: &[&str]) -> Result<Rule, String> {
    let (access, filter) = split_word(text);
    let (action, filter) = match (access, filter) {
        ("read" | "write" | "readwrite" | "deny" | "", "") => return Err("the topic is missing".to_owned()),
        (filter, "") => (Action::Both, filter),
        ("read", _) => (Action::Subscribe, filter),
        ("write", _) => (Action::Publish, filter),
        ("readwrite" | "deny", _) => (Action::Both, filter),
        _ => {
            return Err(format!(
                "expected read, write, readwrite or deny, but found {access:?}; a topic with spaces needs one"
            ));
        }
    };
    if let Some(literal) = literals.iter().find(|literal| filter.contains(**literal)) {
        return Err(format!(
            "mosquitto reads {literal} literally here, but in a rule it is a placeholder; use + for that \
             level, or a pattern line with %c or %u"
        ));
    }
    let rule = Rule::new(who, action, &filter.replace("%c", "%i"));
    let rule = rule.map_err(|error| format!("invalid topic filter {filter:?}: {error}"))?;
    Ok(if access == "deny" { rule.deny() } else { rule })
}

/// Returns whether `rule` allows a user a topic that the pattern `denial` can forbid it.
fn overrides(rule: &Rule, denial: &Rule) -> bool {
    let (Who::User(user), false) = (rule.who(), rule.is_denial()) else { return false };
    let denied = denial.filter().replace("%u", user);
    if denied.starts_with('$') != rule.filter().starts_with('$') {
        return false;
    }
    let (mut allowed, mut denied) = (rule.filter().split('/'), denied.split('/'));
    loop {
        match (allowed.next(), denied.next()) {
            (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
            (Some(one), Some(other))
                if one == other || one == "+" || other == "+" || other.contains("%i") => {}
            _ => return false,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use super::*;

    const HASH: &str =
        "$argon2id$v=19$m=64,t=1,p=1$+8dy1wgh10/8IYVO3GmH0A$H8aySKjVtFtu7+CmDWWRMEtm65yyNEy47bRySmjVYR0";

    #[test]
    fn password_file_is_read_as_saved_and_errors_quote_no_password() {
        let file = format!("\u{feff}# users\r\n\r\nliving room : {HASH} \r\nliving room:{HASH}");
        assert_eq!(parse_passwords(file.as_bytes()).unwrap(), [("living room".to_owned(), HASH.to_owned())]);
        let file = format!("a:{HASH}\nb:hunter2\nhunter2\na:{}", HASH.replace("t=1", "t=2"));
        let message = parse_passwords(file.as_bytes()).unwrap_err().message;
        assert!(["line 2: ", "line 3: ", "line 4: "].iter().all(|line| message.contains(line)), "{message}");
        assert!(!message.contains("hunter2") && !message.contains("H8ay"), "{message}");
    }

    #[test]
    fn acl_file_becomes_rules() {
        let file = "user my home\ntopic a/#\n\ttopic  read b c\ntopic deny a/x\npattern write d/%u/%c\n";
        let user = |action, filter| Rule::new(Who::User("my home".into()), action, filter).unwrap();
        let pattern = Rule::new(Who::Anyone, Action::Publish, "d/%u/%i").unwrap();
        let denial = user(Action::Both, "a/x").deny();
        let expected = [denial, pattern, user(Action::Subscribe, "b c"), user(Action::Both, "a/#")];
        assert_eq!(parse_acl(file.as_bytes()).unwrap(), expected);
        assert!(parse_acl(b"user a\ntopic x/b\npattern deny x/%u").is_ok());
    }

    #[test]
    fn acl_lines_without_an_equivalent_are_refused() {
        for (file, text) in [
            ("topic read a", "line 1: a topic line before"),
            ("user a\ntopic a/%c", "line 2: mosquitto reads %c literally"),
            ("user a\ntopic read", "line 2: the topic is missing"),
            ("user a\ntopic subscribe a", "line 2: expected read"),
            ("pattern a/#/b", "line 1: invalid topic filter"),
            ("user a\ntopic #\npattern deny x", "line 3: this denial would override line 2"),
        ] {
            let message = parse_acl(file.as_bytes()).unwrap_err().message;
            assert!(message.contains(text), "{message}");
        }
    }
}
