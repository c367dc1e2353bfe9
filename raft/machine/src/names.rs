//! Validated string types for names, message bodies and idempotency keys.
//!
//! Input is validated once, by `parse`. Server and channel names are trimmed and normalized to Unicode NFC,
//! because users tell servers and channels apart by name. All other strings are stored and shown as sent, and
//! idempotency keys are scoped to the exact bytes of a username. Names are measured in Unicode code points,
//! as the API specifies; bodies and keys are measured in bytes.
//!
//! Invariant: every value of these types is within the limits below. Each error message is a sentence that
//! tells the client what to change.

use std::fmt;
use std::sync::Arc;

use thiserror::Error;
use unicode_normalization::UnicodeNormalization as _;

/// The maximum number of code points in a server or channel name.
pub const NAME_CHARS_MAX: usize = 100;
/// The maximum number of code points in a username that a client chooses itself.
pub const USERNAME_CHARS_MAX: usize = 64;
/// The maximum number of code points in a username from a token. It is OpenID Connect's limit for `sub`.
pub const SUBJECT_CHARS_MAX: usize = 255;
/// The maximum size of an idempotency key. Every post with a key hashes it.
pub const KEY_BYTES_MAX: usize = 255;
/// The maximum size of an agent name.
pub const AGENT_BYTES_MAX: usize = 32;
/// The maximum size of a reaction's key. The longest emoji sequences take 35 bytes.
pub const REACTION_BYTES_MAX: usize = 64;

/// A validation error. In each variant, `what` is the subject of the error message, such as "A username".
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NameError {
    /// The string has too few or too many code points.
    #[error("{what} must have {min} to {max} characters, but this one has {found}.")]
    Characters {
        what: &'static str,
        min: usize,
        max: usize,
        found: usize,
    },
    /// The string has too few or too many bytes.
    #[error("{what} must have {min} to {max} bytes, but this one has {found}.")]
    Bytes {
        what: &'static str,
        min: usize,
        max: usize,
        found: usize,
    },
    /// The string contains a control character, such as a line break, tab or NUL.
    #[error("{what} must not contain control characters such as line breaks, tabs or NUL.")]
    Control { what: &'static str },
    /// The string is not a valid agent name.
    #[error(
        "An agent's name must have 1 to {AGENT_BYTES_MAX} characters, start with a letter, and contain only \
         lower-case letters a to z, digits, \"-\" and \"_\"."
    )]
    Agent,
    /// The string has no visible character.
    #[error("{what} must not be blank: write at least one visible character.")]
    Blank { what: &'static str },
}

/// The name of a server: 1 to 100 code points without control characters.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServerName(String);

/// The name of a channel: 1 to 100 code points without control characters.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChannelName(String);

/// A username: 1 to 255 code points of any kind. Control characters are allowed, because the front end accepts
/// any name and all our outputs escape them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Username(Box<str>);

/// The name by which users invoke an agent: 1 to 32 lower-case letters, digits, `-` and `_`, starting with a
/// letter.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AgentName(String);

/// A message body: not blank, and within the cluster's size limit.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MessageBody(Arc<str>);

/// An idempotency key: 1 to 255 bytes of UTF-8 without control characters.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IdempotencyKey(String);

impl ServerName {
    /// Normalizes and validates a server name.
    ///
    /// # Errors
    /// [`NameError::Characters`], [`NameError::Control`] or [`NameError::Blank`].
    pub fn parse(text: impl AsRef<str>) -> Result<Self, NameError> {
        Self::parse_with_min(text.as_ref(), 1)
    }

    /// Like [`Self::parse`], for a new name, which needs at least `chars_min` code points.
    ///
    /// # Errors
    /// Those of [`Self::parse`].
    pub fn parse_with_min(text: &str, chars_min: usize) -> Result<Self, NameError> {
        parse_name("A server name", text, chars_min).map(Self)
    }
}

impl ChannelName {
    /// Normalizes and validates a channel name.
    ///
    /// # Errors
    /// [`NameError::Characters`], [`NameError::Control`] or [`NameError::Blank`].
    pub fn parse(text: impl AsRef<str>) -> Result<Self, NameError> {
        Self::parse_with_min(text.as_ref(), 1)
    }

