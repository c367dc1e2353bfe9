//! The handlers for requests from peers. Each request kind has one file and one row in [`HANDLERS`].
//!
//! To add a kind:
//! 1. Give it the next number that is free in both [`crate::rpc::kind`] and `accord_consensus::kind`.
//! 2. Write its handler. Implement [`ReplicaRequest`](replica::ReplicaRequest) if the group's replica
//!    responds.
//! 3. Add its row, and raise the last number in the test below.
//! 4. Add its body to `fuzzing.rs`.
//!
//! Earlier releases respond with [`NO_SUCH_REQUEST`], so the sender must check the feature level first
//! (`witness/levels.rs`) or tolerate that error.
//!
//! Handlers run in frame order and must not block. They enqueue slow work or spawn a task for it.

mod agenda;
mod append;
mod backup;
mod caught_up;
mod clock;
mod confirm_deletions;
mod differs;
mod disk_space;
mod disks_seen;
mod ephemeral;
mod erasure;
mod expiry;
mod fall_back;
mod fast_append;
mod fast_vote;
mod feed;
mod heads;
mod hibernate;
mod introduce;
pub(crate) mod links;
mod moves;
mod positions;
mod pre_vote;
mod presence;
mod query;
mod read;
mod read_index;
mod recovers;
mod repair;
mod replica;
mod snapshot;
mod status;
mod submit;
mod survivors;
mod term;
mod transfer_leader;
mod vitals;
mod vote;

use std::sync::Arc;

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
use accord_transport::URGENT;
use bytes::Bytes;

use crate::node::services::Services;
use crate::rpc::kind;
use crate::witness::NO_SUCH_REQUEST;
use crate::witness::disk_fact;

/// The error for entries and snapshots that are rejected because the disk is full.
const TOO_FULL: &str = "this node's disk is too full to accept replicated writes";

/// The handler for one kind of peer request.
trait Request {
    /// The kind's number, from [`crate::rpc::kind`].
    const KIND: u8;
    /// Whether the sender must have introduced itself. Append requests skip the check, because a node cannot
    /// become leader without sending other requests first.
    const NEEDS_INTRODUCTION: bool = true;

    /// Responds to the request, now or from another task. Must not block.
    ///
    /// # Errors
    /// Fails if the request is malformed.
    fn handle(
        services: &Arc<Services>,
        from: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection>;
}

static HANDLERS: Handlers = Handlers::none()
    .with::<append::Append>()
    .with::<vote::Vote>()
    .with::<pre_vote::PreVote>()
    .with::<transfer_leader::TransferLeader>()
    .with::<snapshot::Begin>()
    .with::<snapshot::Chunk>()
    .with::<snapshot::End>()
    .with::<submit::Submit>()
    .with::<read_index::ReadIndex>()
    .with::<read::Read>()
    .with::<feed::Feed>()
    .with::<ephemeral::Ephemeral>()
    .with::<status::Status>()
    .with::<term::Term>()
    .with::<disk_space::DiskSpace>()
    .with::<caught_up::CaughtUp>()
    .with::<hibernate::Hibernate>()
    .with::<positions::Positions>()
    .with::<fast_append::FastAppend>()
    .with::<fall_back::FallBack>()
    .with::<fast_vote::FastVote>()
    .with::<agenda::Agenda>()
    .with::<recovers::Recovers>()
    .with::<introduce::Introduce>()
    .with::<disks_seen::DisksSeen>()
    .with::<clock::Clock>()
    .with::<differs::Differs>()
    .with::<presence::Presence>()
    .with::<repair::Repair>()
    .with::<vitals::Vitals>()
    .with::<vitals::Probe>()
    .with::<query::Query>()
    .with::<feed::Follow>()
    .with::<erasure::Erasure>()
    .with::<confirm_deletions::ConfirmDeletions>()
    .with::<moves::Admit>()
    .with::<moves::Advance>()
    .with::<moves::Report>()
    .with::<backup::Survey>()
    .with::<backup::Read>()
    .with::<heads::Heads>()
    .with::<expiry::Expiry>()
    .with::<survivors::Source>()
    .with::<survivors::Offer>();

type Handler = fn(&Arc<Services>, NodeId, Bytes, Reply);

/// The dispatch table, indexed by a frame's kind byte.
struct Handlers([Option<Handler>; 256]);

impl Handlers {
    const fn none() -> Handlers {
        Handlers([None; 256])
    }

    const fn with<R: Request>(mut self) -> Handlers {
        let (kind, other) = (R::KIND as usize, (R::KIND ^ URGENT) as usize);
        assert!(
            self.0[kind].is_none() && self.0[other].is_none(),
            "two request kinds have the same number"
        );
        self.0[kind] = Some(serve::<R>);
        self
    }
}

fn serve<R: Request>(services: &Arc<Services>, from: NodeId, body: Bytes, reply: Reply) {
    if R::NEEDS_INTRODUCTION && !services.witness.admits(from) {
        return reply.refuse("this node's version does not support the cluster's feature level");
    }
    if let Err(error) = R::handle(services, from, body, reply) {
        let kind = std::any::type_name::<R>().rsplit("::").next();
        tracing::warn!(from, kind, %error, "refused a peer's request");
    }
}

/// Spawns a task that computes and sends the response.
fn respond_async(
    reply: Reply,
    answer: impl Future<Output = Result<Bytes, Rejection>> + Send + 'static,
) {
    tokio::spawn(async move { send_response(reply, answer.await) });
}

/// Computes and sends the response on a blocking thread, for handlers that do disk I/O.
fn respond_blocking(
    reply: Reply,
    answer: impl FnOnce() -> Result<Bytes, Rejection> + Send + 'static,
) {
    drop(accord_runtime::blocking(move || {
        send_response(reply, answer())
    }));
}

fn send_response(reply: Reply, answer: Result<Bytes, Rejection>) {
    match answer {
        Ok(body) => reply.ok(body),
        Err(why) => reply.refuse(&why.to_string()),
    }
}

/// The service that the transport calls for requests and link events.
pub(crate) struct PeerService {
    services: Arc<Services>,
}

impl PeerService {
    pub(crate) fn new(services: Arc<Services>) -> Self {
        PeerService { services }
    }
}

impl Service for PeerService {
    fn request(&self, from: NodeId, kind: u8, body: Bytes, reply: Reply) {
        match HANDLERS.0[usize::from(kind)] {
            Some(serve) => serve(&self.services, from, body, reply),
            None => reply.refuse(NO_SUCH_REQUEST),
        }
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
            drop(accord_runtime::blocking(move || {
                witness.handle_refused_disk(node);
            }));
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
            // The witness records the disk once the introduction has shown that the node is a member.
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

    fn introduction(&self) -> Result<Option<(u8, Bytes)>, Rejection> {
        let own = self.services.witness.introduce().map_err(Rejection::of)?;
        Ok(Some((kind::INTRODUCE, own.into())))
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
    use super::*;

    #[test]
    fn every_number_from_the_first_on_is_answered() {
        let kinds = (0..=255_u8).filter(|kind| HANDLERS.0[usize::from(*kind)].is_some());
        let mut numbers: Vec<_> = kinds.map(|kind| kind & !URGENT).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, (1..=44).collect::<Vec<_>>());
    }
}
