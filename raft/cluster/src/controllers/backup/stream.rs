//! Answers one request of `accord backup create`, with segments from whichever nodes hold the groups.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use accord_consensus::quorum;
use accord_machine::directory::Backups;
use accord_machine::directory::moves;
use accord_storage::GroupId;
use accord_transport::CallError;
use accord_transport::NodeId;
use accord_transport::Rejection;
use bytes::Bytes;
use futures_util::future::join_all;

use super::Position;
use super::Request;
use super::Wanted;
use super::frame::Frame;
use super::frame::Header;
use super::hash64;
use super::holder::Holder;
use super::holder::skip_or_fail;
use super::id_text;
use super::plan;
use super::wire;
use super::wire::BeginSkipping;
use super::wire::Item;
use super::wire::Piece;
use super::wire::Read;
use super::wire::ReadBackup;
use super::wire::Reports;
use super::wire::SurveyReplicas;
use crate::groups::Groups;
use crate::rpc;
use crate::rpc::CLIENT_DEADLINE;
use crate::witness::Witness;

/// The timeout for a piece. The first may wait for elections in channels whose leader has died.
const READ_DEADLINE: Duration = Duration::from_secs(30);

/// The frames of a response. It reads only as fast as its caller.
pub struct BackupStream {
    groups: Arc<Groups>,
    witness: Arc<Witness>,
    holder: Arc<Holder>,
    /// The request, until the sources are chosen.
    request: Option<Request>,
    /// The next request to each source.
    reads: Vec<(NodeId, Read)>,
    skips: bool,
    has_ended: bool,
}

/// The nodes that may hold a group.
struct Located {
    wanted: Wanted,
    voters: Vec<NodeId>,
    has_moved: bool,
}

impl BackupStream {
    pub(crate) fn new(
        groups: &Arc<Groups>,
        witness: &Arc<Witness>,
        holder: &Arc<Holder>,
        request: Request,
    ) -> BackupStream {
        BackupStream {
            groups: Arc::clone(groups),
            witness: Arc::clone(witness),
            holder: Arc::clone(holder),
            skips: request.skip_unreadable,
            request: Some(request),
            reads: Vec::new(),
            has_ended: false,
        }
    }

    /// Returns the next frames, or `None` after [`Frame::Done`] or [`Frame::Failed`].
    pub async fn next(&mut self) -> Option<Bytes> {
        if self.has_ended {
            return None;
        }
        let last = match self.advance().await {
            Ok(Some(frames)) => return Some(frames.into()),
            Ok(None) => Frame::Done,
            Err(reason) => Frame::Failed(reason.to_string()),
        };
        self.has_ended = true;
        let mut frames = Vec::new();
        last.encode(&mut frames);
        Some(frames.into())
    }

    async fn advance(&mut self) -> Result<Option<Vec<u8>>, Rejection> {
        if let Some(request) = self.request.take() {
            return self.choose_sources(request).await.map(Some);
        }
        let Some((node, request)) = self.reads.pop() else {
            return Ok(None);
        };
        let piece = self.read(node, request).await?;
        self.reads
            .extend(piece.next.map(|number| (node, Read::Continue(number))));
        Ok(Some(piece.frames))
    }

    /// Returns the segments of the deleted channels, and the frames that name the groups without a source.
    async fn choose_sources(&mut self, request: Request) -> Result<Vec<u8>, Rejection> {
        let caught_up = self.groups.directory().is_caught_up().await;
        caught_up.map_err(|error| {
            Rejection::of(format_args!("the directory cannot be read: {error}"))
        })?;
        let rows = self.groups.ctx.directory_rows();
        let cluster_id = Backups::of(&rows).map_err(Rejection::of)?.cluster_id;
        let cluster_id = cluster_id.ok_or("no backup has begun in this cluster")?;
        if request
            .cluster_id
            .is_some_and(|id| id != id_text(cluster_id))
        {
            return Err("this node belongs to another cluster than the backup".into());
        }
        let (located, mut frames) = self.locate(request.groups)?;
        let reports = self.survey(&located).await;

        let mut items: BTreeMap<NodeId, Vec<Item>> = BTreeMap::new();
        for Located {
            wanted,
            voters,
            has_moved,
        } in &located
        {
            let group = wanted.group;
            let reported = voters
                .iter()
                .filter_map(|node| Some((*node, reports.get(&(*node, group))?.as_ref()?)));
            let reported: Vec<_> = reported.collect();
            let first_voters = (!has_moved).then_some(&voters[..]);
            let source = plan::choose(
                &reported,
                first_voters,
                wanted.after.length,
                self.groups.ctx.node(),
            );
            let responds = |node: &&NodeId| reports.contains_key(&(**node, group));
            // Otherwise a linearizable read could only time out. The directory's voters are not known here.
            let has_majority =
                group == 0 || voters.iter().filter(responds).count() >= quorum(voters.len());
            let Some(source) = source.filter(|it| it.is_confirmed || has_majority) else {
                let cause = match has_majority {
                    true => "no intact replica responds",
                    false => "a majority of its replicas does not respond",
                };
                skip_or_fail(&self.groups, self.skips, (group, cause), &mut frames)?;
                continue;
            };
            let history = self.history(cluster_id, group);
            let (term, length) = source
                .applied
                .map_or((0, 0), |(term, index)| (term, index + 1));
            // Every history begins with the empty log.
            let after = Some(wanted.after).filter(|after| after.length > 0);
            let after = after.unwrap_or(Position::new(history, None));
            let is_unchanged = source.is_confirmed
                && after
                    == Position {
                        history,
                        term,
                        length,
                    };
            if !is_unchanged || (request.base && length > 0) {
                items.entry(source.node).or_default().push(Item {
                    group,
                    history,
                    after: request.entries.then_some(after),
                    needs_base: request.base,
                    length_min: source.is_confirmed.then_some(length),
                });
            }
        }
        self.reads = items
            .into_iter()
            .map(|(node, items)| (node, Read::Begin(items)))
            .collect();
        Ok(frames)
    }

