//! The current placement of channels, and the moves that change it (docs/adr/0041).
//!
//! [`Channel::replicas`] never changes, because every replica must bootstrap the group with the same voters. A
//! channel gets a [`Placement`] row with its first move. The row serves routing and clean-up. Quorums come only
//! from the group's log.
//!
//! Invariants:
//! - Every voter and learner of a group's latest membership is among the placement's holders.
//! - Every change of a placement raises its epoch, and is appended to the log of changes.
//! - A node's counts follow the published voters.

use accord_types::Table;
use bincode::{Decode, Encode};

use super::roster::Roster;
use super::{Channel, REPLICATION_MAX, channel_of_group, count_replicas, get, keys, put};
use crate::{MachineError, Overlay, View};

/// The maximum number of moves in progress, including those that are stuck.
pub const MOVES_MAX: usize = 1_024;
/// The length of the log of changes. A node that has missed more checks every channel.
const CHANGES_KEPT: u64 = 65_536;

const VERSION: u8 = 1;

/// The nodes that hold a channel.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Placement {
    /// 0 until the first move begins.
    pub epoch: u64,
    /// Whether a move has finished. The group has then been bootstrapped.
    pub has_moved: bool,
    /// The voters as of the last finished move, starting with the preferred leader.
    pub voters: Vec<u64>,
    pub moving: Option<Move>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Move {
    /// The voters after the move, starting with the preferred leader.
    pub target: Vec<u64>,
    /// The other nodes that may have joined the group: those of the target, and of any target that it replaced.
    pub added: Vec<u64>,
    /// The size of the smallest voter set that the group may have had during the move.
    pub voters_min: usize,
}

impl Placement {
    /// Returns the placement of a channel that has never moved.
    #[must_use]
    pub fn initial(channel: &Channel) -> Placement {
        Placement {
            epoch: 0,
            has_moved: false,
            voters: channel.replicas.clone(),
            moving: None,
        }
    }

    /// Lists every node that may have a replica, starting with the voters.
    pub fn holders(&self) -> impl Iterator<Item = u64> + '_ {
        let added = self.moving.iter().flat_map(|moving| &moving.added);
        self.voters.iter().chain(added).copied()
    }

    #[must_use]
    pub fn is_held_by(&self, node: u64) -> bool {
        self.holders().any(|holder| holder == node)
    }

    /// Returns the voters once the move in progress has finished.
    #[must_use]
    pub fn target(&self) -> &[u64] {
        self.moving.as_ref().map_or(&self.voters, |it| &it.target)
    }

    /// Returns the size of the smallest voter set that the group may have now.
    #[must_use]
    pub fn voters_min(&self) -> usize {
        self.moving
            .as_ref()
            .map_or(self.voters.len(), |it| it.voters_min)
    }
}

/// Returns a channel's placement.
///
/// # Errors
/// If the rows cannot be read.
pub fn placement(view: &dyn View, channel: &Channel) -> Result<Placement, MachineError> {
    Ok(changed_placement(view, channel.group)?.unwrap_or_else(|| Placement::initial(channel)))
}

/// Returns a group's placement, or `None` if it has never moved or does not exist.
///
/// # Errors
/// If the rows cannot be read.
pub fn changed_placement(view: &dyn View, group: u64) -> Result<Option<Placement>, MachineError> {
    get(view, &keys::placement(group), VERSION, "placement")
}

/// Finds a channel and its placement by the group number.
///
/// # Errors
/// If the rows cannot be read.
pub fn placed_channel(
    view: &dyn View,
    group: u64,
) -> Result<Option<(Channel, Placement)>, MachineError> {
    // Read the row first. After a concurrent deletion, a missing row would look like the initial placement.
    let changed = changed_placement(view, group)?;
    Ok(channel_of_group(view, group)?.map(|channel| {
        let placement = changed.unwrap_or_else(|| Placement::initial(&channel));
        (channel, placement)
    }))
}

/// Lists the groups with a move in progress, oldest first.
///
/// # Errors
/// If the rows cannot be read.
pub fn moving_groups(view: &dyn View) -> Result<Vec<u64>, MachineError> {
    Ok(get(view, &keys::moves(), VERSION, "moves")?.unwrap_or_default())
}