    /// Like [`Self::parse`], for a new name, which needs at least `chars_min` code points.
    ///
    /// # Errors
    /// Those of [`Self::parse`].
    pub fn parse_with_min(text: &str, chars_min: usize) -> Result<Self, NameError> {
        parse_name("A channel name", text, chars_min).map(Self)
    }
}

impl Username {
    /// Validates a username that may come from a token.
    ///
    /// # Errors
    /// [`NameError::Characters`].
    pub fn parse_subject(text: impl Into<String>) -> Result<Self, NameError> {
        let text = text.into();
        check_char_count("A username", &text, 1, SUBJECT_CHARS_MAX)?;
        Ok(Self(text.into()))
    }

    /// Whether only a token can have this name, because of its length.
    #[must_use]
    pub fn is_long(&self) -> bool {
        self.0.len() > USERNAME_CHARS_MAX && self.0.chars().count() > USERNAME_CHARS_MAX
    }

    /// Validates a username that a client has chosen itself.
    ///
    /// # Errors
    /// [`NameError::Characters`].
    pub fn parse(text: impl Into<String>) -> Result<Self, NameError> {
        let text = text.into();
        check_char_count("A username", &text, 1, USERNAME_CHARS_MAX)?;
        Ok(Self(text.into()))
    }
}

impl AgentName {
    /// Validates an agent name.
    ///
    /// # Errors
    /// [`NameError::Agent`].
    pub fn parse(text: impl Into<String>) -> Result<Self, NameError> {
        let text = text.into();
        let fits = (1..=AGENT_BYTES_MAX).contains(&text.len())
            && text.starts_with(|first: char| first.is_ascii_lowercase())
            && text
                .bytes()
                .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_'));
        match fits {
            true => Ok(Self(text)),
            false => Err(NameError::Agent),
        }
    }
}

impl MessageBody {
    /// Validates a message body of at most `bytes_max` bytes.
    ///
    /// # Errors
    /// [`NameError::Bytes`] if the body is empty or too long, or [`NameError::Blank`] if it is only white
    /// space.
    pub fn parse(
        text: impl AsRef<str> + Into<Arc<str>>,
        bytes_max: usize,
    ) -> Result<Self, NameError> {
        bytes("A message", text.as_ref(), bytes_max)?;
        if text.as_ref().trim().is_empty() {
            return Err(NameError::Blank { what: "A message" });
        }
        Ok(Self(text.into()))
    }

    /// Like [`MessageBody::parse`], but accepts empty and blank text, for a message that has data or is streamed.
    ///
    /// # Errors
    /// If the text is too long.
    pub fn parse_optional(text: &str, bytes_max: usize) -> Result<Self, NameError> {
        if !text.is_empty() {
            bytes("A message", text, bytes_max)?;
        }
        Ok(Self(text.into()))
    }
}

/// The key of a reaction, such as an emoji or a short name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReactionKey(String);

impl ReactionKey {
    /// Validates a key. Keys are compared byte by byte.
    ///
    /// # Errors
    /// If the key is blank, too long, or has control characters.
    pub fn parse(text: impl Into<String>) -> Result<Self, NameError> {
        let (what, text) = ("A reaction", text.into());
        bytes(what, &text, REACTION_BYTES_MAX)?;
        reject_control_chars(what, &text)?;
        match text.chars().all(is_invisible) {
            true => Err(NameError::Blank { what }),
            false => Ok(Self(text)),
        }
    }
}

impl IdempotencyKey {
    /// Validates an idempotency key from an HTTP header, or a nonce from a WebSocket frame.
    ///
    /// # Errors
    /// [`NameError::Bytes`] or [`NameError::Control`].
    pub fn parse(text: impl Into<String>) -> Result<Self, NameError> {
        let text = text.into();
        bytes("An idempotency key", &text, KEY_BYTES_MAX)?;
        reject_control_chars("An idempotency key", &text)?;
        Ok(Self(text))
    }
}

/// Implements `as_str`, `AsRef<str>`, `Display` and `Debug` for the string types.
macro_rules! impl_string_traits {
    ($($name:ident),+) => {$(
        impl $name {
            /// Returns the validated string.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        // Escapes the string, so that a name cannot forge a log line.
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }
    )+};
}

