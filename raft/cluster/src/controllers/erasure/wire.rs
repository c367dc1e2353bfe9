//! The peer request of erasure, and its values. Pure.

use std::collections::BTreeMap;

use accord_machine::directory::CHANGES_LEVEL;
use accord_transport::NodeId;
use accord_transport::codec;
use accord_transport::codec::Malformed;
use bincode::Decode;
use bincode::Encode;

use crate::rpc::Request;
use crate::rpc::format::Bincode;
use crate::rpc::format::Raw;

pub(crate) use codec::encode;

/// More than the longest list of changed groups needs.
const BYTES_MAX: usize = 2 << 20;

/// Exchanges the progress of erasure, or lists the groups that have text to erase.
pub(crate) struct AskErasure;

impl Request for AskErasure {
    const KIND: u8 = 34;
    const LEVEL: u32 = CHANGES_LEVEL;
    type Body = Bincode<Question, BYTES_MAX>;
    type Response = Raw;
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Question {
    /// The response is the receiver's [`Report`].
    Report(Report),
    /// The response is [`Changes`].
    Changes(Option<Cursor>),
}

/// The number of each node's last erasure request. One counter per node needs no agreement on an order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Requests(BTreeMap<NodeId, u64>);

/// A node's progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Report {
    /// The process that made the report, and the report's number there.
    pub(super) version: (u64, u64),
    pub(super) requested: Requests,
    pub(super) completed: Requests,
    /// The number of groups with queued work.
    pub(super) groups: u64,
}

/// A node's progress, for operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ErasureStatus {
    /// The number of replicas whose files may hold removed text. At least 1 while `is_erasing`.
    pub pending: u64,
    /// Whether a requested erasure is unfinished.
    pub is_erasing: bool,
}

/// A place in one process's list of changed groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Cursor {
    pub(super) process: u64,
    pub(super) place: u64,
}

/// The groups in which a node has applied entries that leave text to erase.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Changes {
    /// The groups since the cursor, or `None` if the node cannot tell.
    pub(super) groups: Option<Vec<u64>>,
    pub(super) next: Cursor,
}

pub(crate) fn decode<T: Decode<()>>(bytes: &[u8]) -> Result<T, Malformed> {
    codec::decode::<_, BYTES_MAX>(bytes)
}

impl Requests {
    /// Adds a request. Its number is at least the time, so it is new even if the node has lost its disk.
    pub(super) fn add(&mut self, node: NodeId, now_ms: u64) {
        let number = self.0.entry(node).or_default();
        *number = now_ms.max(number.saturating_add(1));
    }

    pub(super) fn includes(&self, other: &Requests) -> bool {
        other
            .0
            .iter()
            .all(|(node, number)| self.0.get(node) >= Some(number))
    }

    /// Adds the requests of `other`. Returns whether any was new.
    pub(super) fn merge(&mut self, other: &Requests) -> bool {
        let is_new = !self.includes(other);
        for (node, number) in &other.0 {
            let known = self.0.entry(*node).or_default();
            *known = (*known).max(*number);
        }
        is_new
    }
}

impl Report {
    /// Returns the node's status, given requests that it may not know yet.
    pub(super) fn status(&self, requested: &Requests) -> ErasureStatus {
        let is_erasing = !self.completed.includes(requested);
        ErasureStatus {
            pending: self.groups.max(is_erasing.into()),
            is_erasing,
        }
    }

    pub(super) fn is_older_than(&self, other: &Report) -> bool {
        self.version.0 == other.version.0 && self.version.1 < other.version.1
    }

    pub(super) fn has_same_content(&self, other: &Report) -> bool {
        (&self.requested, &self.completed, self.groups)
            == (&other.requested, &other.completed, other.groups)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_pending_whatever_the_clock_of_its_node() {
        let mut requested = Requests::default();
        requested.add(1, 5_000);
        let report = Report {
            completed: requested.clone(),
            ..Report::default()
        };
        assert_eq!(report.status(&requested).pending, 0);
        for node in [1, 2] {
            let mut later = requested.clone();
            later.add(node, 4_000);
            assert_eq!(report.status(&later).pending, 1);
            assert!(requested.clone().merge(&later));
            assert!(!later.merge(&requested));
        }
    }
}
