//! Reads the last messages of many channels, and a user's unread mentions in them, without waking any.

use std::collections::BTreeMap;
use std::sync::Arc;

use accord_machine::channel::History;
use accord_machine::channel::LastMessage;
use accord_machine::directory::PEOPLE_LEVEL;
use accord_machine::directory::blocks;
use accord_runtime::TimeSlice;
use accord_transport::NodeId;
use accord_transport::Rejection;
use bincode::Decode;
use bincode::Encode;
use futures_util::future::join_all;

use super::Groups;
use super::sources;
use super::sources::Source;
use crate::api::Channel;
use crate::api::Consistency;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::fair::Share;
use crate::rpc::CLIENT_DEADLINE;
use crate::rpc::Request;
use crate::rpc::format::Bincode;

/// The maximum number of channels in one read. Each costs one log entry, and they share a turn in the pool `scans`.
pub const PREVIEWS_MAX: usize = 128;
/// The decoding limit, far above the size of that many previews.
const BYTES_MAX: usize = 2 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Preview {
    pub last: Option<LastMessage>,
    /// The number of unread messages that mention the user, except those whose author the user blocks.
    pub mentions: usize,
}

/// Previews by group. A channel that cannot be read is missing.
pub type Previews = BTreeMap<u64, Preview>;

pub struct ReadPreviews;

impl Request for ReadPreviews {
    const KIND: u8 = 60;
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Body = Bincode<Selection, BYTES_MAX>;
    type Response = Bincode<Previews, BYTES_MAX>;
}

#[derive(Clone, Debug, Encode, Decode)]
pub struct Selection {
    user: String,
    /// The server whose share pays for the read.
    server: [u8; 16],
    sources: Vec<Source>,
    /// The user's read marks by group.
    marks: BTreeMap<u64, u64>,
}

/// Reads at most [`PREVIEWS_MAX`] channels, each of which comes with the user's read mark.
pub async fn of(
    groups: &Arc<Groups>,
    user: &str,
    marked: &[(&Channel, u64)],
    consistency: Consistency,
) -> Result<Previews, ReadError> {
    let channels: Vec<_> = marked.iter().map(|(channel, _)| *channel).collect();
    let chosen = sources::choose(groups, &channels, consistency, None).await?;
    let ask = |(node, sources)| async move {
        let selection = Selection {
            user: user.to_owned(),
            server: marked[0].0.server,
            sources,
            marks: marked.iter().map(|(it, mark)| (it.group, *mark)).collect(),
        };
        if node == groups.ctx.node() {
            return Some(selection.read(groups).await);
        }
        let peer = groups.ctx.peer(node)?;
        ReadPreviews::call(&peer, &selection, CLIENT_DEADLINE)
            .await
            .ok()
    };
    let responses = join_all(chosen.into_iter().map(ask)).await;
    Ok(responses.into_iter().flatten().flatten().collect())
}

pub async fn serve(
    groups: Arc<Groups>,
    _: NodeId,
    selection: Selection,
) -> Result<Previews, Rejection> {
    Ok(selection.read(&groups).await)
}

impl Selection {
    async fn read(mut self, groups: &Arc<Groups>) -> Previews {
        self.sources.truncate(PREVIEWS_MAX);
        let ready = sources::prepare(groups, std::mem::take(&mut self.sources)).await;
        let share = Share::of_server(Some(&self.server)).with_user(&self.user);
        // The memory that each inbox has reserved limits how many wait here.
        let (turn, groups) = (groups.reads.scans.take(share, 1).await, Arc::clone(groups));
        let read_all = move || {
            let (_turn, mut slice) = (turn, TimeSlice::begin());
            let read = |source: Source| {
                slice.yield_if_spent();
                Some((source.group, self.read_one(&groups, source.group).ok()?))
            };
            ready.into_iter().filter_map(read).collect::<Previews>()
        };
        accord_runtime::blocking(read_all).await.unwrap_or_default()
    }

    fn read_one(&self, groups: &Groups, group: u64) -> Result<Preview, ReadError> {
        let (rows, directory) = (sources::rows(groups, group)?, groups.ctx.directory_rows());
        let read = |history: History<'_>| {
            let (mark, mut mentions) = (self.marks.get(&group).copied().unwrap_or(0), 0);
            let has_blocks = blocks::Counts::of(&directory, &self.user)?.made > 0;
            for seq in history.mentioning(&self.user, mark)? {
                let is_blocked = has_blocks
                    && blocks::exists(&directory, &self.user, &history.mention_author(seq)?)?;
                mentions += usize::from(!is_blocked);
            }
            history
                .last_message()
                .map(|last| Preview { last, mentions })
        };
        History::new(&rows).and_then(read).map_err(storage_error)
    }
}
