use super::*;

const CAMPAIGN: Event<'_> = Event::Campaign { replaces: 1 };

fn asks(candidate: NodeId, term: u64, last: LogId, dead: Option<NodeId>) -> Event<'static> {
    Event::VoteRequest {
        request: FastVoteRequest {
            candidate,
            term,
            last,
            commit: FIRST,
        },
        dead,
    }
}

/// Node 2 campaigns while node 1 is down. Returns the actions of the last vote.
fn campaign(replica: &mut Replica, is_granted: bool) -> Vec<Action> {
    replica.facts.down = vec![1];
    replica.takes(CAMPAIGN);
    assert_eq!(replica.takes(Event::Vote { by: 3, is_granted }), []);
    replica.takes(Event::Vote {
        by: 2,
        is_granted: true,
    })
}

#[test]
fn a_follower_votes_where_nothing_is_to_be_decided() {
    let mut replica = Replica::open(2, &VOTERS);
    replica.takes(Event::Append(&request(1, 1, FIRST, 1)));
    let last = id(1, 1);
    replica.declines(asks(3, 2, last, None));
    replica.declines(asks(3, 1, last, Some(1)));
    replica.declines(asks(3, 2, FIRST, Some(1)));
    replica.declines(asks(3, 2, id(1, 2), Some(1)));
    replica.declines(asks(3, 3, id(2, 1), Some(1)));
    assert_eq!(
        replica.takes(asks(3, 4, last, Some(1))),
        [Action::GrantThenAnswer(vote(4, 3, false))]
    );
    replica.declines(asks(1, 4, last, Some(3)));
    replica.declines(Event::Append(&request(1, 1, last, 1)));
    replica.declines(Event::Append(&request(1, 5, last, 1)));
    assert_eq!(
        replica.takes(Event::Append(&request(3, 4, last, 0))),
        [Action::ConfirmVote, Action::Answer]
    );
    replica.takes(asks(3, 5, last, None));
}

#[test]
fn a_candidate_needs_a_majority_to_ask_and_neither_follows_nor_votes() {
    let mut replica = Replica::open(2, &VOTERS);
    replica.declines(Event::Campaign { replaces: 3 });
    replica.facts.down = vec![1, 3];
    replica.declines(CAMPAIGN);
    replica.facts.down = vec![1];
    replica.takes(CAMPAIGN);
    assert!(!replica.core.is_idle());
    replica.declines(CAMPAIGN);
    replica.declines(Event::Append(&request(1, 1, FIRST, 1)));
    replica.declines(asks(3, 9, FIRST, Some(1)));
}

#[test]
fn a_candidate_falls_back_without_a_majority_or_without_its_own_vote() {
    assert_eq!(
        campaign(&mut Replica::open(2, &VOTERS), false),
        [Action::FallBack]
    );
    let mut replica = Replica::open(2, &VOTERS);
    replica.takes(CAMPAIGN);
    let [.., last] = VOTERS.map(|by| {
        replica.takes(Event::Vote {
            by,
            is_granted: by != 2,
        })
    });
    assert_eq!(last, [Action::FallBack]);
}

/// Raft's figure 8.
#[test]
fn entries_of_an_earlier_term_are_committed_with_a_blank_one() {
    let mut replica = Replica::open(2, &VOTERS);
    replica.takes(Event::Append(&request(1, 1, FIRST, 1)));
    let actions = campaign(&mut replica, true);
    let [.., Action::Append(blank), Action::Send { sent, .. }] = &actions[..] else {
        panic!("{actions:?}");
    };
    assert_eq!(*blank, entry(id(2, 2)));
    replica.takes(Event::Answered {
        by: 3,
        sent: *sent,
        learns: LearnsOfCommits::Later,
    });
    replica.declines(Event::Due(Deferred::Durable(id(1, 1))));
    assert_eq!(replica.core.log.committed, FIRST);
    replica.takes(Event::Durable(id(2, 2)));
    assert_eq!(replica.core.log.committed, id(2, 2));
}

#[test]
fn a_leader_whose_log_is_committed_only_announces_itself() {
    let actions = campaign(&mut Replica::open(2, &VOTERS), true);
    let [
        Action::ConfirmVote,
        Action::Lead { term: 2 },
        Action::Send { request, .. },
    ] = &actions[..]
    else {
        panic!("{actions:?}");
    };
    assert!(request.is_empty());
}

#[test]
fn a_candidate_does_not_wait_for_a_slow_voter() {
    let mut candidate = Replica::open(2, &VOTERS);
    candidate.facts.slow = vec![1];
    candidate.takes(Event::Campaign { replaces: 1 });
    for by in [2, 3] {
        candidate.takes(Event::Vote {
            by,
            is_granted: true,
        });
    }
    assert_eq!(candidate.core.detached(), [1]);
}