/// Lists the groups with a move in progress with their placements, oldest first.
///
/// # Errors
/// If the rows cannot be read.
pub fn in_progress(view: &dyn View) -> Result<Vec<(u64, Placement)>, MachineError> {
    let mut found = Vec::new();
    for group in moving_groups(view)? {
        let placement = changed_placement(view, group)?.filter(|it| it.moving.is_some());
        found.extend(placement.map(|placement| (group, placement)));
    }
    Ok(found)
}

/// Returns the number of placement changes so far.
///
/// # Errors
/// If the rows cannot be read.
pub fn revision(view: &dyn View) -> Result<u64, MachineError> {
    Ok(get(
        view,
        &keys::placement_revision(),
        VERSION,
        "placement revision",
    )?
    .unwrap_or(0))
}

/// Returns the group whose placement changed in `revision`, or `None` if the log no longer has that change.
///
/// # Errors
/// If the rows cannot be read.
pub fn changed(view: &dyn View, revision: u64) -> Result<Option<u64>, MachineError> {
    let key = keys::placement_change(revision % CHANGES_KEPT);
    let found: Option<(u64, u64)> = get(view, &key, VERSION, "placement change")?;
    Ok(found.filter(|it| it.0 == revision).map(|(_, group)| group))
}

/// Begins a move, or replaces the target of the one in progress. Does nothing unless the placement is at `epoch`
/// and the target is valid.
pub(super) fn begin(
    rows: &mut Overlay<'_>,
    roster: &Roster,
    group: u64,
    epoch: u64,
    target: &[u64],
) -> Result<(), MachineError> {
    let found = placed_channel(rows, group)?.filter(|(_, it)| it.epoch == epoch);
    let Some((_, mut placement)) = found else {
        return Ok(());
    };
    let is_valid = |(at, node): (usize, &u64)| {
        let stays = roster
            .state(*node)
            .is_some_and(|state| state.holds_replicas());
        stays && !target[..at].contains(node)
    };
    if !(1..=REPLICATION_MAX as usize).contains(&target.len())
        || !target.iter().enumerate().all(is_valid)
    {
        return Ok(());
    }
    if placement.moving.is_none() {
        let mut groups = moving_groups(rows)?;
        if groups.len() >= MOVES_MAX {
            return Ok(());
        }
        groups.push(group);
        put(rows, keys::moves(), VERSION, &groups);
    }
    let voters_min = placement.voters_min().min(target.len());
    let mut added: Vec<u64> = placement.holders().skip(placement.voters.len()).collect();
    added.extend(target.iter().filter(|node| !placement.is_held_by(**node)));
    placement.moving = Some(Move {
        target: target.to_vec(),
        added,
        voters_min,
    });
    store(rows, group, placement)
}

/// Publishes the target as the voters. Does nothing unless the placement is at `epoch`.
pub(super) fn finish(rows: &mut Overlay<'_>, group: u64, epoch: u64) -> Result<(), MachineError> {
    let found = changed_placement(rows, group)?.filter(|it| it.epoch == epoch);
    let Some(mut placement) = found else {
        return Ok(());
    };
    let Some(moving) = placement.moving.take() else {
        return Ok(());
    };
    count_replicas(rows, &placement.voters, -1)?;
    count_replicas(rows, &moving.target, 1)?;
    (placement.voters, placement.has_moved) = (moving.target, true);
    unlist(rows, group)?;
    store(rows, group, placement)
}

/// Removes the placement of a deleted channel, and returns it.
pub(super) fn remove(rows: &mut Overlay<'_>, channel: &Channel) -> Result<Placement, MachineError> {
    let placement = placement(rows, channel)?;
    if placement.epoch > 0 {
        rows.delete(Table::State, keys::placement(channel.group));
    }
    if placement.moving.is_some() {
        unlist(rows, channel.group)?;
    }
    count_replicas(rows, &placement.voters, -1)?;
    Ok(placement)
}

fn unlist(rows: &mut Overlay<'_>, group: u64) -> Result<(), MachineError> {
    let mut groups = moving_groups(rows)?;
    groups.retain(|other| *other != group);
    put(rows, keys::moves(), VERSION, &groups);
    Ok(())
}

fn store(rows: &mut Overlay<'_>, group: u64, mut placement: Placement) -> Result<(), MachineError> {
    placement.epoch += 1;
    put(rows, keys::placement(group), VERSION, &placement);
    let revision = revision(rows)? + 1;
    put(rows, keys::placement_revision(), VERSION, &revision);
    let key = keys::placement_change(revision % CHANGES_KEPT);
    put(rows, key, VERSION, &(revision, group));
    Ok(())
}
