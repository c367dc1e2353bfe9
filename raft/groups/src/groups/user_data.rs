//! Scans all channels for one user's data without waking them (docs/adr/0057). One node scans at a time, in the order
//! of the groups, so a cursor is one position.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::MachineError;
use accord_machine::ScanCursor;
use accord_machine::ScanPlace;
use accord_machine::channel::History;
use accord_machine::channel::PageLimit;
use accord_machine::channel::SEARCH_SCAN_MAX;
use accord_machine::channel::UserItem;
use accord_machine::channel::UserScan;
use accord_machine::directory;
use accord_machine::directory::PEOPLE_LEVEL;
use accord_runtime::TimeSlice;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use bincode::Decode;
use bincode::Encode;
use tokio::time::Instant;

use super::Groups;
use super::history::SEARCH_WAIT_MAX;
use super::sources;
use super::sources::Source;
use crate::api::Channel;
use crate::api::Consistency;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::fair::Share;
use crate::rpc::Request;
use crate::rpc::format::Bincode;
use crate::rpc::query::ReadResult;

/// The size at which a page ends.
pub const PAGE: PageLimit = PageLimit {
    items: 500,
    bytes: 256 << 10,
};
/// The maximum number of groups in a page, and the time after which it ends.
pub const PAGE_GROUPS: u64 = 256;
const PAGE_TIME: Duration = Duration::from_secs(1);
/// The timeout for a peer's turn, which may include a catch-up and a wait for the pool `scans`.
const DEADLINE: Duration = Duration::from_secs(6);
/// The decoding limit for a request with [`PAGE_GROUPS`] channels.
const REQUEST_BYTES_MAX: usize = 64 << 10;

/// A part of a user's data. It can be empty although more follows.
#[derive(Debug, Default)]
pub struct UserPage {
    pub channels: Vec<(Channel, Vec<UserItem>)>,
    /// `None` after the last channel.
    pub next: Option<ScanCursor>,
}

pub struct ScanForUser;

impl Request for ScanForUser {
    const KIND: u8 = 61;
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Body = Bincode<Turn, REQUEST_BYTES_MAX>;
    type Response = ReadResult<Found>;
}

/// One node's work on consecutive channels.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Turn {
    user: String,
    sources: Vec<Source>,
    /// The place in the first channel.
    from: ScanPlace,
    /// The items and bytes that the page has room for.
    room: (usize, usize),
}

#[derive(Debug, Default, Encode, Decode)]
pub struct Found {
    /// The items of each channel that the turn has reached.
    items: Vec<Vec<UserItem>>,
    /// The place in the last of them, unless the turn has read it to its end.
    rest: Option<ScanPlace>,
}

/// Reads the page at `from`, which covers at most `width` groups. It includes every write that was acknowledged before
/// the call, in the channels that the local directory knows. It ends before a channel that cannot be read, and fails
/// if that is the one at `from`.
pub async fn page(
    groups: &Arc<Groups>,
    user: &str,
    from: ScanCursor,
    width: u64,
) -> Result<UserPage, ReadError> {
    sources::around_damage(|| choose_and_scan(groups, user, from, width)).await
}

async fn choose_and_scan(
    groups: &Arc<Groups>,
    user: &str,
    from: ScanCursor,
    width: u64,
) -> Result<UserPage, ReadError> {
    let (channels, after) = channels_from(groups, from.group, width).map_err(storage_error)?;
    let mut queue = with_sources(groups, channels).await?;
    let mut place = match queue.front() {
        Some((channel, _)) if channel.group == from.group => from.place,
        _ => ScanPlace::Start,
    };
    let (mut page, mut room, mut has_advanced) = (UserPage::default(), PAGE, false);
    let end = Instant::now() + PAGE_TIME;
    while let Some((first, source)) = queue.front() {
        let cursor = ScanCursor {
            group: first.group,
            place,
        };
        page.next = Some(cursor);
        if room.is_spent() || has_advanced && Instant::now() >= end {
            return Ok(page);
        }
        let node = source.map(|(node, _)| node);
        let own = |(_, source): &(Channel, Chosen)| source.filter(|it| Some(it.0) == node);
        let turn = Turn {
            user: user.to_owned(),
            sources: queue.iter().map_while(own).map(|it| it.1).collect(),
            from: place,
            room: (room.items, room.bytes),
        };
        let found = match turn.run_on(groups, node).await {
            Ok(found) => found,
            Err(error) if cursor == from => return Err(error),
            Err(_) => return Ok(page),
        };
        let finished = (found.items.len()).saturating_sub(found.rest.is_some().into());
        for ((channel, _), items) in queue.iter().zip(found.items) {
            for item in &items {
                let _ = room.take(item.text_bytes());
            }
            if !items.is_empty() {
                page.channels.push((channel.clone(), items));
            }
        }
        queue.drain(..finished.min(queue.len()));
        (place, has_advanced) = (found.rest.unwrap_or(ScanPlace::Start), true);
    }
    page.next = after;
    Ok(page)
}

