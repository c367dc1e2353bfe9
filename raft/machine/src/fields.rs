//! Tagged optional fields, with which a released command or row grows (docs/adr/0059).
//!
//! ```text
//! fields  field*
//! field   0xff | feature level u8 | tag u8 | value
//! ```
//!
//! Invariants:
//! - A field that has its default value takes no bytes, so the released encoding stays valid.
//! - An unknown, repeated or misordered field is an error, and so is an encoded default value.

#[cfg(any(test, feature = "fuzzing"))]
pub mod testing;
#[cfg(test)]
mod tests;

use bincode::Encode;
use bincode::de::Decoder;
use bincode::de::read::Reader as _;
use bincode::enc::Encoder;
use bincode::enc::write::Writer as _;
use bincode::error::{DecodeError, EncodeError};

use crate::codec::FIELD_MARKER;

/// The first feature level that has optional fields.
const LEVEL_MIN: u32 = 12;

/// Defines a struct of optional fields, to be added as a member to a command, a row, or a type within one.
///
/// ```text
/// optional_fields! {
///     pub struct BanFields {
///         [level 12, tag 1] expires_ms: Option<u64>,
///         [level 12, tag 2] may_read: bool,
///     }
/// }
/// ```
///
/// The byte after the member must never be `0xff`. So put it directly before a string, list, `Option`, `bool`, enum
/// or integer of at least 16 bits, or at the very end of a row or command. Never put it before an id, a `u8` or other
/// optional fields.
#[macro_export]
macro_rules! optional_fields {
    (
        $(#[$meta:meta])*
        $visibility:vis struct $name:ident $(<$life:lifetime>)? {
            $($(#[$field_meta:meta])* [level $level:expr, tag $tag:literal] $field:ident: $type:ty,)+
        }
    ) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Default, PartialEq, Eq)]
        $visibility struct $name $(<$life>)? {
            $($(#[$field_meta])* $visibility $field: $type,)+
        }

        const _: () = $crate::fields::Field::assert_ascending(&[$($crate::fields::Field::new($level, $tag),)+]);

        impl $(<$life>)? bincode::Encode for $name $(<$life>)? {
            fn encode<E: bincode::enc::Encoder>(&self, encoder: &mut E) -> Result<(), bincode::error::EncodeError> {
                $($crate::fields::Field::new($level, $tag).encode(&self.$field, encoder)?;)+
                Ok(())
            }
        }

        $crate::optional_fields!(@decode $name $($life)? { $($field: $crate::fields::Field::new($level, $tag),)+ });
    };
    (@decode $name:ident { $($field:ident: $header:expr,)+ }) => {
        impl<C> bincode::Decode<C> for $name {
            fn decode<D: bincode::de::Decoder<Context = C>>(
                decoder: &mut D,
            ) -> Result<Self, bincode::error::DecodeError> {
                let fields = Self { $($field: $header.decode(decoder, bincode::Decode::decode)?,)+ };
                $crate::fields::reject_unknown(decoder).map(|()| fields)
            }
        }

        bincode::impl_borrow_decode!($name);
    };
    (@decode $name:ident $life:lifetime { $($field:ident: $header:expr,)+ }) => {
        impl<'de: $life, $life, C> bincode::BorrowDecode<'de, C> for $name<$life> {
            fn borrow_decode<D: bincode::de::BorrowDecoder<'de, Context = C>>(
                decoder: &mut D,
            ) -> Result<Self, bincode::error::DecodeError> {
                let fields = Self { $($field: $header.decode(decoder, bincode::BorrowDecode::borrow_decode)?,)+ };
                $crate::fields::reject_unknown(decoder).map(|()| fields)
            }
        }
    };
}

/// The header of a field. Only the macro uses it.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub struct Field([u8; 3]);

impl Field {
    #[inline]
    pub const fn new(level: u32, tag: u8) -> Field {
        assert!(LEVEL_MIN <= level && level <= u8::MAX as u32);
        Field([FIELD_MARKER, level as u8, tag])
    }

    pub const fn assert_ascending(mut fields: &[Field]) {
        while let [Field([.., tag]), rest @ ..] = fields {
            if let [Field([.., next]), ..] = rest {
                assert!(*tag < *next, "the tags of optional fields must ascend");
            }
            fields = rest;
        }
    }

    pub fn encode<T: Encode + Default + PartialEq>(
        self,
        value: &T,
        encoder: &mut impl Encoder,
    ) -> Result<(), EncodeError> {
        if *value == T::default() {
            return Ok(());
        }
        // `codec::fields_level` needs the header in one write.
        encoder.writer().write(&self.0)?;
        value.encode(encoder)
    }

    /// Decodes the field if it comes next. The decoder must read from a slice, because other readers cannot peek.
    pub fn decode<T: Default + PartialEq, D: Decoder>(
        self,
        decoder: &mut D,
        decode_value: impl FnOnce(&mut D) -> Result<T, DecodeError>,
    ) -> Result<T, DecodeError> {
        if decoder.reader().peek_read(self.0.len()) != Some(&self.0) {
            return Ok(T::default());
        }
        decoder.reader().consume(self.0.len());
        let value = Some(decode_value(decoder)?).filter(|value| *value != T::default());
        value.ok_or(DecodeError::Other(
            "an optional field has its default value",
        ))
    }
}

/// Fails if another field follows the known ones.
#[doc(hidden)]
pub fn reject_unknown(decoder: &mut impl Decoder) -> Result<(), DecodeError> {
    match decoder.reader().peek_read(1) {
        Some([FIELD_MARKER]) => Err(DecodeError::Other("unknown optional field")),
        _ => Ok(()),
    }
}
