//! Compares the words of a search with a text, ignoring letter case, accents, width and Unicode normalization.

use unicode_normalization::char::decompose_compatible;
use unicode_normalization::{IsNormalized, UnicodeNormalization as _, is_nfc_quick};

/// The words that a text must contain.
#[derive(Debug)]
pub(super) struct Words {
    words: Vec<String>,
    /// The last text in its folded form. The buffer is reused.
    folded: String,
}

impl Words {
    pub(super) fn new(query: &str) -> Words {
        let mut folded = String::new();
        fold(query, &mut folded);
        let words = folded.split_whitespace().map(str::to_owned).collect();
        Words { words, folded }
    }

    /// Whether each word is a part of `text`. A query of nothing but accents matches no text.
    pub(super) fn are_in(&mut self, text: &str) -> bool {
        fold(text, &mut self.folded);
        !self.words.is_empty() && self.words.iter().all(|word| self.folded.contains(word))
    }
}

/// Replaces `out` by a form of `text` that is equal for all of its spellings.
fn fold(text: &str, out: &mut String) {
    out.clear();
    if text.is_ascii() {
        out.push_str(text);
        out.make_ascii_lowercase();
        return;
    }
    for char in text.chars() {
        decompose_compatible(char, |part| push_folded(part, out));
    }
    // Composing keeps a syllable from matching the start of another, as in Korean or in Japanese "か" and "が".
    if is_nfc_quick(out.chars()) != IsNormalized::Yes {
        *out = out.nfc().collect();
    }
}

fn push_folded(char: char, out: &mut String) {
    match char {
        _ if char.is_ascii() => out.push(char.to_ascii_lowercase()),
        _ if is_ignored(char) => {}
        // Keyboards with "smart punctuation" type these.
        '\u{2018}' | '\u{2019}' | '\u{2bc}' => out.push('\''),
        '\u{201c}'..='\u{201e}' => out.push('"'),
        // Unicode does not decompose letters with a stroke.
        'Đ' | 'đ' => out.push('d'),
        'Ħ' | 'ħ' => out.push('h'),
        'Ł' | 'ł' => out.push('l'),
        'Ø' | 'ø' => out.push('o'),
        // Nor these ligatures, which many keyboards lack.
        'Æ' | 'æ' => out.push_str("ae"),
        'Œ' | 'œ' => out.push_str("oe"),
        // The detour through upper case unifies letters such as "ß" and "ss", or the two forms of sigma.
        _ => {
            let upper = char.to_lowercase().flat_map(char::to_uppercase);
            out.extend(upper.flat_map(char::to_lowercase));
        }
    }
}

/// Whether writers treat a character as optional. Other combining marks, such as the vowels of Thai or Hindi, are
/// parts of a word.
fn is_ignored(char: char) -> bool {
    matches!(
        char,
        // The accents of Latin, Greek and Cyrillic letters.
        '\u{300}'..='\u{36f}' | '\u{1ab0}'..='\u{1aff}' | '\u{1dc0}'..='\u{1dff}'
        // The vowel points of Hebrew.
        | '\u{591}'..='\u{5bd}' | '\u{5bf}' | '\u{5c1}' | '\u{5c2}' | '\u{5c7}'
        // The stretching stroke and the vowel marks of Arabic.
        | '\u{640}' | '\u{64b}'..='\u{65f}' | '\u{670}'
        // The soft hyphen, the zero-width space, and variation selectors.
        | '\u{ad}' | '\u{200b}' | '\u{fe00}'..='\u{fe0f}'
    )
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn spellings_of_a_word_find_each_other() {
        for (one, other) in [
            ("Hello", "hELLO"),
            ("Straße", "STRASSE"),
            ("GROẞ", "groß"),
            ("ΟΔΟΣ", "οδός"),
            ("İstanbul", "istanbul"),
            ("Привет, отчёт", "пРИВЕТ, отчет"),
            ("réunion", "reunion"),
            ("re\u{301}sume\u{301}", "résumé"),
            ("Đà Nẵng", "da nang"),
            ("Łódź", "lodz"),
            ("Œuvre, Cæsar", "oeuvre, caesar"),
            ("ＡＰＩ", "api"),
            ("ｶﾞｲﾄﾞ", "ガイド"),
            ("東京\u{3000}会議", "会議 東京"),
            ("\u{1107}\u{1169}\u{1100}\u{1169}", "보고"),
            ("don\u{2019}t", "don't"),
            ("مُحَمَّد", "محمد"),
            ("\u{2764}\u{fe0f}", "\u{2764}"),
        ] {
            assert!(Words::new(one).are_in(other), "{one} in {other}");
            assert!(Words::new(other).are_in(one), "{other} in {one}");
        }
    }

    #[test]
    fn other_words_stay_apart() {
        for (query, text) in [
            ("か", "が"),
            ("보", "복"),
            ("นี้", "น"),
            ("कुल", "कल"),
            ("\u{301}", "é"),
            ("one two", "one"),
        ] {
            assert!(!Words::new(query).are_in(text), "{query} in {text}");
        }
    }

    proptest! {
        #[test]
        fn all_normal_forms_of_a_text_match(text in "x\\PC{0,12}") {
            let forms: [String; 4] = [text.nfc().collect(), text.nfd().collect(), text.nfkc().collect(), text.nfkd().collect()];
            for form in forms {
                prop_assert!(Words::new(&text).are_in(&form));
            }
        }
    }
}
