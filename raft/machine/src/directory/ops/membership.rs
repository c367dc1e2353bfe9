//! Changes the roster and the placement of channels: the operator's requests, and the steps that carry them out.

use bincode::{BorrowDecode, Encode};

use super::{DirectoryOp, State, replaced};
use crate::directory::roster::{
    self, ADDRESS_BYTES_MAX, ClusterChange, ClusterRejection, NodeState, Roster, RosterNode,
};
use crate::directory::{
    MEMBERSHIP_LEVEL, REPLACEMENT_LEVEL, fingerprint, get, keys, moves, nodes, put,
};
use crate::{ApplyResult, MachineError, NoRejection, OpResult, Operation, View};

/// The number of changes whose idempotency keys are remembered.
const REQUESTS_MAX: usize = 256;
const REQUESTS_VERSION: u8 = 1;

/// The fingerprints of a request's key and change, and its output.
type Request = ([u8; 16], [u8; 16], Option<u64>);

/// Applies an operator's change. The output is the node that it concerns.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Cluster<'a> {
    /// The idempotency key. A repeat with this key changes nothing, and has the same output.
    pub key: &'a str,
    pub change: ClusterChange,
}

impl Operation for Cluster<'_> {
    const LEVEL: u32 = MEMBERSHIP_LEVEL;
    type Output = Option<u64>;
    type Rejection = ClusterRejection;

    /// More nodes or fewer replicas are remedies for full disks.
    fn frees_space(&self) -> bool {
        true
    }
}

impl DirectoryOp for Cluster<'_> {
    const LEAVES_TEXT: bool = false;

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        self.apply_once(state, |roster| roster.change(&self.change))
    }
}

impl Cluster<'_> {
    /// Edits the roster, unless the key was used before.
    fn apply_once(
        &self,
        state: &mut State<'_, '_>,
        edit: impl FnOnce(&mut Roster) -> OpResult<Self>,
    ) -> ApplyResult<Self> {
        let Some(mut roster) = roster::of(state.rows)? else {
            return Ok(Err(ClusterRejection::NoRoster));
        };
        let row = keys::cluster_requests();
        let requests = get(state.rows, &row, REQUESTS_VERSION, "cluster requests")?;
        let mut requests: Vec<Request> = requests.unwrap_or_default();
        let (key, change) = (fingerprint(&self.key), fingerprint(&self.change));
        match requests.iter().find(|request| request.0 == key) {
            Some((_, earlier, node)) if *earlier == change => return Ok(Ok(*node)),
            Some(_) => return Ok(Err(ClusterRejection::KeyReused)),
            None => {}
        }
        let node = match edit(&mut roster) {
            Ok(node) => node,
            Err(rejection) => return Ok(Err(rejection)),
        };
        requests.push((key, change, node));
        requests.drain(..requests.len().saturating_sub(REQUESTS_MAX));
        put(state.rows, row, REQUESTS_VERSION, &requests);
        state.head.replication = roster.replication;
        roster::store(state.rows, &mut roster)?;
        Ok(Ok(node))
    }
}

/// Like [`Cluster`] with [`ClusterChange::Undrain`], but also cancels the removal of a leaving node.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Undrain<'a> {
    pub key: &'a str,
    pub node: u64,
}

impl Operation for Undrain<'_> {
    const LEVEL: u32 = REPLACEMENT_LEVEL;
    type Output = Option<u64>;
    type Rejection = ClusterRejection;

    fn frees_space(&self) -> bool {
        true
    }
}

impl DirectoryOp for Undrain<'_> {
    const LEAVES_TEXT: bool = false;

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let (key, change) = (self.key, ClusterChange::Undrain(self.node));
        Cluster { key, change }.apply_once(state, |roster| roster.undrain(self.node))
    }
}

/// A step that a node takes by itself. Each does nothing if its precondition no longer holds, so it may be
/// repeated or delayed.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub enum Reconcile {
    /// Creates the roster from the recorded nodes, with these addresses.
    CreateRoster(Vec<Addresses>),
    SetAddresses(Addresses),
    /// A joining node has copied the directory.
    Activate(u64),
    /// A leaving node no longer votes in the directory. It is removed if it holds no replica.
    Retire(u64),
    /// Sets the target of each group, given with the epoch of its placement.
    BeginMoves(Vec<(u64, u64, Vec<u64>)>),
    /// Each group has committed the target of this epoch as its membership.
    FinishMoves(Vec<(u64, u64)>),
    /// A scan for the plan with this id has found no channel to move.
    EndPlan(u64),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Addresses {
    pub node: u64,
    pub api: String,
    pub peer: String,
}

