//! Decides from the nodes' views whether a change is complete.

use super::counted;
use super::view::View;

/// The condition that `--wait` waits for.
#[derive(Clone, Copy)]
pub enum Goal {
    Active(u64),
    Gone(u64),
    /// The node has no sockets and leads nothing.
    Drained(u64),
    /// No move is pending.
    Moved,
    /// All nodes that respond have this feature level.
    Level(u32),
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Reached(String),
    Pending(String),
    /// Another change has made the goal unreachable.
    Overtaken(String),
    /// Only this node's own view can decide, and it is missing.
    Needs(u64),
}

impl Goal {
    /// Whether the change progresses by moving replicas.
    pub fn has_moves(self) -> bool {
        matches!(self, Goal::Gone(_) | Goal::Moved)
    }

    /// Judges by `newest`, the most recent of `views`.
    pub fn judge(self, newest: &View, views: &[View]) -> Verdict {
        let own = |id| views.iter().find(|view| view.node == id);
        let pending = newest.moves_pending.unwrap_or(0);
        let moves = format!("{} pending", counted(pending, "move"));
        match self {
            Goal::Active(id) => judge_active(id, newest, own(id)),
            Goal::Drained(id) => judge_drained(id, newest, own(id)),
            Goal::Gone(id) => match newest.member(id) {
                None => Verdict::Reached(format!("node {id} is removed")),
                Some(member) if member.is("active") => {
                    Verdict::Overtaken(format!("the removal of node {id} was cancelled"))
                }
                Some(_) => Verdict::Pending(format!("node {id} is leaving, {moves}")),
            },
            Goal::Moved if pending == 0 => Verdict::Reached("all moves are complete".to_owned()),
            Goal::Moved => Verdict::Pending(moves),
            Goal::Level(level) => match views.iter().find(|it| it.feature_level < Some(level)) {
                Some(View { node, .. }) => {
                    Verdict::Pending(format!("waiting for node {node} to reach level {level}"))
                }
                None => Verdict::Reached(format!("the nodes are at level {level}")),
            },
        }
    }
}

fn judge_active(id: u64, newest: &View, own: Option<&View>) -> Verdict {
    let Some(member) = newest.member(id).filter(|it| !it.is("leaving")) else {
        return Verdict::Overtaken(format!("node {id} was removed"));
    };
    let is_active = |view: &View| view.member(id).is_some_and(|it| it.is("active"));
    if member.is("draining") {
        Verdict::Overtaken(format!("node {id} was drained"))
    } else if !member.up {
        Verdict::Pending(format!("waiting for node {id} to start and connect"))
    } else if is_active(newest) && own.is_none_or(is_active) {
        Verdict::Reached(format!("node {id} is active"))
    } else {
        Verdict::Pending(format!("node {id} is copying the directory"))
    }
}

fn judge_drained(id: u64, newest: &View, own: Option<&View>) -> Verdict {
    let Some(member) = newest.member(id) else {
        return Verdict::Reached(format!("node {id} is removed"));
    };
    if member.is("active") {
        return Verdict::Overtaken(format!("node {id} was returned to service"));
    }
    let Some(own) = own else {
        return match member.up {
            true => Verdict::Needs(id),
            false => Verdict::Reached(format!("node {id} is down")),
        };
    };
    let sockets = own.usage.map_or(0, |usage| usage.sockets);
    let leads_directory = own.directory.leader == Some(id);
    let leading = own.groups.leading.max(leads_directory.into());
    if sockets == 0 && leading == 0 {
        return Verdict::Reached(format!("node {id} has no sockets and leads nothing"));
    }
    let (sockets, groups) = (counted(sockets, "socket"), counted(leading, "group"));
    let hint = match newest.replication == Some(1) && leading > 0 {
        true => "; a channel with one replica has no other leader",
        false => "",
    };
    Verdict::Pending(format!("node {id} has {sockets} and leads {groups}{hint}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the view of `node`, in which node 2 is up and has `state`.
    fn view(node: u64, state: &str, sockets: u64) -> View {
        let view = json!({
            "cluster": "c", "node": node, "problems": [], "usage": { "sockets": sockets },
            "nodes": [{ "id": 2, "up": true, "state": state }],
            "groups": { "open": 1, "leading": 0 }, "directory": { "leader": 1 },
        });
        serde_json::from_value(view).unwrap()
    }

    #[test]
    fn the_wait_for_a_removal_ends_when_it_is_cancelled() {
        let judge = |state| Goal::Gone(2).judge(&view(1, state, 0), &[]);
        assert!(matches!(judge("leaving"), Verdict::Pending(_)));
        assert!(matches!(judge("active"), Verdict::Overtaken(_)));
    }

    #[test]
    fn only_a_node_itself_shows_that_it_is_drained() {
        let judge = |views: &[View]| Goal::Drained(2).judge(&views[0], views);
        let other = || view(1, "draining", 0);
        assert_eq!(judge(&[other()]), Verdict::Needs(2));
        let busy = judge(&[other(), view(2, "draining", 3)]);
        assert!(matches!(busy, Verdict::Pending(text) if text.contains("3 sockets")));
        let idle = judge(&[other(), view(2, "draining", 0)]);
        assert!(matches!(idle, Verdict::Reached(_)));
        let undone = judge(&[view(1, "active", 0)]);
        assert!(matches!(undone, Verdict::Overtaken(_)));
    }
}
