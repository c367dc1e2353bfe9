//! Chooses the copy from which each group continues. Runs on the source of `accord recover`.

use super::wire::Question;
use std::sync::Arc;
use std::sync::OnceLock;
use std::time::Duration;

use accord_consensus::stored_membership;
use accord_machine::DIRECTORY;
use accord_machine::directory::moves;
use accord_storage as storage;
use accord_storage::GroupId;
use accord_storage::LogId;
use accord_transport::Disk;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::codec;
use futures_util::future::join_all;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::lineage;
use super::old_stores::subject_of;
use super::source;
use super::wire::Basis;
use super::wire::Chosen;
use super::wire::Offer;
use super::wire::OfferCopy;
use super::wire::Rank;
use super::wire::Survey;
use crate::api::format;
use crate::rpc;
use crate::rpc::Request;
use crate::witness;
use crate::witness::Witness;
use crate::witness::era::Era;
use crate::witness::stamp::Stamp;

/// The feature level from which every node asks before it votes. Below it, a node that is down may not.
const CHOICE_LEVEL: u32 = 11;
/// The time after the first question during which the source waits for all voters, so that nodes which an operator
/// starts together are all surveyed. It covers three dials.
const GRACE: Duration = Duration::from_secs(3);
/// The timeout for an offer. The first one opens the old store, and is retried if that takes longer.
const SURVEY_DEADLINE: Duration = Duration::from_secs(5);
/// The number of locks, and so of the groups whose choices can share an fsync.
const LOCKS: usize = 32;

/// A stored choice. It is void in another era, and no longer applies once the chosen node has replaced its disk.
type Record = (Era, Option<(NodeId, Disk)>);

pub struct Choices {
    witness: Arc<Witness>,
    first_asked: OnceLock<Instant>,
    locks: [Mutex<()>; LOCKS],
}

impl Choices {
    pub fn new(witness: &Arc<Witness>) -> Choices {
        Choices {
            witness: Arc::clone(witness),
            first_asked: OnceLock::new(),
            locks: Default::default(),
        }
    }

    /// Returns a group's choice on any node.
    ///
    /// # Errors
    /// The reason why it cannot be made yet.
    pub async fn get(&self, group: GroupId) -> Result<Chosen, Rejection> {
        match self.witness.era().source() == Some(self.witness.ctx.node()) {
            true => self.make(group, None).await,
            false => source::chosen(&self.witness, group).await,
        }
    }

    /// Returns the stored choice, and makes it first if there is none, or if it names the `withdrawn` node.
    ///
    /// # Errors
    /// The reason why it cannot be made yet.
    pub(crate) async fn make(
        &self,
        group: GroupId,
        withdrawn: Option<NodeId>,
    ) -> Result<Chosen, Rejection> {
        let (store, era) = (self.witness.ctx.store.clone(), self.witness.era());
        let Some(previous) = lineage::previous_era(&store).map_err(Rejection::of)? else {
            return Ok(None);
        };
        let _alone = self.locks[group.0 as usize % LOCKS].lock().await;
        let (name, disks) = (
            format!("recovery choice for group {group}"),
            self.witness.disks(),
        );
        let stored = witness::fact::<Record>(&store, &name).map_err(Rejection::of)?;
        if let Some((_, chosen)) = stored.filter(|it| it.0 == era)
            && chosen.is_none_or(|it| Some(it.0) != withdrawn)
        {
            let nodes = self.witness.ctx.nodes();
            let current = chosen.filter(|it| disks.contains(it) && nodes.contains(&it.0));
            // The chosen node may have rejoined again before the group ran. Only a survey of all voters can show that.
            if current == chosen || self.voters(group)?.1 {
                return Ok(current.map(|it| it.0));
            }
        }
        let chosen = self.survey(group, previous).await?;
        let disk = chosen.map(|node| {
            disks
                .into_iter()
                .find(|it| it.0 == node)
                .ok_or("a node has just connected")
        });
        let record: Record = (era, disk.transpose()?);
        let stored =
            accord_runtime::blocking(move || store.set_fact(&name, &codec::encode(&record)));
        stored
            .await
            .map_err(Rejection::of)?
            .map_err(Rejection::of)?;
        Ok(chosen)
    }