impl Operation for Reconcile {
    const LEVEL: u32 = MEMBERSHIP_LEVEL;
    type Output = ();
    type Rejection = NoRejection;

    fn frees_space(&self) -> bool {
        true
    }
}

impl DirectoryOp for Reconcile {
    const LEAVES_TEXT: bool = false;

    fn is_within_limits(&self, _: &dyn View) -> Result<bool, MachineError> {
        let fits = |it: &Addresses| it.api.len().max(it.peer.len()) <= ADDRESS_BYTES_MAX;
        Ok(match self {
            Reconcile::CreateRoster(all) => all.iter().all(fits),
            Reconcile::SetAddresses(addresses) => fits(addresses),
            Reconcile::BeginMoves(all) => all.len() <= moves::MOVES_MAX,
            Reconcile::FinishMoves(all) => all.len() <= moves::MOVES_MAX,
            Reconcile::Activate(_) | Reconcile::Retire(_) | Reconcile::EndPlan(_) => true,
        })
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let before = roster::of(state.rows)?;
        let after = match (before.clone(), self) {
            (None, Reconcile::CreateRoster(addresses)) => first_roster(state, addresses)?,
            (None, _) => None,
            (Some(roster), _) => Some(self.step(state, roster)?),
        };
        if after != before
            && let Some(mut roster) = after
        {
            roster::store(state.rows, &mut roster)?;
        }
        Ok(Ok(()))
    }
}

impl Reconcile {
    fn step(&self, state: &mut State<'_, '_>, mut roster: Roster) -> Result<Roster, MachineError> {
        let rows = &mut *state.rows;
        match self {
            Reconcile::CreateRoster(_) => {}
            Reconcile::SetAddresses(Addresses { node, api, peer }) => {
                if let Some(record) = roster.nodes.get_mut(node) {
                    (record.api, record.peer) = (api.clone(), peer.clone());
                }
            }
            Reconcile::Activate(node) => {
                let record = roster.nodes.get_mut(node);
                if let Some(record) = record.filter(|it| it.state == NodeState::Joining) {
                    record.state = NodeState::Active;
                }
            }
            Reconcile::Retire(node) => {
                if roster.state(*node) == Some(NodeState::Leaving) && !holds_replicas(rows, *node)?
                {
                    roster.retire(*node);
                }
            }
            Reconcile::BeginMoves(all) => {
                for (group, epoch, target) in all {
                    moves::begin(rows, &roster, *group, *epoch, target)?;
                }
            }
            Reconcile::FinishMoves(all) => {
                for (group, epoch) in all {
                    moves::finish(rows, *group, *epoch)?;
                }
            }
            Reconcile::EndPlan(id) => {
                let mut is_done = moves::moving_groups(rows)?.is_empty();
                for node in roster.nodes(|state| state == NodeState::Leaving) {
                    is_done &= !holds_replicas(rows, node)?;
                }
                // A new channel may still be placed on a dead node, until that is suspended.
                for node in replaced(rows)?.into_keys() {
                    is_done &= !roster.state(node).is_some_and(NodeState::holds_replicas);
                }
                roster.plan.take_if(|plan| plan.id == *id && is_done);
            }
        }
        Ok(roster)
    }
}

/// Whether a node is a holder of any channel.
///
/// # Errors
/// If the rows cannot be read.
pub fn holds_replicas(view: &dyn View, node: u64) -> Result<bool, MachineError> {
    let is_voter = nodes(view)?
        .iter()
        .any(|it| it.id == node && it.channels > 0);
    Ok(is_voter
        || moves::in_progress(view)?
            .iter()
            .any(|(_, it)| it.is_held_by(node)))
}

/// Returns `None` unless every recorded node has addresses.
fn first_roster(
    state: &State<'_, '_>,
    addresses: &[Addresses],
) -> Result<Option<Roster>, MachineError> {
    let nodes = nodes(state.rows)?.into_iter().map(|node| {
        let found = addresses.iter().find(|it| it.node == node.id)?;
        let record = RosterNode {
            api: found.api.clone(),
            peer: found.peer.clone(),
            zone: node.zone,
            state: NodeState::Active,
        };
        Some((node.id, record))
    });
    let roster = nodes.collect::<Option<_>>().map(|nodes| Roster {
        replication: state.head.replication,
        nodes,
        ..Roster::default()
    });
    Ok(roster.filter(|roster| !roster.nodes.is_empty()))
}
