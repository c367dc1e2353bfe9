//! Serves the other nodes: the table of request handlers, and the checks of a new link.

use std::sync::Arc;

use accord_runtime::Boxed;
use accord_runtime::boxed;
use accord_transport::Admitted;
use accord_transport::CallError;
use accord_transport::Disk;
use accord_transport::NodeId;
use accord_transport::Reason;
use accord_transport::Refusal;
use accord_transport::Rejection;
use accord_transport::Reply;
use accord_transport::Service;
use accord_transport::Settings;
use bytes::Bytes;

use super::ephemeral;
use super::links;
use super::services::Services;
use super::work;
use crate::controllers::agenda;
use crate::controllers::backup;
use crate::controllers::clocks;
use crate::controllers::deletion::confirm;
use crate::controllers::erasure;
use crate::controllers::hibernation;
use crate::controllers::moves;
use crate::controllers::profiles;
use crate::controllers::recovery::news;
use crate::controllers::repairs;
use crate::controllers::retention::preview;
use crate::controllers::safety;
use crate::controllers::scrub;
use crate::controllers::subscriptions;
use crate::controllers::usage;
use crate::controllers::users;
use crate::controllers::vitals::monitor;
use crate::groups::disk_space;
use crate::groups::feed;
use crate::groups::group;
use crate::groups::heads;
use crate::groups::offers;
use crate::groups::previews;
use crate::groups::recovery::survivors;
use crate::groups::search;
use crate::groups::serve;
use crate::groups::sources;
use crate::groups::user_data;
use crate::rpc;
use crate::rpc::Request;
use crate::rpc::handlers::Handlers;
use crate::witness;
use crate::witness::differences;
use crate::witness::disk_fact;

/// Lists every kind of request with its handler, by number.
#[rustfmt::skip]
pub(crate) fn handlers() -> Handlers<Services> {
    Handlers::default()
        .deferred(serve::append::Append, serve::append::full_raft)
        .task(serve::votes::Vote, serve::votes::vote)
        .task(serve::votes::PreVote, serve::votes::pre_vote)
        .task(serve::votes::TransferLeader, serve::votes::transfer_leader)
        .task(serve::snapshot::SnapshotBegin, serve::snapshot::begin)
        .task(serve::snapshot::SnapshotChunk, serve::snapshot::chunk)
        .task(serve::snapshot::SnapshotEnd, serve::snapshot::end)
        .deferred(group::submit::Submit, serve::submit::part)
        .task(rpc::replica::ReadIndex, serve::status::read_index)
        .task(rpc::messages::ReadMessages, serve::reads::messages)
        .task(rpc::feed::Feed, serve::feed::feed)
        .inline(ephemeral::Ephemeral, ephemeral::serve_event)
        .task(rpc::replica::Status, serve::status::status)
        .task(rpc::replica::Term, serve::status::term)
        .inline(disk_space::ReportSpace, links::serve_space)
        .inline(hibernation::wire::PollIdle, hibernation::Hibernation::serve_poll)
        .inline(hibernation::wire::Hibernate, hibernation::Hibernation::serve_hibernate)
        .task(rpc::positions::Positions, serve::status::positions)
        .deferred(serve::append::FastAppend, serve::append::fast_path)
        .task(rpc::replica::FallBack, serve::status::fall_back)
        .task(serve::votes::FastVote, serve::votes::fast_vote)
        .task(rpc::agenda::ReadAgenda, serve::reads::agenda)
        .task(rpc::agenda::ReadBoundedAgenda, serve::reads::bounded_agenda)
        .inline(news::ReportRecovery, links::serve_recovery)
        .blocking(witness::wire::Introduce, witness::Witness::serve_introduction)
        .inline(witness::wire::ReportDisks, witness::Witness::receive_report)
        .inline(clocks::ReadClock, clocks::serve)
        .blocking(differences::CompareLogs, differences::serve)
        .inline(ephemeral::Presence, ephemeral::serve_presence)
        .task(repairs::StoreRepair, repairs::serve)
        .inline(monitor::ReportVitals, links::serve_vitals)
        .inline(monitor::Probe, monitor::serve_probe)
        .task(rpc::query::QueryMessages, serve::reads::query)
        .task(rpc::feed::Follow, serve::feed::follow)
        .task(erasure::wire::AskErasure, erasure::Erasure::serve)
        .task(confirm::ConfirmDeletions, confirm::serve)
        .task(moves::wire::AdmitReplica, moves::admission::admit)
        .task(moves::wire::AdvanceMove, moves::Moves::serve_advance)
        .inline(moves::wire::ReadMoves, moves::Moves::serve_report)
        .task(backup::wire::SurveyReplicas, backup::holder::Holder::survey)
        .task(backup::wire::ReadBackup, backup::holder::Holder::read)
        .task(heads::ReadHeads, heads::serve)
        .task(preview::CountExpired, preview::serve)
        .task(survivors::wire::ChooseCopy, survivors::choice::Choices::serve)
        .blocking(survivors::wire::OfferCopy, survivors::old_stores::OldStores::serve)
        .inline(feed::wire::UpdateWatches, serve::feed::update_watches)
        .task(feed::wire::PollWatches, serve::feed::poll_watches)
        .task(usage::survey::ReadUsage, usage::survey::serve)
        .inline(usage::exchange::ReportUsage, usage::exchange::serve)
        .inline(scrub::wire::ReportScrub, scrub::Scrub::serve_report)
        .task(scrub::digests::ReadDigests, scrub::Scrub::serve_digests)
        .task(scrub::patch::ReadExcerpt, scrub::Scrub::serve_excerpt)
        .task(offers::AwaitOffer, serve::status::offer)
        .inline(work::TakeJob, work::serve_take)
        .task(agenda::cancel::CancelJobs, agenda::cancel::serve)
        .task(subscriptions::take::TakeBatches, subscriptions::take::serve)
        .inline(subscriptions::take::ReturnBatches, subscriptions::take::serve_return)
        .inline(subscriptions::take::IsLeased, subscriptions::take::serve_is_leased)
        .task(subscriptions::lag::ReadLag, subscriptions::lag::serve)
        .task(search::SearchChannels, search::serve)
        .task(heads::ReadActivity, heads::serve_activity)
        .task(previews::ReadPreviews, previews::serve)
        .task(user_data::ScanForUser, user_data::serve)
        .task(agenda::removed::CancelRemoved, agenda::removed::serve)
        .task(sources::Survey, sources::serve)
        .inline(profiles::ExchangeProfiles, profiles::Profiles::serve)
        .task(backup::wire::BeginSkipping, backup::holder::Holder::begin_skipping)
        .inline(users::progress::ReadDeletionScan, users::progress::DeletionScans::serve)
        .task(safety::shared::CheckSafety, safety::Safety::serve)
        .inline(subscriptions::control::ControlBatches, subscriptions::control::serve)
}