impl_string_traits!(
    ServerName,
    ChannelName,
    Username,
    AgentName,
    MessageBody,
    ReactionKey,
    IdempotencyKey
);

fn parse_name(what: &'static str, text: &str, chars_min: usize) -> Result<String, NameError> {
    let text: String = text.trim().nfc().collect();
    check_char_count(what, &text, chars_min, NAME_CHARS_MAX)?;
    reject_control_chars(what, &text)?;
    if text.chars().all(is_invisible) {
        return Err(NameError::Blank { what });
    }
    Ok(text)
}

/// Returns whether a character is white space, the blank Braille pattern, or a Unicode
/// `Default_Ignorable_Code_Point`, such as a joiner, direction mark or filler.
fn is_invisible(char: char) -> bool {
    char.is_whitespace()
        || matches!(
            char,
            '\u{ad}'
                | '\u{34f}'
                | '\u{61c}'
                | '\u{115f}'..='\u{1160}'
                | '\u{17b4}'..='\u{17b5}'
                | '\u{180b}'..='\u{180f}'
                | '\u{200b}'..='\u{200f}'
                | '\u{202a}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}'
                | '\u{2800}'
                | '\u{3164}'
                | '\u{fe00}'..='\u{fe0f}'
                | '\u{feff}'
                | '\u{ffa0}'
                | '\u{fff0}'..='\u{fff8}'
                | '\u{1bca0}'..='\u{1bca3}'
                | '\u{1d173}'..='\u{1d17a}'
                | '\u{e0000}'..='\u{e0fff}'
        )
}

fn reject_control_chars(what: &'static str, text: &str) -> Result<(), NameError> {
    if text.chars().any(char::is_control) {
        return Err(NameError::Control { what });
    }
    Ok(())
}

fn check_char_count(
    what: &'static str,
    text: &str,
    min: usize,
    max: usize,
) -> Result<(), NameError> {
    let found = text.chars().count();
    if (min..=max).contains(&found) {
        return Ok(());
    }
    Err(NameError::Characters {
        what,
        min,
        max,
        found,
    })
}

