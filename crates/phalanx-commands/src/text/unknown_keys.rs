//! Advice for the unknown keys of job files and batch files, including the usual keys of Nomad, Compose and
//! Kubernetes.

use phalanx_base::sorted::SharedSort;

use crate::text::likely_meant;
use crate::text::suggestion::plain_letters;

/// Keys with their tables, each with the words that users write instead. The words are in lower case and have no
/// separators.
pub type Synonyms = &'static [(&'static str, &'static str)];

/// Returns what to write instead of the unknown `key` in `table`, which has the keys `known`. The top level's
/// name is empty.
pub fn advice(key: &str, table: &str, known: &[&str], synonyms: Synonyms) -> String {
    if table.is_empty() && key == "Job" {
        return "Nomad's job format is not supported: start from `phalanx job init`".to_owned();
    }
    let word = plain_letters(key);
    let meanings = synonyms.iter().filter_map(|(path, words)| {
        let (table, name) = path.rsplit_once('.').unwrap_or(("", path));
        (plain_letters(name) == word || words.split_whitespace().any(|it| it == word))
            .then_some((table, name))
    });
    let (here, elsewhere): (Vec<_>, Vec<_>) = meanings.partition(|(other, _)| *other == table);
    let spelled = likely_meant(key, known.iter().copied());
    let exact = spelled.filter(|name| plain_letters(name) == word);
    let synonym = here.first().map(|(_, name)| *name);
    match (exact.or(synonym), elsewhere.first(), spelled) {
        (Some(name), ..) | (None, None, Some(name)) => format!("did you mean {name:?}?"),
        (None, Some(("", name)), _) => format!("did you mean {name:?} at the top, before the first table?"),
        (None, Some((table, name)), _) => format!("did you mean {name:?} in [{table}]?"),
        (None, None, None) if matches!(&*word, "periodic" | "cron" | "schedule" | "every") => {
            "a job runs continuously; for recurring work, see `phalanx schedule apply --help`".to_owned()
        }
        (None, None, None) => {
            let mut known = known.to_vec();
            known.shared_sort();
            known.dedup();
            format!("use one of {}", known.join(", "))
        }
    }
}
