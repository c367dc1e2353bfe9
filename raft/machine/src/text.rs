//! Zero-copy strings for the fields of a message.
//!
//! Invariant: a [`Text`] is valid UTF-8. It is validated on creation and is immutable.

use std::fmt;
use std::ops::Deref;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use bytes::Bytes;

/// A UTF-8 string that shares the memory of its log entry. Cloning increments a reference count. The whole
/// entry stays in memory until its last `Text` is dropped.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Text(Bytes);

impl Text {
    /// Wraps `text`, which must be a subslice of `entry`, without copying it.
    pub(super) fn within(entry: &Bytes, text: &str) -> Self {
        Self(entry.slice_ref(text.as_bytes()))
    }

    /// Converts bytes to text without copying them.
    ///
    /// # Errors
    /// If the bytes are not valid UTF-8.
    pub fn from_utf8(bytes: Bytes) -> Result<Self, std::str::Utf8Error> {
        std::str::from_utf8(&bytes)?;
        Ok(Self(bytes))
    }

    /// Returns the text as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        // The workspace forbids `unsafe`, so each call validates again. That takes a few nanoseconds per
        // message.
        simdutf8::basic::from_utf8(&self.0).expect("validated on creation")
    }

    /// Returns the shared bytes, which can be written out without a copy.
    #[must_use]
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }
}

/// A text has the same encoding as a string.
impl Encode for Text {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.0[..].encode(encoder)
    }
}

impl<Context> Decode<Context> for Text {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        String::decode(decoder).map(Text::from)
    }
}

bincode::impl_borrow_decode!(Text);

impl Deref for Text {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl AsRef<str> for Text {
    fn as_ref(&self) -> &str {
        self.as_str()
    }
}

impl From<String> for Text {
    fn from(text: String) -> Self {
        Self(text.into_bytes().into())
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Self {
        Self(Bytes::copy_from_slice(text.as_bytes()))
    }
}

impl PartialEq<str> for Text {
    fn eq(&self, other: &str) -> bool {
        self.0 == other.as_bytes()
    }
}

impl PartialEq<&str> for Text {
    fn eq(&self, other: &&str) -> bool {
        self.0 == other.as_bytes()
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_text_shares_the_entry() {
        let entry = Bytes::from("before wörld after");
        let within = std::str::from_utf8(&entry).unwrap().get(7..13).unwrap();
        let text = Text::within(&entry, within);
        assert_eq!(text, "wörld");
        assert_eq!(text.as_bytes().as_ptr(), entry[7..].as_ptr());
        assert_eq!(Text::within(&entry, &within[1..1]), "");
    }

    proptest! {
        #[test]
        fn only_utf8(bytes in proptest::collection::vec(any::<u8>(), 0..8)) {
            let expected = String::from_utf8(bytes.clone());
            match Text::from_utf8(bytes.into()) {
                Ok(text) => prop_assert_eq!(text.as_str(), expected.unwrap()),
                Err(_) => prop_assert!(expected.is_err()),
            }
        }

        #[test]
        fn like_the_string_it_came_from(string: String) {
            let text = Text::from(string.clone());
            prop_assert_eq!(&text, &Text::from(&*string));
            prop_assert_eq!(format!("{text} {text:?}"), format!("{string} {string:?}"));
            prop_assert_eq!(text, &*string);
        }
    }
}
