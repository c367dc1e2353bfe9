//! Extractive summarisation: selects the most representative sentences from a range of messages.
//!
//! A word's weight is proportional to the number of messages that contain it; stop words have no weight. A
//! sentence's score is the smoothed mean weight of its words. The algorithm repeatedly selects the best
//! sentence, then halves the weights of its words to avoid repetition. It skips a sentence with the same
//! words as one already selected. The output is in chronological order.
//!
//! The code uses only integers and ordered maps, so the same messages give the same summary on every machine.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use super::super::question::Line;
use accord_common::command;

/// The maximum number of sentences in a summary.
const SENTENCES_MAX: usize = 5;
/// The length to which a sentence is truncated.
const SENTENCE_CHARS_MAX: usize = 280;
/// The minimum number of words in a selected sentence.
const WORDS_MIN: usize = 3;
/// The maximum number of usernames in the heading.
const NAMES_MAX: usize = 5;
/// The weight that a word gains per message. It is large enough to survive repeated integer halving.
const WEIGHT: u64 = 1_024;

/// Common words that scoring ignores. The list must stay sorted for binary search.
const STOP_WORDS: &[&str] = &[
    "a", "about", "after", "all", "also", "am", "an", "and", "any", "are", "as", "at", "be",
    "because", "been", "but", "by", "can", "could", "did", "do", "does", "don", "for", "from",
    "get", "go", "had", "has", "have", "he", "her", "him", "his", "how", "i", "if", "in", "into",
    "is", "it", "its", "just", "let", "like", "me", "more", "my", "no", "not", "now", "of", "on",
    "one", "or", "our", "out", "s", "she", "so", "some", "t", "than", "that", "the", "their",
    "them", "then", "there", "they", "this", "to", "too", "up", "us", "was", "we", "were", "what",
    "when", "which", "who", "why", "will", "with", "would", "you", "your",
];

struct Sentence<'a> {
    username: &'a str,
    text: &'a str,
    words: BTreeSet<String>,
    words_count: usize,
}

/// Summarises `lines`, which must be ordered oldest first.
pub fn of(lines: &[&Line]) -> String {
    // Skip commands and agent replies, which are not part of the discussion.
    let summarised: Vec<&Line> = lines
        .iter()
        .copied()
        .filter(|line| line.agent.is_none() && command::parse_command(&line.body).is_none())
        .collect();
    let weights = word_weights(&summarised);
    let sentences: Vec<Sentence<'_>> = summarised.iter().flat_map(|line| sentences(line)).collect();
    let taken = take(&sentences, weights);
    if taken.is_empty() {
        return "There is nothing to summarize here yet.".to_owned();
    }
    let mut text = heading(&summarised);
    for index in taken {
        let sentence = &sentences[index];
        text.push_str("\n• ");
        text.push_str(&shortened(sentence.username));
        text.push_str(": ");
        text.push_str(&shortened(sentence.text));
    }
    text
}

fn heading(summarised: &[&Line]) -> String {
    let mut names: Vec<&str> = Vec::new();
    for line in summarised {
        if !names.contains(&line.username.as_str()) {
            names.push(&line.username);
        }
    }
    let more = names.len().saturating_sub(NAMES_MAX);
    names.truncate(NAMES_MAX);
    // Remove line breaks from usernames, which could otherwise fake lines from other users.
    let names: Vec<String> = names.into_iter().map(shortened).collect();
    let mut by = names.join(", ");
    if more > 0 {
        by.push_str(&format!(" and {more} more"));
    }
    let plural = if summarised.len() == 1 { "" } else { "s" };
    format!("Summary of {} message{plural} by {by}:", summarised.len())
}

fn word_weights(summarised: &[&Line]) -> BTreeMap<String, u64> {
    let mut weights = BTreeMap::new();
    for line in summarised {
        for word in words(&line.body).collect::<BTreeSet<_>>() {
            *weights.entry(word).or_insert(0) += WEIGHT;
        }
    }
    weights
}

/// Returns the indices of the selected sentences, in order.
fn take(sentences: &[Sentence<'_>], mut weights: BTreeMap<String, u64>) -> BTreeSet<usize> {
    let mut taken: BTreeSet<usize> = BTreeSet::new();
    while taken.len() < SENTENCES_MAX {
        let candidates = sentences.iter().enumerate();
        let best = candidates
            .filter(|(_, sentence)| {
                let same = |other: &usize| sentences[*other].words == sentence.words;
                !taken.iter().any(same)
            })
            .map(|(index, sentence)| (score(sentence, &weights), index))
            // On a tie, prefer the later sentence, which is more likely to be current.
            .max();
        let Some((_, index)) = best.filter(|(score, _)| *score > 0) else {
            break;
        };
        taken.insert(index);
        for word in &sentences[index].words {
            if let Some(weight) = weights.get_mut(word) {
                *weight /= 2;
            }
        }
    }
    taken
}

fn score(sentence: &Sentence<'_>, weights: &BTreeMap<String, u64>) -> u64 {
    if sentence.words_count < WORDS_MIN {
        return 0;
    }
    let weight = |word: &String| weights.get(word).copied().unwrap_or(0);
    let sum: u64 = sentence.words.iter().map(weight).sum();
    // Pad the divisor, so that the longer of two sentences with the same mean weight scores higher.
    sum / (sentence.words_count as u64 + 6)
}

fn sentences(line: &Line) -> Vec<Sentence<'_>> {
    let mut found = Vec::new();
    let mut rest = line.body.as_str();
    while !rest.is_empty() {
        let (text, after) = rest.split_at(sentence_end(rest));
        rest = after;
        let text = text.trim();
        if !text.is_empty() {
            found.push(Sentence {
                username: &line.username,
                text,
                words: words(text).collect(),
                words_count: text.split_whitespace().count(),
            });
        }
    }
    found
}