    async fn survey(&self, group: GroupId, previous: Era) -> Result<Chosen, Rejection> {
        let ctx = &self.witness.ctx;
        let is_early = self.first_asked.get_or_init(Instant::now).elapsed() < GRACE;
        let (mut voters, is_held) = self.voters(group)?;
        voters.retain(|node| *node != ctx.node());
        let (basis, own) = self.own_copy(group, previous).map_err(Rejection::of)?;
        let survey = Survey {
            group: group.0,
            subject: subject_of(&ctx.store, group)?.ok_or("the channel was deleted")?,
            basis: is_held.then_some(basis),
        };
        let (up, down): (Vec<_>, Vec<_>) = voters.into_iter().partition(|node| ctx.is_up(*node));
        let offers = join_all(up.iter().map(|node| self.offer(*node, survey))).await;
        let mut best = (own.filter(|_| is_held), None);
        for (node, offer) in up.into_iter().zip(offers) {
            match offer? {
                Offer::TooLate => return Ok(None),
                Offer::Copy(rank) if Some(rank) > best.0 => best = (Some(rank), Some(node)),
                Offer::Copy(_) | Offer::Nothing => {}
            }
        }
        if !down.is_empty() && (is_early || !is_held) {
            return Err(format!(
                "the recovery waits for the data of {}. Run `accord rejoin` there, also if the disk is lost, and then \
                 `accord serve`",
                format::nodes(&down)
            )
            .into());
        }
        Ok(best
            .1
            .filter(|_| down.is_empty() || self.witness.has_level(CHOICE_LEVEL)))
    }

    /// Returns a group's voters, and whether this node holds it.
    fn voters(&self, group: GroupId) -> Result<(Vec<NodeId>, bool), Rejection> {
        let ctx = &self.witness.ctx;
        if group == DIRECTORY {
            let membership = stored_membership(&ctx.store, group).map_err(Rejection::of)?;
            return Ok((membership.voters().to_vec(), true));
        }
        let found = moves::placed_channel(&ctx.directory_rows(), group.0).map_err(Rejection::of)?;
        let (_, placement) = found.ok_or("the recovered node does not know the channel")?;
        let is_held = placement.is_held_by(ctx.node());
        Ok((placement.voters, is_held))
    }

    fn own_copy(&self, group: GroupId, era: Era) -> Result<(Basis, Option<Rank>), storage::Error> {
        let store = &self.witness.ctx.store;
        let position = store.position(group)?;
        let stamp =
            |id: Option<LogId>| id.map_or(Ok(None), |id| Stamp::read(store, group, id.index));
        let basis = Basis {
            era,
            applied: stamp(position.applied)?,
            last: stamp(position.last)?,
        };
        Ok((
            basis,
            position
                .last
                .map(|LogId { term, index }| Rank { era, term, index }),
        ))
    }

    pub async fn serve(
        self: Arc<Self>,
        from: NodeId,
        question: Question,
    ) -> Result<Chosen, Rejection> {
        self.make(GroupId(question.group), question.withdraws.then_some(from))
            .await
    }

    async fn offer(&self, node: NodeId, survey: Survey) -> Result<Offer, Rejection> {
        let peer = self.witness.ctx.peer(node).ok_or("a voter was removed")?;
        match OfferCopy::call(&peer, &survey, SURVEY_DEADLINE).await {
            Ok(offer) => Ok(offer),
            // An older version votes for the source without asking.
            Err(rpc::Error::Unsupported(_)) => Ok(Offer::TooLate),
            Err(error) => Err(format!("node {node} has not reported its old data: {error}").into()),
        }
    }
}
