//! Positions, which order a channel's messages and changes.

use std::fmt;
use std::str::FromStr;

use bincode::{Decode, Encode};

/// The position of a message or a change. Message 7 is at `7`, and the third change after it is at `7.3`.
/// The default, `0`, precedes everything.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Pos {
    /// The `seq` of the last message at or before this position.
    pub seq: u64,
    /// The number of changes since that message.
    pub change: u64,
}

/// The error for text that is not a position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a position is a seq, or a seq and a change number, such as \"7\" or \"7.3\"")]
pub struct PosError;

impl Pos {
    /// Returns the position of a message.
    #[must_use]
    pub const fn of(seq: u64) -> Pos {
        Pos { seq, change: 0 }
    }

    #[must_use]
    pub fn next_change(self) -> Pos {
        Pos {
            seq: self.seq,
            change: self.change.saturating_add(1),
        }
    }
}

impl fmt::Display for Pos {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.change {
            0 => write!(f, "{}", self.seq),
            change => write!(f, "{}.{change}", self.seq),
        }
    }
}

impl FromStr for Pos {
    type Err = PosError;

    fn from_str(text: &str) -> Result<Pos, PosError> {
        // `u64::from_str` alone would accept a plus sign.
        let number = |digits: &str| match digits.bytes().all(|byte| byte.is_ascii_digit()) {
            true => digits.parse().map_err(|_| PosError),
            false => Err(PosError),
        };
        let (seq, change) = text.split_once('.').unwrap_or((text, "0"));
        Ok(Pos {
            seq: number(seq)?,
            change: number(change)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn positions_compare_as_pairs_of_integers() {
        let sorted =
            ["0", "0.1", "3", "3.9", "3.10", "4", "10"].map(|text| text.parse::<Pos>().unwrap());
        assert!(sorted.is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn malformed_positions_are_rejected() {
        for text in [
            "",
            ".",
            "7.",
            ".3",
            "7.3.1",
            "+7",
            "7.+3",
            "-1",
            " 7",
            "7e1",
            "18446744073709551616",
        ] {
            assert_eq!(text.parse::<Pos>(), Err(PosError), "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn text_round_trips(seq: u64, change in prop_oneof![Just(0), any::<u64>()]) {
            let pos = Pos { seq, change };
            prop_assert_eq!(pos.to_string().parse(), Ok(pos));
        }
    }
}
