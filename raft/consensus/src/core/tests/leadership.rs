use super::Leadership::*;
use super::*;

/// What full Raft reports on node 2.
fn report(term: u64, leader: Option<NodeId>) -> Option<FullRaftView> {
    Some(FullRaftView {
        vote: vote(term, leader.unwrap_or(0), leader.is_some()),
        leader,
        leads: leader == Some(2),
    })
}

#[test]
fn another_leader_is_confirmed_only_by_acting() {
    let mut knowledge = Knowledge::new(2, Some(vote(1, 1, true)), false);
    assert_eq!(
        knowledge.leadership(report(1, Some(1))),
        FromDisk { node: 1, term: 1 }
    );
    assert_eq!(
        knowledge.leadership(report(2, Some(3))),
        Confirmed { node: 3, term: 2 }
    );
    knowledge.is_on_fast_path = true;
    knowledge.voted(vote(2, 3, true));
    knowledge.voted(vote(3, 3, false));
    assert_eq!(knowledge.leadership(None), Confirmed { node: 3, term: 3 });
    knowledge.voted(vote(4, 1, false));
    assert_eq!(knowledge.leadership(None), FromDisk { node: 1, term: 4 });
}

#[test]
fn a_leader_that_falls_back_is_unconfirmed_until_its_campaign_is_decided() {
    let mut knowledge = Knowledge::new(2, Some(vote(1, 2, true)), false);
    assert_eq!(knowledge.leadership(None), Unknown { term: 1 }, "restarted");
    knowledge.is_on_fast_path = true;
    knowledge.elected(2);
    assert_eq!(knowledge.leadership(None), ThisNode { node: 2, term: 2 });
    knowledge.is_on_fast_path = false;
    let campaigning = Some(FullRaftView {
        vote: vote(3, 2, false),
        leader: None,
        leads: false,
    });
    for (view, term) in [(None, 2), (report(0, None), 2), (campaigning, 3)] {
        assert_eq!(
            knowledge.leadership(view),
            ThisNodeUnconfirmed { node: 2, term }
        );
    }
    assert_eq!(knowledge.leadership(report(3, None)), Unknown { term: 3 });
    assert_eq!(
        knowledge.leadership(report(3, Some(2))),
        ThisNode { node: 2, term: 3 }
    );
    knowledge.end_reelection();
    assert_eq!(knowledge.leadership(campaigning), Unknown { term: 3 });
}

#[test]
fn a_return_keeps_the_leader_unless_full_raft_has_voted_meanwhile() {
    let leading = report(2, Some(2));
    let mut knowledge = Knowledge::new(2, Some(vote(1, 1, true)), false);
    knowledge.begin_return(leading.unwrap());
    knowledge.end_reelection();
    for view in [leading, None] {
        assert_eq!(knowledge.leadership(view), ThisNode { node: 2, term: 2 });
    }
    let mut deposed = knowledge;
    deposed.end_return(Some(vote(3, 1, false)), false);
    assert_eq!(deposed.leadership(None), Unknown { term: 3 });
    knowledge.end_return(Some(vote(2, 2, true)), true);
    assert_eq!(knowledge.leadership(None), ThisNode { node: 2, term: 2 });
}
