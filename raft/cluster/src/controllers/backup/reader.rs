//! Turns replicas into segments, one piece at a time. Blocks on disk I/O.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use accord_storage::Chunks;
use accord_storage::GroupId;
use accord_storage::HeldData;
use accord_storage::Snapshot;
use accord_transport::Rejection;

use super::Position;
use super::frame;
use super::frame::Frame;
use super::frame::Header;
use super::wire::Item;
use crate::groups::Groups;

/// The size at which a piece ends. It is small enough not to delay a link's other responses for long.
const PIECE_BYTES: usize = 256 << 10;
const GONE: &str = "its replica has moved or was deleted";

pub(super) struct Reader {
    groups: Arc<Groups>,
    items: VecDeque<Item>,
    segment: Option<Segment>,
}

/// The rest of the segment in progress.
struct Segment {
    group: u64,
    snapshot: Snapshot,
    entries: Range<u64>,
    chunks: Option<Chunks>,
}

impl Reader {
    pub(super) fn new(groups: Arc<Groups>, items: Vec<Item>) -> Reader {
        Reader {
            groups,
            items: items.into(),
            segment: None,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.segment.is_none() && self.items.is_empty()
    }

    /// Appends frames to `piece`, until it is full or a group fails. The next call continues after that group.
    pub(super) fn fill(&mut self, piece: &mut Vec<u8>) -> Result<(), (u64, Rejection)> {
        while piece.len() < PIECE_BYTES {
            if let Some(mut segment) = self.segment.take() {
                let frame = segment.next_frame();
                let frame = frame.map_err(|error| (segment.group, error))?;
                frame.encode(piece);
                self.segment = (frame != Frame::End).then_some(segment);
            } else if let Some(item) = self.items.pop_front() {
                let begun = begin(&self.groups, item).map_err(|error| (item.group, error))?;
                if let Some((header, segment)) = begun {
                    Frame::Header(header).encode(piece);
                    self.segment = Some(segment);
                }
            } else {
                break;
            }
        }
        Ok(())
    }
}

/// Returns `None` if the backup needs no segment, because the group has not changed.
fn begin(groups: &Groups, item: Item) -> Result<Option<(Header, Segment)>, Rejection> {
    let snapshot = groups.whole_replica(GroupId(item.group));
    let snapshot = snapshot.map_err(Rejection::of)?.ok_or(GONE)?;
    let position = Position::new(item.history, snapshot.applied());
    if position.length < item.length_min.unwrap_or(1) {
        return Err(GONE.into());
    }
    if item.after == Some(position) && !item.needs_base {
        return Ok(None);
    }
    let first = match item.after {
        Some(after) if continues(&snapshot, position, after)? => Some(after.length),
        Some(_) | None => None,
    };
    let header = Header {
        group: item.group,
        position,
        has_entries: first.is_some(),
        has_base: item.needs_base || first.is_none(),
        is_deleted: false,
    };
    let segment = Segment {
        group: item.group,
        entries: first.unwrap_or(position.length)..position.length,
        chunks: header
            .has_base
            .then(|| snapshot.chunks(HeldData::default(), PIECE_BYTES)),
        snapshot,
    };
    Ok(Some((header, segment)))
}

/// Whether the snapshot, which ends at `end`, has all entries after `after` as they were committed.
fn continues(snapshot: &Snapshot, end: Position, after: Position) -> Result<bool, Rejection> {
    if after == end {
        return Ok(true);
    }
    let intact_from = snapshot.intact_from().map_err(Rejection::of)?;
    if after.history != end.history || !(intact_from..end.length).contains(&after.length) {
        return Ok(false);
    }
    // A cluster whose disks were all rolled back has the same era, but usually another term at this index.
    let Some(last) = after.last() else {
        return Ok(true);
    };
    let stored = snapshot.entry(last.index).map_err(Rejection::of)?;
    Ok(stored.is_none_or(|entry| entry.log_id == last))
}

impl Segment {
    fn next_frame(&mut self) -> Result<Frame, Rejection> {
        let mut body = Vec::new();
        while body.len() < PIECE_BYTES
            && let Some(index) = self.entries.next()
        {
            let entry = self.snapshot.entry(index).map_err(Rejection::of)?;
            frame::put_entry(&mut body, &entry.ok_or("a log entry is missing")?);
        }
        if !body.is_empty() {
            return Ok(Frame::Entries(body.into()));
        }
        let chunk = self.chunks.as_mut().and_then(Iterator::next).transpose();
        Ok(chunk
            .map_err(Rejection::of)?
            .map_or(Frame::End, Frame::Chunk))
    }
}
