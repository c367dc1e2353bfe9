//! The settings that nodes compare in their handshake. Pure.
//!
//! The text is `replication=3 nodes=1,2,3`, which older versions compare as a whole. A node that has a roster or
//! was started with `--join` appends its standing: ` roster=7 managed=true peer=host:port`. No older version is in
//! such a cluster.

use std::fmt;

use accord_machine::directory::roster::ADDRESS_BYTES_MAX;
use accord_machine::directory::roster::NodeState;
use accord_machine::directory::roster::Roster;
use accord_transport::NodeId;
use accord_transport::Reason;
use accord_transport::Refusal;
use accord_transport::Settings;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fingerprint {
    replication: u32,
    nodes: Vec<NodeId>,
    pub(super) standing: Option<Standing>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Standing {
    /// The revision of the sender's roster, or 0 if it is joining and has none yet.
    pub(super) revision: u64,
    /// Whether the replication factor in the sender's file no longer counts.
    is_managed: bool,
    /// The sender's own address, from its file.
    pub(super) peer: String,
}

impl Fingerprint {
    pub(super) fn of(
        node: NodeId,
        configured: &Roster,
        view: &Roster,
        has_joined: bool,
    ) -> Fingerprint {
        let own = configured
            .nodes
            .get(&node)
            .filter(|_| view.revision > 0 || has_joined);
        Fingerprint {
            replication: configured.replication,
            nodes: configured.nodes.keys().copied().collect(),
            standing: own.map(|own| Standing {
                revision: view.revision,
                is_managed: view.is_managed || has_joined,
                peer: own.peer.clone(),
            }),
        }
    }

    pub(super) fn parse(text: &str) -> Option<Fingerprint> {
        let mut fields = text.split(' ');
        let mut field = |name: &str| fields.next()?.strip_prefix(name)?.strip_prefix('=');
        let replication = field("replication")?.parse().ok()?;
        let nodes = field("nodes")?.split(',').map(|id| id.parse().ok());
        let nodes = nodes.collect::<Option<_>>()?;
        let is_address =
            |peer: &&str| peer.len() <= ADDRESS_BYTES_MAX && !peer.contains(char::is_control);
        let mut standing = || {
            Some(Standing {
                revision: field("roster")?.parse().ok()?,
                is_managed: field("managed")?.parse().ok()?,
                peer: field("peer").filter(is_address)?.to_owned(),
            })
        };
        Some(Fingerprint {
            replication,
            nodes,
            standing: standing(),
        })
    }

    fn is_managed(&self) -> bool {
        self.standing.as_ref().is_some_and(|it| it.is_managed)
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes: Vec<String> = self.nodes.iter().map(u64::to_string).collect();
        write!(
            f,
            "replication={} nodes={}",
            self.replication,
            nodes.join(",")
        )?;
        match &self.standing {
            Some(it) => write!(
                f,
                " roster={} managed={} peer={}",
                it.revision, it.is_managed, it.peer
            ),
            None => Ok(()),
        }
    }
}

/// Decides whether the node `own`, with this view, accepts `node` as a peer. `was_replaced` tells a joining node that
/// has been a member from a new one.
pub(super) fn check(
    own: NodeId,
    view: &Roster,
    ours: &Fingerprint,
    node: NodeId,
    theirs: Option<&Fingerprint>,
    was_replaced: impl FnOnce() -> bool,
) -> Result<Settings, Refusal> {
    let standing = theirs.and_then(|it| it.standing.as_ref());
    match view.state(node) {
        None if view.removed.contains(&node) => {
            let text = format!("node {node} was removed from the cluster");
            return Err(Refusal::new(Reason::Removed, text));
        }
        // Its introduction brings the roster that lists it.
        None if standing.is_some_and(|it| it.revision > view.revision) => {}
        None if view.revision > 0 => {
            let text = format!(
                "node {node} is not in the cluster of node {own}: add it with `accord cluster add`, and start it with --join"
            );
            return Err(Refusal::new(Reason::UnknownNode, text));
        }
        // Without the flag, new nodes that share a file could bootstrap a cluster of their own.
        Some(NodeState::Joining) if standing.is_none() && !was_replaced() => {
            let text = format!(
                "node {node} is new in this cluster: start it with `accord serve --node {node} --join`"
            );
            return Err(Refusal::new(Reason::OtherSettings, text));
        }
        None | Some(_) => {}
    }
    let is_compatible = theirs.is_some_and(|theirs| {
        let has_roster = ours.standing.is_some() || theirs.standing.is_some();
        ours.is_managed()
            || theirs.is_managed()
            || (has_roster && ours.replication == theirs.replication)
    });
    Ok(match is_compatible {
        true => Settings::Compatible,
        false => Settings::MustBeEqual,
    })
}

/// The entry point for the fuzz target. See [`crate::fuzzing`].
#[cfg(any(test, feature = "fuzzing"))]
pub fn fuzz(bytes: &[u8]) {
    if let Some(parsed) = Fingerprint::parse(&String::from_utf8_lossy(bytes)) {
        assert_eq!(Fingerprint::parse(&parsed.to_string()), Some(parsed));
    }
}

#[cfg(test)]
mod tests {
    use accord_machine::directory::roster::RosterNode;

    use super::*;

    const PLAIN: &str = "replication=3 nodes=1,2";

    fn roster(revision: u64, is_managed: bool) -> Roster {
        let record = |state| RosterNode {
            api: "a:1".into(),
            peer: "a:2".into(),
            zone: None,
            state,
        };
        let nodes = [
            (1, record(NodeState::Active)),
            (2, record(NodeState::Active)),
        ];
        let mut roster = Roster {
            revision,
            is_managed,
            replication: 3,
            nodes: nodes.into(),
            ..Roster::default()
        };
        if is_managed {
            roster.nodes.insert(4, record(NodeState::Joining));
            roster.removed.insert(3);
        }
        roster
    }

    fn verdict(view: &Roster, node: NodeId, theirs: &str) -> Result<Settings, Reason> {
        let ours = Fingerprint::of(1, &roster(0, false), view, false);
        let theirs = Fingerprint::parse(theirs);
        check(1, view, &ours, node, theirs.as_ref(), || false).map_err(|refusal| refusal.reason)
    }

    #[test]
    fn without_a_roster_the_text_is_that_of_older_versions() {
        let configured = roster(0, false);
        assert_eq!(
            Fingerprint::of(1, &configured, &configured, false).to_string(),
            PLAIN
        );
        assert_eq!(
            verdict(&configured, 2, "replication=3 nodes=1,2,3"),
            Ok(Settings::MustBeEqual)
        );
    }

    #[test]
    fn the_replication_factor_must_agree_until_the_cluster_is_managed() {
        let other = "replication=1 nodes=2,9";
        assert_eq!(
            verdict(&roster(1, false), 2, other),
            Ok(Settings::MustBeEqual)
        );
        assert_eq!(
            verdict(&roster(1, false), 2, "replication=3 nodes=2,9"),
            Ok(Settings::Compatible)
        );
        assert_eq!(
            verdict(&roster(5, true), 2, other),
            Ok(Settings::Compatible)
        );
    }

    #[test]
    fn the_roster_decides_who_may_connect() {
        let view = roster(5, true);
        let at = |revision| format!("{PLAIN} roster={revision} managed=true peer=b:2");
        assert_eq!(verdict(&view, 3, &at(9)), Err(Reason::Removed));
        assert_eq!(verdict(&view, 4, PLAIN), Err(Reason::OtherSettings));
        assert_eq!(verdict(&view, 4, &at(0)), Ok(Settings::Compatible));
        assert_eq!(verdict(&view, 7, &at(5)), Err(Reason::UnknownNode));
        assert_eq!(verdict(&view, 7, &at(6)), Ok(Settings::Compatible));
    }
}
