//! The requests with which the nodes agree on the copy from which a group continues.

use accord_machine::directory::CHECKED_LEVEL;
use accord_transport::NodeId;
use bincode::Decode;
use bincode::Encode;

use crate::rpc::Request;
use crate::rpc::format::Bincode;
use crate::witness::era::Era;
use crate::witness::stamp::Stamp;

/// The decoding limit. Every body has a small, fixed number of fields.
const BYTES_MAX: usize = 1 << 10;

/// Asks the recovery's source which copy of a group continues.
pub struct ChooseCopy;

impl Request for ChooseCopy {
    const KIND: u8 = 43;
    const LEVEL: u32 = CHECKED_LEVEL;
    type Body = Bincode<Question, BYTES_MAX>;
    type Response = Bincode<Chosen, BYTES_MAX>;
}

/// Asks a node for the position of its old copy of a group.
pub struct OfferCopy;

impl Request for OfferCopy {
    const KIND: u8 = 44;
    const LEVEL: u32 = CHECKED_LEVEL;
    type Body = Bincode<Survey, BYTES_MAX>;
    type Response = Bincode<Offer, BYTES_MAX>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Question {
    pub group: u64,
    /// The sender was chosen, but cannot read its copy and has imported nothing.
    pub(crate) withdraws: bool,
}

/// The node whose old copy continues, or `None` if the source's own does.
pub(crate) type Chosen = Option<NodeId>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Survey {
    pub group: u64,
    pub(crate) subject: Subject,
    /// The source's replica, which a copy must continue.
    pub(crate) basis: Option<Basis>,
}

/// The meaning of a group id, which can differ between the directories of two eras.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Subject {
    /// The nodes rejoin by the source's roster, so a directory with another one cannot continue.
    Directory {
        roster_revision: u64,
    },
    Channel([u8; 16]),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Basis {
    pub era: Era,
    pub applied: Option<Stamp>,
    pub last: Option<Stamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Offer {
    Nothing,
    Copy(Rank),
    /// The group may already have run in this era, so no old copy can be used.
    TooLate,
}

/// The end of a copy's log. The greatest is the most advanced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Rank {
    pub era: Era,
    pub term: u64,
    pub index: u64,
}
