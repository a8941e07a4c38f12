//! The patterns of `--include` and `--exclude`, which match paths like those in `.gitignore`.

/// The limit on the patterns that braces expand to.
const ALTERNATIVES_MAX: usize = 1_024;

/// A set of patterns.
#[derive(Default)]
pub struct Patterns(Vec<Pattern>);

phalanx_base::opaque_debug!(Patterns);

struct Pattern {
    /// The components of the path. `None` is `**`.
    names: Vec<Option<Name>>,
    needs_directory: bool,
}

/// The characters of a file name. `None` is `*`.
type Name = Vec<Option<Class>>;

struct Class {
    ranges: Vec<(char, char)>,
    is_negated: bool,
}

impl Patterns {
    /// Parses the patterns.
    ///
    /// # Errors
    /// Names the first invalid one.
    pub fn new(texts: &[String]) -> Result<Self, String> {
        let mut patterns = Vec::new();
        for text in texts {
            let invalid = |problem| format!("invalid pattern {text:?}: {problem}");
            for alternative in expand_braces(text).map_err(invalid)? {
                patterns.push(Pattern::new(&alternative).map_err(invalid)?);
            }
        }
        Ok(Self(patterns))
    }

    /// Returns whether there is no pattern.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a pattern matches a relative path, or one of its directories.
    #[must_use]
    pub fn matches(&self, path: &str, is_directory: bool) -> bool {
        let has = |class: &Class, letter: &char| {
            class.ranges.iter().any(|(first, last)| (first..=last).contains(&letter)) != class.is_negated
        };
        self.0.iter().any(|pattern| {
            let names: Vec<Vec<char>> = path.split('/').map(|name| name.chars().collect()).collect();
            let longest = names.len() - usize::from(pattern.needs_directory && !is_directory);
            (1..=longest)
                .any(|end| matches(&pattern.names, &names[..end], |name, text| matches(name, text, has)))
        })
    }
}

impl Pattern {
    fn new(text: &str) -> Result<Self, &'static str> {
        let path = text.trim_end_matches('/');
        let names = path.split('/').filter(|name| !matches!(*name, "" | "."));
        if names.clone().next().is_none() || text.starts_with('!') {
            return Err("it must not be empty, or start with !");
        }
        let names = (!path.contains('/')).then_some("**").into_iter().chain(names);
        let names = names.map(|name| (name != "**").then(|| parse_name(name)).transpose());
        Ok(Self { names: names.collect::<Result<_, _>>()?, needs_directory: text.ends_with('/') })
    }
}

fn expand_braces(text: &str) -> Result<Vec<String>, &'static str> {
    let (mut open, mut done) = (vec![text.to_owned()], Vec::new());
    while let Some(text) = open.pop() {
        let Some((at, _)) = text.rmatch_indices('{').find(|(at, _)| !text[..*at].ends_with('\\')) else {
            done.push(text);
            continue;
        };
        let (choices, after) = text[at + 1..].split_once('}').ok_or("a { is not closed")?;
        open.extend(choices.split(',').map(|choice| [&text[..at], choice, after].concat()));
        if open.len() + done.len() > ALTERNATIVES_MAX {
            return Err("it has too many alternatives");
        }
    }
    Ok(done)
}

fn parse_name(text: &str) -> Result<Name, &'static str> {
    let letters: Vec<char> = text.chars().collect();
    let (mut name, mut rest) = (Name::new(), &letters[..]);
    loop {
        let (class, tail) = match rest {
            [] => return Ok(name),
            ['*', tail @ ..] => (None, tail),
            ['?', tail @ ..] => (Some(Class { ranges: Vec::new(), is_negated: true }), tail),
            ['[', '!' | '^', tail @ ..] => parse_class(tail, true)?,
            ['[', tail @ ..] => parse_class(tail, false)?,
            ['\\', letter, tail @ ..] | [letter, tail @ ..] => {
                (Some(Class { ranges: vec![(*letter, *letter)], is_negated: false }), tail)
            }
        };
        name.push(class);
        rest = tail;
    }
}

/// Parses the text after `[`, and also returns the text after `]`.
fn parse_class(mut rest: &[char], is_negated: bool) -> Result<(Option<Class>, &[char]), &'static str> {
    let mut ranges = Vec::new();
    loop {
        let (range, tail) = match rest {
            [] => return Err("a [ is not closed"),
            ['[', ':', ..] => return Err("named classes are not supported: use a range such as [0-9]"),
            [']', tail @ ..] if !ranges.is_empty() => return Ok((Some(Class { ranges, is_negated }), tail)),
            [first, '-', last, tail @ ..] if *last != ']' => ((*first, *last), tail),
            [letter, tail @ ..] => ((*letter, *letter), tail),
        };
        ranges.push(range);
        rest = tail;
    }
}

/// Matches a sequence against a pattern in which `None` stands for any number of elements.
fn matches<P, T>(pattern: &[Option<P>], text: &[T], fits: impl Fn(&P, &T) -> bool) -> bool {
    let (mut part, mut at, mut wildcard) = (0, 0, None);
    while at < text.len() {
        (part, at, wildcard) = match (pattern.get(part), wildcard) {
            (Some(None), _) => (part + 1, at, Some((part + 1, at))),
            (Some(Some(expected)), _) if fits(expected, &text[at]) => (part + 1, at + 1, wildcard),
            // The last wildcard takes one more element.
            (_, Some((next, end))) => (next, end + 1, Some((next, end + 1))),
            (_, None) => return false,
        };
    }
    pattern[part..].iter().all(Option::is_none)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_like_gitignore() {
        for (pattern, matching, others) in [
            ("*.{jpg,png}", "a.jpg x/y/.b.png a.jpg.jpg", "a.JPG a.jpgx"),
            (".*", ".DS_Store a/.git/config", "a.b"),
            ("raw/", "raw/a x/raw/y/b", "raw x/raw"),
            ("/a*", "a ab/c", "x/a"),
            ("./x/*.c", "x/a.c", "x/y/a.c z/x/a.c"),
            ("x/**/?.c", "x/ü.c x/y/z/a.c", "x/ab.c"),
            (r"[!a-c][]1]\*\{", "d]*{ -1*{", "b1*{ d1x{"),
        ] {
            let patterns = Patterns::new(&[pattern.to_owned()]).unwrap();
            assert!(matching.split(' ').all(|path| patterns.matches(path, false)), "{pattern}");
            assert!(!others.split(' ').any(|path| patterns.matches(path, false)), "{pattern}");
        }
        for pattern in ["", "!a", "[a", "{a", "[[:digit:]]", &"{a,b}".repeat(40)] {
            assert!(Patterns::new(&[pattern.to_owned()]).is_err(), "{pattern}");
        }
    }
}