    fn locate(&self, wanted: Vec<Wanted>) -> Result<(Vec<Located>, Vec<u8>), Rejection> {
        let ctx = &self.groups.ctx;
        let (rows, mut located, mut frames) = (ctx.directory_rows(), Vec::new(), Vec::new());
        for wanted in wanted {
            let (voters, has_moved) =
                match moves::placed_channel(&rows, wanted.group).map_err(Rejection::of)? {
                    Some((_, placement)) => (placement.voters, placement.epoch > 0),
                    None if wanted.group == 0 => (ctx.nodes(), true),
                    None => {
                        let deleted = Header {
                            group: wanted.group,
                            is_deleted: true,
                            ..Header::default()
                        };
                        Frame::Header(deleted).encode(&mut frames);
                        Frame::End.encode(&mut frames);
                        continue;
                    }
                };
            located.push(Located {
                wanted,
                voters,
                has_moved,
            });
        }
        Ok((located, frames))
    }

    /// Returns the reports by node and group. A node that does not respond has none.
    async fn survey(&self, located: &[Located]) -> BTreeMap<(NodeId, u64), Option<wire::Report>> {
        let mut asked: BTreeMap<NodeId, Vec<u64>> = BTreeMap::new();
        for each in located {
            for node in &each.voters {
                asked.entry(*node).or_default().push(each.wanted.group);
            }
        }
        let surveys = asked
            .iter()
            .map(|(node, groups)| self.survey_node(*node, groups));
        let mut found = BTreeMap::new();
        for ((node, groups), reports) in asked.iter().zip(join_all(surveys).await) {
            let reports = groups.iter().zip(reports.unwrap_or_default());
            found.extend(reports.map(|(group, report)| ((*node, *group), report)));
        }
        found
    }

    async fn survey_node(&self, node: NodeId, groups: &[u64]) -> Result<Reports, Rejection> {
        let groups = groups.to_vec();
        match node == self.groups.ctx.node() {
            true => Arc::clone(&self.holder).survey(node, groups).await,
            false => {
                let response = self.call::<SurveyReplicas>(node, groups, CLIENT_DEADLINE);
                response.await.map_err(Rejection::of)
            }
        }
    }

    async fn read(&self, node: NodeId, request: Read) -> Result<Piece, Rejection> {
        let (holder, is_own) = (Arc::clone(&self.holder), node == self.groups.ctx.node());
        let response = match request {
            Read::Begin(items) if self.skips && is_own => {
                return holder.begin_skipping(node, items).await;
            }
            request if is_own => return holder.read(node, request).await,
            Read::Begin(items) if self.skips => {
                let response = self.call::<BeginSkipping>(node, items.clone(), READ_DEADLINE);
                match response.await {
                    Err(rpc::Error::Unsupported(_)) => {
                        self.call::<ReadBackup>(node, Read::Begin(items), READ_DEADLINE)
                            .await
                    }
                    response => response,
                }
            }
            request => self.call::<ReadBackup>(node, request, READ_DEADLINE).await,
        };
        response.map_err(|error| Rejection::of(format_args!("node {node}: {error}")))
    }

    async fn call<R: rpc::Request>(
        &self,
        node: NodeId,
        body: rpc::Body<R>,
        deadline: Duration,
    ) -> Result<rpc::Response<R>, rpc::Error> {
        let peer = self.groups.ctx.peer(node);
        match peer.map(|peer| R::call(&peer, &body, deadline)) {
            Some(response) => response.await,
            None => Err(CallError::Down.into()),
        }
    }

    fn history(&self, cluster_id: u64, group: u64) -> u64 {
        let era = self.witness.channel_era(GroupId(group));
        hash64(format!("{cluster_id} {era}"))
    }
}
