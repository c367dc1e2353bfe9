//! The rights that keys, tokens and grants can give.

use std::ops::BitOr;

use serde::Deserialize;
use serde::Serialize;

/// A permission. The discriminants are the bits stored in the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Right {
    /// Read messages, lists, jobs and live streams
    Read = 1,
    /// Post messages, and cancel own jobs and scheduled messages
    Write = 2,
    /// Create servers and channels, grant, ban, and operate the cluster; includes read and write
    Manage = 4,
    /// Post under any username
    Impersonate = 8,
    /// Create channels, and manage them
    Create = 16,
    /// Claim the jobs of worker agents, with their context
    Work = 32,
}

impl Right {
    pub const ALL: [Right; 6] = [
        Right::Read,
        Right::Write,
        Right::Manage,
        Right::Impersonate,
        Right::Create,
        Right::Work,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Right::Read => "read",
            Right::Write => "write",
            Right::Manage => "manage",
            Right::Impersonate => "impersonate",
            Right::Create => "create",
            Right::Work => "work",
        }
    }
}

/// A bit set of rights.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rights(pub u8);

impl Rights {
    pub fn allow(self, right: Right) -> bool {
        let is_included = matches!(
            right,
            Right::Read | Right::Write | Right::Create | Right::Work
        );
        self.names(right) || is_included && self.names(Right::Manage)
    }

    /// Returns those of `rights` that this set allows.
    pub fn only(self, rights: &[Right]) -> Rights {
        rights
            .iter()
            .copied()
            .filter(|right| self.allow(*right))
            .collect()
    }

    /// Returns the rights that are set explicitly, without those that `Manage` implies.
    pub fn named(self) -> Vec<Right> {
        Right::ALL
            .into_iter()
            .filter(|right| self.names(*right))
            .collect()
    }

    fn names(self, right: Right) -> bool {
        self.0 & right as u8 != 0
    }
}

impl FromIterator<Right> for Rights {
    fn from_iter<I: IntoIterator<Item = Right>>(rights: I) -> Rights {
        Rights(rights.into_iter().fold(0, |bits, right| bits | right as u8))
    }
}

impl BitOr for Rights {
    type Output = Rights;

    fn bitor(self, other: Rights) -> Rights {
        Rights(self.0 | other.0)
    }
}