fn bytes(what: &'static str, text: &str, max: usize) -> Result<(), NameError> {
    let found = text.len();
    if (1..=max).contains(&found) {
        return Ok(());
    }
    Err(NameError::Bytes {
        what,
        min: 1,
        max,
        found,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// One, two, three and four bytes each: code points count, bytes do not.
    const LETTERS: [&str; 4] = ["a", "é", "話", "🦀"];

    #[test]
    fn names_are_counted_in_code_points() {
        for letter in LETTERS {
            for (count, fits) in [(0, false), (1, true), (100, true), (101, false)] {
                let text = letter.repeat(count);
                assert_eq!(
                    ServerName::parse(&*text).is_ok(),
                    fits,
                    "{letter} x {count}"
                );
                assert_eq!(
                    ChannelName::parse(&*text).is_ok(),
                    fits,
                    "{letter} x {count}"
                );
            }
            for (count, fits) in [(0, false), (1, true), (64, true), (65, false)] {
                let text = letter.repeat(count);
                assert_eq!(Username::parse(&*text).is_ok(), fits, "{letter} x {count}");
            }
        }
    }

    #[test]
    fn what_looks_alike_is_called_alike() {
        for text in [" caf\u{e9}", "cafe\u{301}\u{3000}", "\tcaf\u{e9}\r\n"] {
            assert_eq!(ServerName::parse(text).unwrap().as_str(), "caf\u{e9}");
            assert_eq!(ChannelName::parse(text).unwrap().as_str(), "caf\u{e9}");
        }
        assert_eq!(ServerName::parse("a b  c").unwrap().as_str(), "a b  c");
        assert!(ServerName::parse_with_min(" ab ", 3).is_err());
        assert_eq!(Username::parse(" a ").unwrap().as_str(), " a ");
        assert_eq!(MessageBody::parse(" a\n", 3).unwrap().as_str(), " a\n");
    }

    #[test]
    fn a_name_can_be_seen() {
        let blank = Err(NameError::Blank {
            what: "A server name",
        });
        for text in ["\u{200b}\u{200b}\u{200b}", "\u{3164} \u{3164}"] {
            assert_eq!(ServerName::parse(text), blank);
        }
        assert!(ServerName::parse("   ").is_err());
        let family = "\u{1f469}\u{200d}\u{1f467}";
        assert_eq!(ServerName::parse(family).unwrap().as_str(), family);
    }

    #[test]
    fn control_characters_are_refused_in_names_only() {
        for control in ['\0', '\n', '\t', '\r', '\u{7f}', '\u{85}', '\u{1b}'] {
            let text = format!("abc{control}d");
            assert_eq!(
                ServerName::parse(&*text),
                Err(NameError::Control {
                    what: "A server name"
                })
            );
            assert!(ChannelName::parse(&*text).is_err());
            assert!(Username::parse(&*text).is_ok());
            assert!(MessageBody::parse(&*text, 100).is_ok());
        }
    }

    #[test]
    fn bodies_have_a_limit_in_bytes_and_are_not_blank() {
        assert!(MessageBody::parse("é", 2).is_ok());
        assert!(MessageBody::parse("é", 1).is_err());
        assert!(MessageBody::parse("", 10).is_err());
        for blank in [" ", "\n", "\t \r\n", "\u{a0}\u{2003}", "\u{3000}"] {
            assert_eq!(
                MessageBody::parse(blank, 100),
                Err(NameError::Blank { what: "A message" })
            );
        }
        let most = "x".repeat(16_384);
        assert!(MessageBody::parse(&*most, 16_384).is_ok());
        assert!(MessageBody::parse(most + "x", 16_384).is_err());
    }

    #[test]
    fn keys_are_bytes_without_control_characters() {
        for good in ["k", "~!\"#", "a b", "é", &"x".repeat(255)] {
            assert!(IdempotencyKey::parse(good).is_ok(), "{good}");
        }
        for bad in ["", "a\0", "\n", &"x".repeat(256)] {
            assert!(IdempotencyKey::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn agents_are_called_by_words_that_can_follow_a_slash() {
        for good in ["a", "ask", "gpt-4_1", &"x".repeat(32)] {
            assert_eq!(AgentName::parse(good).unwrap().as_str(), good);
        }
        for bad in ["", "Ask", "1a", "-a", "a b", "a/b", "é", &"x".repeat(33)] {
            assert_eq!(AgentName::parse(bad), Err(NameError::Agent), "{bad}");
        }
    }

    #[test]
    fn errors_are_sentences() {
        let check = |error: NameError, text: &str| assert_eq!(error.to_string(), text);
        check(
            ServerName::parse_with_min("ab", 3).unwrap_err(),
            "A server name must have 3 to 100 characters, but this one has 2.",
        );
        check(
            ChannelName::parse("a\0bc").unwrap_err(),
            "A channel name must not contain control characters such as line breaks, tabs or NUL.",
        );
        check(
            MessageBody::parse("abc", 2).unwrap_err(),
            "A message must have 1 to 2 bytes, but this one has 3.",
        );
        check(
            MessageBody::parse(" ", 2).unwrap_err(),
            "A message must not be blank: write at least one visible character.",
        );
        check(
            IdempotencyKey::parse("a\nb").unwrap_err(),
            "An idempotency key must not contain control characters such as line breaks, tabs or NUL.",
        );
    }

    #[test]
    fn debug_escapes() {
        assert_eq!(
            format!("{:?}", Username::parse("a\nb").unwrap()),
            "\"a\\nb\""
        );
    }

    proptest! {
        #[test]
        fn what_is_accepted_is_kept_as_it_was(text in ".{0,120}") {
            let count = text.chars().count();
            if let Ok(name) = ServerName::parse(&*text) {
                prop_assert!((1..=100).contains(&name.as_str().chars().count()));
                prop_assert_eq!(ServerName::parse(&name), Ok(name.clone()));
            }
            prop_assert_eq!(Username::parse(&*text).is_ok(), (1..=64).contains(&count));
            if let Ok(body) = MessageBody::parse(&*text, 200) {
                prop_assert_eq!(body.as_str(), text);
            }
        }
    }
}
