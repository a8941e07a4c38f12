//! Spelling suggestions by edit distance.

use phalanx_base::sorted::SharedSort;

/// Returns the entry of `known` that has the smallest edit distance to `input`.
pub fn nearest<'a>(input: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    known.into_iter().min_by_key(|known| distance(input, known))
}

/// Returns the entry of `known` that `input` is probably a misspelling or a short form of, if there is one.
pub fn likely_meant<'a>(input: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let input = plain_letters(input);
    let sorted = |text: &str| {
        let mut letters: Vec<char> = text.chars().collect();
        letters.shared_sort();
        letters
    };
    let edits = |name: &str| {
        let letters = plain_letters(name);
        // The distance of very different lengths is too large, and slow to compute.
        let edits = (input.len() <= 2 * letters.len()).then(|| distance(&input, &letters))?;
        let is_swap = edits == 2 && sorted(&input) == sorted(&letters);
        let is_first_word = name.split('-').next() == Some(&*input);
        (edits <= (letters.len().max(input.len()) / 3).min(3) || is_swap || is_first_word).then_some(edits)
    };
    let close = known.into_iter().filter_map(|name| Some((edits(name)?, name)));
    close.min_by_key(|(edits, _)| *edits).map(|(_, name)| name)
}

/// Returns a key in lower case and without separators, so that `max_parallel` equals `maxParallel`.
pub(crate) fn plain_letters(key: &str) -> String {
    key.to_lowercase().replace(['-', '_', ' '], "")
}

/// Returns the Levenshtein distance: the number of characters to insert, delete or replace to turn `from`
/// into `to`.
pub fn distance(from: &str, to: &str) -> usize {
    let to: Vec<char> = to.chars().collect();
    let mut row: Vec<usize> = (0..=to.len()).collect();
    for (index, letter) in from.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = index + 1;
        for (at, other) in to.iter().enumerate() {
            let substituted = diagonal + usize::from(letter != *other);
            diagonal = row[at + 1];
            row[at + 1] = substituted.min(row[at] + 1).min(diagonal + 1);
        }
    }
    row[to.len()]
}
