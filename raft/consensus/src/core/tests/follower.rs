use super::*;

#[test]
fn only_what_follows_is_taken() {
    let mut replica = Replica::open(2, &VOTERS);
    let last = id(1, 1);
    let actions = replica.takes(Event::Append(&request(1, 1, FIRST, 1)));
    assert_eq!(actions, [Action::AppendThenAnswer(vec![entry(last)])]);
    for other in [
        request(1, 1, FIRST, 1),
        request(1, 1, id(1, 9), 1),
        request(1, 1, id(0, 1), 1),
        request(3, 1, last, 1),
        request(3, 2, FIRST, 1),
        request(1, 1, last, unapplied::ENTRIES_MAX),
    ] {
        replica.declines(Event::Append(&other));
    }
    replica.core.end();
    replica.declines(Event::Append(&request(1, 1, last, 1)));
}

#[test]
fn commits_gather_until_a_notification_unless_there_are_listeners() {
    let committing = |prev, entries| FastAppend {
        commit: id(1, 1),
        ..request(1, 1, prev, entries)
    };
    let apply = Action::Apply(vec![entry(id(1, 1))]);
    for has_listeners in [false, true] {
        let mut replica = Replica::open(2, &VOTERS);
        replica.facts.has_listeners = has_listeners;
        let actions = replica.takes(Event::Append(&committing(FIRST, 2)));
        assert_eq!(actions.contains(&apply), has_listeners);
        let actions = replica.takes(Event::Append(&committing(id(1, 2), 0)));
        assert_eq!(actions.contains(&apply), !has_listeners);
        assert!(!replica.core.is_idle());
        replica.takes(Event::Applied);
        assert!(replica.core.is_idle());
    }
}

#[test]
fn two_disks_commit_among_three_voters_and_in_the_leaders_term() {
    let last = id(1, 1);
    for (voters, term, committed) in [
        (&VOTERS[..], 1, last),
        (&VOTERS, 2, FIRST),
        (&FIVE, 1, FIRST),
    ] {
        let mut replica = Replica::open(2, voters);
        assert_eq!(replica.core.learns_of_commits(), LearnsOfCommits::Notified);
        replica.takes(Event::Append(&request(1, 1, FIRST, 1)));
        assert_eq!(replica.core.learns_of_commits(), LearnsOfCommits::ByItself);
        replica.takes(Event::Append(&FastAppend {
            durable: 1,
            ..request(1, term, last, 0)
        }));
        assert_eq!(replica.core.log.committed, FIRST);
        replica.takes(Event::Durable(last));
        assert_eq!(replica.core.log.committed, committed);
    }
}

#[test]
fn the_vote_of_a_later_leader_is_saved_before_its_entries() {
    let mut replica = Replica::open(2, &VOTERS);
    let actions = replica.takes(Event::Append(&request(3, 3, FIRST, 1)));
    assert_eq!(
        actions,
        [
            Action::Follow(vote(3, 3, true)),
            Action::AppendThenAnswer(vec![entry(id(3, 1))])
        ]
    );
    replica.declines(Event::Append(&request(1, 1, id(3, 1), 0)));
}

#[test]
fn a_store_that_is_not_settled_is_left_to_full_raft() {
    let opens = |node, stored| Core::open(node, stored, true, &Given::default()).is_some();
    let behind = |unapplied| Stored {
        last: id(1, 1),
        unapplied,
        ..stored(&VOTERS)
    };
    let membership = Entry {
        payload: vec![crate::payload::KIND_MEMBERSHIP].into(),
        ..entry(id(1, 1))
    };
    assert!(opens(2, behind(vec![entry(id(1, 1))])));
    assert!(!opens(1, behind(vec![entry(id(1, 1))])), "the leader");
    assert!(!opens(2, behind(vec![])), "too much to read");
    assert!(!opens(2, behind(vec![membership])));
    assert!(!opens(4, stored(&VOTERS)), "no voter");
    assert!(!opens(
        2,
        Stored {
            vote: vote(2, 3, false),
            ..stored(&VOTERS)
        }
    ));
}

#[test]
fn learners_and_joint_configurations_are_left_to_full_raft() {
    let with_learner = Membership::new(vec![VOTERS.into()], [4]);
    let joint = Membership::new(vec![VOTERS.into(), FIVE.into()], []);
    for membership in [with_learner, joint] {
        for node in FIVE {
            let stored = Stored {
                membership: membership.clone(),
                ..stored(&VOTERS)
            };
            let core = Core::open(node, stored, true, &Given::default());
            assert_eq!(core, None, "{membership:?}");
        }
    }
}

#[test]
fn a_repeated_entry_is_not_acknowledged_although_it_is_committed() {
    let mut replica = Replica::open(2, &VOTERS);
    let committed = FastAppend {
        commit: id(1, 1),
        ..request(1, 1, FIRST, 1)
    };
    replica.takes(Event::Append(&committed));
    assert_eq!(replica.core.log.committed, id(1, 1));
    // Its fsync is still pending. Full Raft starts only after it, and then responds.
    replica.declines(Event::Append(&committed));
}
