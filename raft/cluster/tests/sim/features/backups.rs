//! Takes full and incremental backups as `accord backup create` does, and keeps them in memory.
//!
//! One backup runs at a time. After a failure or a crash, any node asks again for the groups that are not complete.

use std::collections::BTreeSet;
use std::rc::Rc;

use accord_raft::Node;
use accord_raft::backup::Begun;
use accord_raft::backup::Position;
use accord_raft::backup::Request;
use accord_raft::backup::Wanted;
use accord_raft::backup::frame::Frame;
use accord_raft::backup::frame::Header;
use accord_raft::machine::DIRECTORY;
use accord_raft::machine::directory::RecordBackup;
use accord_raft::sim::true_ms;
use accord_storage::sim::random;

use super::CHANNELS;
use super::channels;
use super::history::Span;
use super::is_active;
use super::note;
use crate::changes;
use crate::clients::pause;
use crate::world::Common;

/// The longest pause between two backups, and between a node's attempts to continue one.
const INTERVAL_MS_MAX: u64 = 5_000;
const RETRY_MS_MAX: u64 = 500;
/// One in this many backups is full, besides the first.
const FULL_ONE_IN: u64 = 4;

pub(super) struct Backup {
    /// The index in the history.
    pub number: usize,
    pub is_full: bool,
    pub begun: Begun,
    pub span: Span,
    /// The acknowledged head of each channel, and the acknowledged changes of the first, when the backup began.
    pub heads: [u64; CHANNELS],
    pub changes: changes::Acknowledged,
    pub segments: Vec<Segment>,
}

pub(super) struct Segment {
    pub header: Header,
    /// The frames after the header.
    pub frames: Vec<Frame>,
}

#[derive(Default)]
pub(super) struct Progress {
    next_ms: u64,
    running: Option<Running>,
}

struct Running {
    backup: Backup,
    /// The groups without a complete segment, by request. The last request is next.
    requests: Vec<BTreeSet<u64>>,
}

pub(super) async fn run(common: Rc<Common>, node: Node) {
    loop {
        pause(1 + random() % RETRY_MS_MAX).await;
        if is_active(&common, &node)
            && let Ok(mut progress) = common.features.backups.try_lock()
            && true_ms() >= progress.next_ms
        {
            advance(&common, &node, &mut progress).await;
        }
    }
}

/// Begins or continues a backup. Returns `None` after a failure.
async fn advance(common: &Common, node: &Node, progress: &mut Progress) -> Option<()> {
    if progress.running.is_none() {
        progress.running = Some(begin(common, node).await?);
    }
    let Running { backup, requests } = progress.running.as_mut()?;
    while let Some(groups) = requests.last_mut() {
        read(common, node, backup, groups).await?;
        requests.pop();
    }
    let mut backup = progress.running.take()?.backup;
    progress.next_ms = true_ms() + random() % INTERVAL_MS_MAX;
    let finish = RecordBackup::Finish(backup.begun.time_ms);
    let headers: Vec<Header> = backup.segments.iter().map(|it| it.header).collect();
    note(common, format_args!("backup {} {headers:?}", backup.number));
    {
        let history = &mut common.features.history.borrow_mut();
        backup.span = history.end(backup.span);
        history.backups.push(Rc::new(backup));
    }
    node.record_backup(finish).await.ok()
}

async fn begin(common: &Common, node: &Node) -> Option<Running> {
    let span = common.features.history.borrow_mut().begin();
    let heads = std::array::from_fn(|channel| channels::acknowledged_head(common, channel));
    let changes = common.changes.borrow().acknowledged.clone();
    let begun = node.begin_backup().await.ok()?;
    let number = common.features.history.borrow().backups.len();
    Some(Running {
        // The directory is read last, so that it lists every channel that was read.
        requests: vec![BTreeSet::from([DIRECTORY.0]), (1..begun.groups).collect()],
        backup: Backup {
            number,
            is_full: number == 0 || random().is_multiple_of(FULL_ONE_IN),
            begun,
            span,
            heads,
            changes,
            segments: Vec::new(),
        },
    })
}

/// Sends one request. Each complete segment moves its group from `groups` to the backup.
async fn read(
    common: &Common,
    node: &Node,
    backup: &mut Backup,
    groups: &mut BTreeSet<u64>,
) -> Option<()> {
    let wanted = |group: &u64| Wanted {
        group: *group,
        after: previous_position(common, *group),
    };
    let request = Request {
        cluster_id: Some(backup.begun.cluster_id.clone()),
        groups: groups.iter().map(wanted).collect(),
        entries: backup.number > 0,
        base: backup.is_full,
        skip_unreadable: false,
    };
    let (mut response, mut open) = (node.read_backup(request).await.ok()?, None);
    loop {
        let mut bytes = response.next().await.expect("a response has a last frame");
        while !bytes.is_empty() {
            let frame = Frame::take(&mut bytes).expect("a node sends whole frames");
            match (frame, open.take()) {
                (Frame::Failed(reason), _) => {
                    note(common, format_args!("backup failed: {reason}"));
                    return None;
                }
                (Frame::Done, None) => return Some(()),
                (Frame::Header(header), None) if groups.contains(&header.group) => {
                    let frames = Vec::new();
                    open = Some(Segment { header, frames });
                }
                (frame @ (Frame::Entries(_) | Frame::Chunk(_)), Some(mut segment)) => {
                    segment.frames.push(frame);
                    open = Some(segment);
                }
                (Frame::End, Some(mut segment)) => {
                    segment.frames.push(Frame::End);
                    groups.remove(&segment.header.group);
                    backup.segments.push(segment);
                }
                (frame, _) => panic!("a backup has a misplaced frame: {frame:?}"),
            }
        }
    }
}

/// Returns the end of a group's log in the finished backups.
fn previous_position(common: &Common, group: u64) -> Position {
    let history = common.features.history.borrow();
    let segments = history.backups.iter().flat_map(|backup| &backup.segments);
    let last = segments.rev().find(|it| it.header.group == group);
    last.map(|it| it.header.position).unwrap_or_default()
}