pub async fn serve(
    groups: Arc<Groups>,
    _: NodeId,
    turn: Turn,
) -> Result<Result<Found, ReadError>, Rejection> {
    Ok(turn.run(&groups).await)
}

/// The replica from which a channel is read, or `None` if the channel has no majority.
type Chosen = Option<(NodeId, Source)>;

/// Returns the channels of one page, and the cursor after them unless they are the last.
fn channels_from(
    groups: &Groups,
    first: u64,
    width: u64,
) -> Result<(Vec<Channel>, Option<ScanCursor>), MachineError> {
    let rows = groups.ctx.directory_rows();
    let next_group = directory::next_group(&rows)?;
    let (end, mut channels) = (first.saturating_add(width), Vec::new());
    for group in first..end.min(next_group) {
        channels.extend(directory::channel_of_group(&rows, group)?);
    }
    let after = (end < next_group).then_some(ScanCursor::start_of(end));
    Ok((channels, after))
}

async fn with_sources(
    groups: &Arc<Groups>,
    channels: Vec<Channel>,
) -> Result<VecDeque<(Channel, Chosen)>, ReadError> {
    let all: Vec<_> = channels.iter().collect();
    let chosen = sources::choose(groups, &all, Consistency::Linearizable, None).await?;
    let mut queue: VecDeque<_> = channels.into_iter().map(|it| (it, None)).collect();
    for (node, sources) in chosen {
        for source in sources {
            if let Ok(at) = queue.binary_search_by_key(&source.group, |(it, _)| it.group) {
                queue[at].1 = Some((node, source));
            }
        }
    }
    Ok(queue)
}

impl Turn {
    async fn run_on(self, groups: &Arc<Groups>, node: Option<NodeId>) -> Result<Found, ReadError> {
        if node == Some(groups.ctx.node()) {
            return self.run(groups).await;
        }
        let peer = node.and_then(|node| groups.ctx.peer(node));
        let response = ScanForUser::call(&peer.ok_or(ReadError::NoLeader)?, &self, DEADLINE).await;
        response.unwrap_or(Err(ReadError::NoLeader))
    }

    async fn run(mut self, groups: &Arc<Groups>) -> Result<Found, ReadError> {
        let ready = sources::prepare(groups, self.sources.clone()).await;
        let is_ready = |source: &&Source| ready.iter().any(|it| it.group == source.group);
        let count = self.sources.iter().take_while(is_ready).count();
        self.sources.truncate(count);
        if count == 0 {
            return Err(ReadError::NoLeader);
        }
        let share = Share::of_server(None).with_user(&self.user);
        let turn = groups.reads.scans.take_within(share, 1, SEARCH_WAIT_MAX);
        let (turn, all) = (turn.await.ok_or(ReadError::Busy)?, Arc::clone(groups));
        let scanned = accord_runtime::blocking(move || {
            // The turn lasts until the work ends, even if the caller has gone.
            let _turn = turn;
            self.scan(&all)
        });
        scanned.await.unwrap_or(Err(ReadError::Stopping))
    }

    fn scan(&self, groups: &Groups) -> Result<Found, ReadError> {
        let (items, bytes) = self.room;
        let room = PageLimit {
            items: items.min(PAGE.items),
            bytes: bytes.min(PAGE.bytes),
        };
        let mut scan = UserScan::new(&self.user, room, SEARCH_SCAN_MAX);
        let (mut found, mut from, mut slice) = (Found::default(), self.from, TimeSlice::begin());
        for source in &self.sources {
            let rows = sources::rows(groups, source.group)?;
            let read = History::new(&rows).and_then(|history| scan.channel(&history, from));
            let (items, rest) = match read {
                Ok(read) => read,
                // The cursor then names the channel that fails.
                Err(_) if !found.items.is_empty() => break,
                Err(error) => {
                    return Err(groups.explain(GroupId(source.group), storage_error(error)));
                }
            };
            found.items.push(items);
            (found.rest, from) = (rest, ScanPlace::Start);
            if scan.is_spent() {
                break;
            }
            slice.yield_if_spent();
        }
        Ok(found)
    }
}