/// The service that the transport calls for requests and link events.
pub(crate) struct PeerService {
    services: Arc<Services>,
    handlers: Handlers<Services>,
}

impl PeerService {
    pub(crate) fn new(services: Arc<Services>) -> Self {
        PeerService {
            services,
            handlers: handlers(),
        }
    }
}

impl Service for PeerService {
    fn request(&self, from: NodeId, kind: u8, body: Bytes, reply: Reply) {
        let is_admitted = || self.services.witness.admits(from);
        self.handlers
            .serve(&self.services, (from, kind, body), reply, is_admitted);
    }

    fn check_settings(&self, node: NodeId, fingerprint: &str) -> Result<Settings, Refusal> {
        self.services.ctx.roster.check_peer(node, fingerprint)
    }

    fn refused_by(&self, node: NodeId, reason: Reason) {
        if self.services.witness.is_unused_restore() {
            if matches!(
                reason,
                Reason::Removed
                    | Reason::UnknownNode
                    | Reason::OtherIdentity
                    | Reason::OtherSettings
            ) {
                self.services.witness.record_different_data(node);
            }
        } else if reason == Reason::Removed && !self.services.witness.may_predate_recovery(node) {
            self.services.ctx.roster.set_removed();
        } else if reason == Reason::OtherIdentity {
            let witness = Arc::clone(&self.services.witness);
            witness.record_refusal(node, false);
            drop(accord_runtime::blocking(move || {
                witness.handle_refused_disk(node);
            }));
        }
    }

    fn refused_by_dialler(&self, node: NodeId, reason: Reason) {
        if reason == Reason::OtherIdentity {
            self.services.witness.record_refusal(node, true);
        }
    }

    fn admit(&self, node: NodeId, disk: Disk) -> Result<(), Rejection> {
        let ctx = &self.services.ctx;
        // The introduction shows whether the peer belongs to this cluster, or to one that a restore replaces.
        if self.services.witness.is_unused_restore() {
            return Ok(());
        }
        let name = disk_fact(node);
        let known = ctx.store.fact(&name).map_err(Rejection::of)?;
        let known = known.as_deref().map(Disk::decode).transpose()?;
        match disk.check_against(node, known)? {
            Admitted::Known => Ok(()),
            // The witness records the disk once the introduction has shown that the node is in the roster.
            Admitted::New if known.is_none() && ctx.roster.state(node).is_none() => Ok(()),
            // A copy of a node that rejoins from another machine must not lock out the running node.
            Admitted::New if known.is_some() && ctx.is_up(node) => Err(format!(
                "node {node} still runs at its configured address, with another disk"
            )
            .into()),
            Admitted::New => {
                if known.is_some() {
                    tracing::warn!(
                        node,
                        "a node is rejoining with an empty disk; its old disk will be rejected"
                    );
                    if let Some(peer) = ctx.peer(node) {
                        peer.set_recovers(true);
                    }
                }
                let noted = ctx.store.set_fact(&name, &disk.encode());
                noted.map_err(Rejection::of)
            }
        }
    }

    fn can_spare_disk(&self, node: NodeId) -> Boxed<'static, bool> {
        boxed(Arc::clone(&self.services.safety).can_spare_disk(node))
    }

    fn introduction(&self) -> Result<Option<(u8, Bytes)>, Rejection> {
        let own = self.services.witness.introduce().map_err(Rejection::of)?;
        Ok(Some((witness::wire::Introduce::KIND, own.into())))
    }

    fn introduced(&self, node: NodeId, answer: Result<Bytes, CallError>) -> Result<(), Rejection> {
        self.services
            .witness
            .handle_introduction_response(node, answer.as_deref())
    }

    fn peer_up(&self, node: NodeId) {
        links::on_peer_up(&self.services, node);
    }

    fn peer_down(&self, node: NodeId) {
        links::went_down(&self.services, node);
    }
}

#[cfg(test)]
mod tests {
    use accord_transport::URGENT;

    use super::*;

    #[test]
    fn the_released_kinds_are_served_and_no_number_is_skipped() {
        let kinds: Vec<u8> = handlers().kinds().collect();
        let mut numbers: Vec<u8> = kinds.iter().map(|kind| kind & !URGENT).collect();
        numbers.sort_unstable();
        assert!(numbers.len() >= 41);
        assert!(
            numbers
                .iter()
                .zip(1..)
                .all(|(number, place)| *number == place)
        );
        let is_urgent = |number: &u8| kinds.contains(&(number | URGENT));
        let urgent: Vec<u8> = (1..=41).filter(is_urgent).collect();
        assert_eq!(urgent, [2, 3, 13, 14, 21, 26, 30]);
    }
}
