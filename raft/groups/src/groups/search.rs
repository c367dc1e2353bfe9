//! Searches many channels without waking them. Each node scans its share, and the asking node merges the pages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::channel::History;
use accord_machine::channel::Matches;
use accord_machine::channel::MergedSearch;
use accord_machine::channel::PageLimit;
use accord_machine::channel::SEARCH_SCAN_MAX;
use accord_machine::channel::SearchQuery;
use accord_machine::directory::PEOPLE_LEVEL;
use accord_machine::directory::deletion::is_group_deleted;
use accord_runtime::TimeSlice;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use bincode::Decode;
use bincode::Encode;
use futures_util::future::try_join_all;
use tokio::time::Instant;

use super::Groups;
use super::history::SEARCH_WAIT_MAX;
use super::sources;
use super::sources::Source;
use crate::api::Channel;
use crate::api::Consistency;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::fair::Permit;
use crate::fair::Share;
use crate::rpc::Request;
use crate::rpc::format::Bincode;
use crate::rpc::query::ReadResult;

/// The maximum number of channels in one search. Each page reads the position of every one.
pub const SEARCH_CHANNELS_MAX: usize = 20_000;

/// The number of turns in the pool `scans`, and the time, after which a node ends its page. A turn does as much as a
/// search of one channel. Every page has to find its place in each channel first, so a shorter one would be wasteful.
/// That takes one step per channel, whose turns and time do not count.
const TURNS_MAX: usize = 20;
const TIME_MAX: Duration = Duration::from_secs(1);
/// The timeout for a peer's page, which may include a catch-up and waits for turns.
const DEADLINE: Duration = Duration::from_secs(8);
/// The decoding limit for a request with [`SEARCH_CHANNELS_MAX`] channels.
const REQUEST_BYTES_MAX: usize = 2 << 20;

pub struct SearchChannels;

impl Request for SearchChannels {
    const KIND: u8 = 58;
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Body = Bincode<Scan, REQUEST_BYTES_MAX>;
    type Response = ReadResult<Matches>;
}

#[derive(Clone, Debug, Encode, Decode)]
pub struct Scan {
    server: [u8; 16],
    query: SearchQuery,
    sources: Vec<Source>,
}

/// Searches channels of one server. It fails if one of them cannot be read, because the page would have a gap.
pub async fn of(
    groups: &Arc<Groups>,
    share: Share,
    channels: &[&Channel],
    query: &SearchQuery,
    consistency: Consistency,
) -> Result<Matches, ReadError> {
    sources::around_damage(|| choose_and_scan(groups, share, channels, query, consistency)).await
}

async fn choose_and_scan(
    groups: &Arc<Groups>,
    share: Share,
    channels: &[&Channel],
    query: &SearchQuery,
    consistency: Consistency,
) -> Result<Matches, ReadError> {
    let mut chosen = BTreeMap::<NodeId, Vec<Source>>::new();
    for slice in channels.chunks(sources::CHOICES_MAX) {
        let turn = Some(take_turn(groups, share).await?);
        for (node, sources) in sources::choose(groups, slice, consistency, turn).await? {
            chosen.entry(node).or_default().extend(sources);
        }
    }
    if chosen.values().map(Vec::len).sum::<usize>() < channels.len() {
        return Err(ReadError::NoLeader);
    }
    let ask = |(node, sources)| async move {
        let (server, query) = (channels[0].server, query.clone());
        let scan = Scan {
            server,
            query,
            sources,
        };
        if node == groups.ctx.node() {
            return scan.run(groups, share).await;
        }
        let peer = groups.ctx.peer(node).ok_or(ReadError::NoLeader)?;
        let response = SearchChannels::call(&peer, &scan, DEADLINE).await;
        response.unwrap_or(Err(ReadError::NoLeader))
    };
    let mut merged = Matches::default();
    for page in try_join_all(chosen.into_iter().map(ask)).await? {
        merged.merge(page, query.limit);
    }
    Ok(merged)
}

/// Waits for a turn in the pool `scans`, as long as a search may.
pub async fn take_turn(groups: &Groups, share: Share) -> Result<Permit, ReadError> {
    let turn = groups.reads.scans.take_within(share, 1, SEARCH_WAIT_MAX);
    turn.await.ok_or(ReadError::Busy)
}

pub async fn serve(
    groups: Arc<Groups>,
    _: NodeId,
    scan: Scan,
) -> Result<Result<Matches, ReadError>, Rejection> {
    let share = Share::of_server(Some(&scan.server)).with_user(&scan.query.reader);
    Ok(scan.run(&groups, share).await)
}

impl Scan {
    async fn run(self, groups: &Arc<Groups>, share: Share) -> Result<Matches, ReadError> {
        let wanted = self.sources.len();
        let ready = sources::prepare(groups, self.sources).await;
        if ready.len() < wanted {
            return Err(ReadError::NoLeader);
        }
        let channels: Vec<_> = ready.iter().map(|it| (it.group, it.channel)).collect();
        let mut search = MergedSearch::new(self.query, &channels);
        let (mut end, mut turns) = (None, 0);
        while search.next_group().is_some()
            && turns < TURNS_MAX
            && end.is_none_or(|end| Instant::now() < end)
        {
            let (turn, groups) = (take_turn(groups, share).await?, Arc::clone(groups));
            let advanced = accord_runtime::blocking(move || {
                // The turn lasts until the work ends, even if the caller has gone.
                let _turn = turn;
                advance(&groups, &mut search, SEARCH_SCAN_MAX).map(|()| search)
            });
            search = advanced.await.unwrap_or(Err(ReadError::Stopping))?;
            if search.has_advanced() {
                end.get_or_insert(Instant::now() + TIME_MAX);
                turns += 1;
            }
        }
        Ok(search.finish())
    }
}

fn advance(
    groups: &Groups,
    search: &mut MergedSearch,
    mut work: PageLimit,
) -> Result<(), ReadError> {
    let mut slice = TimeSlice::begin();
    while let Some(group) = search.next_group() {
        let rows = match sources::rows(groups, group) {
            Err(_)
                if matches!(
                    is_group_deleted(&groups.ctx.directory_rows(), group),
                    Ok(true)
                ) =>
            {
                search.skip_group();
                continue;
            }
            rows => rows?,
        };
        let flow = History::new(&rows).and_then(|history| search.step(&history, &mut work));
        let explain = |error| groups.explain(GroupId(group), storage_error(error));
        if flow.map_err(explain)?.is_break() {
            break;
        }
        slice.yield_if_spent();
    }
    Ok(())
}