/// Returns the byte offset after the first sentence. A sentence ends at a line break, or at `.`, `!` or `?`
/// followed by white space.
fn sentence_end(text: &str) -> usize {
    let mut characters = text.char_indices().peekable();
    while let Some((at, character)) = characters.next() {
        let end = at + character.len_utf8();
        let next = characters.peek().map(|(_, next)| *next);
        let stops = matches!(character, '.' | '!' | '?') && next.is_none_or(char::is_whitespace);
        if character == '\n' || stops {
            return end;
        }
    }
    text.len()
}

/// Returns the words of `text` in lower case, without stop words.
fn words(text: &str) -> impl Iterator<Item = String> + '_ {
    text.split(|c: char| !c.is_alphanumeric())
        .map(str::to_lowercase)
        .filter(|word| !word.is_empty() && STOP_WORDS.binary_search(&word.as_str()).is_err())
}

fn shortened(text: &str) -> String {
    let one_line: Vec<&str> = text.split_whitespace().collect();
    let one_line = one_line.join(" ");
    match one_line.char_indices().nth(SENTENCE_CHARS_MAX) {
        Some((end, _)) => format!("{}…", one_line[..end].trim_end()),
        None => one_line,
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::question::testing::line;
    use super::*;
    use proptest::prelude::*;

    fn extract(lines: &[Line]) -> String {
        of(&lines.iter().collect::<Vec<_>>())
    }

    #[test]
    fn stop_words_can_be_searched() {
        assert!(STOP_WORDS.is_sorted());
    }

    #[test]
    fn what_many_speak_of_is_in_it() {
        let lines = [
            line(
                1,
                "ann",
                "Hi all! The database migration failed last night.",
            ),
            line(2, "bea", "ok"),
            line(3, "cid", "Did the migration lose any rows in the database?"),
            line(4, "bea", "My cat slept on the keyboard again today."),
            line(
                5,
                "ann",
                "No rows lost, the migration rolled back. We retry the database on Monday.",
            ),
            line(6, "bea", "/roll 2d6"),
            line(7, "cid", "thanks"),
        ];
        let text = extract(&lines);
        assert!(
            text.starts_with("Summary of 6 messages by ann, bea, cid:\n"),
            "{text}"
        );
        let place = |part: &str| {
            text.find(part)
                .unwrap_or_else(|| panic!("no {part} in {text}"))
        };
        assert!(place("migration failed") < place("lose any rows"));
        assert!(place("lose any rows") < place("rolled back"));
        assert!(
            !text.contains("/roll") && !text.contains("thanks"),
            "{text}"
        );
    }

    #[test]
    fn a_repeated_message_is_quoted_once_or_twice() {
        let mut lines: Vec<Line> = (1..20)
            .map(|seq| line(seq, "bot", "Buy cheap gold coins now."))
            .collect();
        lines.push(line(
            20,
            "ann",
            "Please meet in the garden at seven o'clock.",
        ));
        let text = extract(&lines);
        assert!(text.contains("garden"), "{text}");
    }

    #[test]
    fn nothing_gives_no_summary() {
        for lines in [
            vec![],
            vec![line(1, "ann", "ok")],
            vec![line(1, "ann", "/help")],
        ] {
            assert_eq!(extract(&lines), "There is nothing to summarize here yet.");
        }
    }

    #[test]
    fn long_sentences_are_cut() {
        let text = extract(&[line(1, "ann", &"word and word ".repeat(100))]);
        assert!(text.ends_with('…') && text.len() < 400, "{text}");
    }

    proptest! {
        #[test]
        fn any_messages_give_a_bounded_text(
            bodies in prop::collection::vec(any::<String>(), 0..12),
        ) {
            let lines: Vec<Line> = bodies
                .iter()
                .enumerate()
                .map(|(seq, body)| line(seq as u64, "ann", body))
                .collect();
            let text = extract(&lines);
            prop_assert_eq!(&text, &extract(&lines));
            prop_assert!(text.lines().count() <= SENTENCES_MAX + 1);
            prop_assert!(text.chars().count() < (SENTENCES_MAX + 1) * (SENTENCE_CHARS_MAX + 100));
        }
    }
}
