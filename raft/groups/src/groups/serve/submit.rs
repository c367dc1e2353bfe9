//! Receives a part that a peer forwards to the group's leader.

use std::sync::Arc;

use accord_machine::Part;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Buf;
use bytes::Bytes;

use super::serving_replica;
use crate::groups::Groups;
use crate::groups::disk_space::freeing;
use crate::groups::group::GroupHandle;
use crate::groups::group::submit::Submitted;

pub fn part(groups: &Arc<Groups>, from: NodeId, mut body: Bytes, reply: Reply) {
    if body.len() < 8 {
        reply.refuse("a part without a group");
        return;
    }
    let group = GroupId(body.get_u64_le());
    if let Err(why) = is_part_of(from, &body) {
        reply.refuse(&why.to_string());
        return;
    }
    let group = groups.get(group);
    if group.is_deleted() {
        // The sender learns of the deletion from its own directory.
        reply.ok(Submitted::NotLeader(None).encode());
        return;
    }
    if group.admit().is_err() && !freeing::is_part(group.id, &body) {
        reply.ok(Submitted::NoDiskSpace.encode());
        return;
    }
    group.touch();
    wake(&group);
    group.lane().part(body, reply);
}

/// Checks that the part belongs to a session of its sender. A group therefore stores sessions only for
/// the nodes of the roster, and no node can end another node's session.
fn is_part_of(node: NodeId, bytes: &Bytes) -> Result<(), Rejection> {
    match Part::peek(bytes) {
        Ok(header) if header.session.node == node => Ok(()),
        Ok(_) => Err("a part of another node's session".into()),
        Err(error) => Err(Rejection::of(error)),
    }
}

/// Opens the replica in the background for a forwarded part.
fn wake(group: &GroupHandle) {
    if group.open_replica().is_none() && !group.replica_status().lacks_state() {
        let group = group.clone();
        accord_runtime::spawn(async move {
            let opened = serving_replica(&group).await;
            if opened.is_err() {
                // The replica may have moved away. The lane needs the placement to reject the part at once.
                group.load_record();
            }
            group.check_leader();
            opened.map(drop)
        });
    }
}

#[cfg(test)]
mod tests {
    use accord_machine::SessionId;
    use accord_machine::encode_part;

    use super::*;

    #[test]
    fn a_node_sends_parts_of_its_own_sessions_only() {
        let session = SessionId {
            node: 2,
            sequence: 1,
        };
        let part = encode_part(session, 1, &["a command"]).unwrap();
        assert_eq!(is_part_of(2, &part), Ok(()));
        assert!(is_part_of(1, &part).is_err());
        assert!(is_part_of(2, &part.slice(1..)).is_err());
    }
}
