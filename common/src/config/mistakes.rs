//! Clear error messages for common mistakes in a TOML file: typographic quotes and spaces from a word
//! processor or web page, the wrong encoding, or a missing bracket.

/// Decodes a file as UTF-8.
///
/// # Errors
/// Returns a line number and advice if the file is not UTF-8.
pub fn decode(bytes: Vec<u8>) -> Result<String, (usize, &'static str)> {
    // UTF-16 without a byte order mark is recognizable by its zero bytes.
    if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") || bytes.contains(&0) {
        return Err((1, "this is UTF-16 text: save it as UTF-8"));
    }
    String::from_utf8(bytes).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.iter().filter(|byte| **byte == b'\n').count() + 1;
        (line, "this line is not UTF-8: save the file as UTF-8")
    })
}

/// Returns a clearer version of the parser's `message` for the error at `column` of `line`, if there is one.
/// The result quotes only the line's key, never its value.
pub fn explain(line: &str, column: usize, message: String) -> String {
    let at_column = line.chars().nth(column - 1);
    // The parser reports a string that ends in a typographic quote as unterminated, so check the last
    // character too.
    let is_open = message.contains("basic string") || message.contains("literal string");
    let last = line.trim_end().chars().next_back().filter(|_| is_open);
    let suspects = [at_column, last].into_iter().flatten();
    let mut troubles = suspects.filter_map(|c| Some((c, lookalike_advice(c)?)));
    if let Some((c, lookalike_advice)) = troubles.next() {
        let key = line.split_once('=').map_or("", |(key, _)| key.trim());
        let is_key = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
        let place = match !key.is_empty() && key.chars().all(is_key) {
            true => format!("{key}: "),
            false => String::new(),
        };
        let code = u32::from(c);
        return format!("{place}the character U+{code:04X} {lookalike_advice}");
    }
    let begins = |text: &str| line.trim_start().starts_with(text);
    for (applies, instead) in [
        (
            begins("```"),
            "``` is a Markdown code fence: delete this line",
        ),
        (
            begins("[") && !begins("[[") && message.ends_with("expected a sequence"),
            "this section can repeat: write two brackets, as in [[node]]",
        ),
        (
            message.starts_with("invalid float") || message.starts_with("invalid integer"),
            "this is not a number; a string needs quotes, \"…\"",
        ),
    ] {
        if applies {
            return instead.to_owned();
        }
    }
    ["usize", "u64", "u32"]
        .iter()
        .fold(message, |message, kind| {
            message.replace(&format!("expected {kind}"), "expected a whole number")
        })
}

/// Returns advice for a character that is invisible or looks like an ASCII character.
fn lookalike_advice(c: char) -> Option<&'static str> {
    match c {
        '“' | '”' | '„' | '‟' | '«' | '»' | '＂' => {
            Some("only looks like \": type it again")
        }
        '‘' | '’' | '‚' | '‛' | '´' | '＇' => Some("only looks like ': type it again"),
        '\u{2010}'..='\u{2015}' | '−' => Some("only looks like -: type it again"),
        '＝' => Some("only looks like =: type it again"),
        '\u{200b}'..='\u{200d}' | '\u{2060}' | '\u{feff}' => Some("is invisible: delete it"),
        _ if c.is_ascii() || !c.is_whitespace() => None,
        _ => Some("only looks like a space: type it again"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::file::File;

    #[track_caller]
    fn check(text: &str, says: &str) {
        let error = File::parse(text, "test.toml").unwrap_err().to_string();
        assert!(error.ends_with(says), "{error}");
    }

    #[test]
    fn what_only_looks_right_is_named_with_its_line_and_key() {
        for (line, says) in [
            (
                "name = “a”",
                "column 8: name: the character U+201C only looks like \": type it again",
            ),
            ("name = \"a”", "U+201D only looks like \": type it again"),
            ("name = „a“ # x", "U+201E only looks like \": type it again"),
            (
                "\u{a0}name = \"a\"",
                "U+00A0 only looks like a space: type it again",
            ),
            (
                "name =\u{a0}\"a\"",
                "U+00A0 only looks like a space: type it again",
            ),
            (
                "name\u{200b} = \"a\"",
                "line 2, column 5: the character U+200B is invisible: delete it",
            ),
        ] {
            check(&format!("[cluster]\n{line}"), says);
        }
    }

    #[test]
    fn common_slips_have_words_of_their_own() {
        for (text, says) in [
            ("```toml\n[cluster]", "code fence: delete this line"),
            (
                "[node]\nid = 1",
                "line 1, column 1: this section can repeat: write two brackets, as in [[node]]",
            ),
            (
                "[cluster]\nname = 127.0.0.1",
                "a string needs quotes, \"…\"",
            ),
            (
                "[cluster]\nreplication = \"3\"",
                "invalid type: string, expected a whole number",
            ),
            (
                "[limits]\nsockets_max = 50.000",
                "floating point, expected a whole number",
            ),
            // What stands in a text is nobody's mistake.
            (
                "[cluster]\nname = \"a’b\" c",
                "unexpected key or value, expected newline, `#`",
            ),
        ] {
            check(text, says);
        }
    }

    #[test]
    fn other_encodings_are_named() {
        assert_eq!(decode("ü\n".into()).as_deref(), Ok("ü\n"));
        let utf_16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for text in ["\u{feff}[cluster]", "[cluster]"] {
            let (line, reason) = decode(utf_16(text)).unwrap_err();
            assert!(line == 1 && reason.contains("UTF-16"), "{reason}");
        }
        let (line, reason) = decode(b"a\n\xfc".to_vec()).unwrap_err();
        assert!(line == 2 && reason.contains("not UTF-8"), "{reason}");
    }
}
