use super::LearnsOfCommits::ByItself;
use super::LearnsOfCommits::Later;
use super::LearnsOfCommits::Notified;
use super::*;

const NOTIFICATION: Sent = Sent {
    readmissions: 0,
    bytes: 0,
    upto: None,
};

impl Replica {
    #[track_caller]
    fn propose(&mut self) -> Sent {
        match self.takes(Event::Propose(&BLANK))[..] {
            [Action::Append(_), Action::Send { sent, .. }] => sent,
            ref actions => panic!("{actions:?}"),
        }
    }

    /// The followers that are sent a request because of the event.
    #[track_caller]
    fn sends(&mut self, event: Event<'_>) -> Vec<NodeId> {
        let mut nodes = Vec::new();
        for action in self.takes(event) {
            if let Action::Send { to, .. } = action {
                nodes.extend(to.among(self.core.voters()));
            }
        }
        nodes
    }
}

fn answered(by: NodeId, sent: Sent, learns: LearnsOfCommits) -> Event<'static> {
    Event::Answered { by, sent, learns }
}

/// A leader of three with one entry, on its own disk.
fn with_entry() -> (Replica, Sent) {
    let mut leader = Replica::open(1, &VOTERS);
    let sent = leader.propose();
    assert_eq!(leader.sends(Event::Durable(id(1, 1))), [2, 3]);
    (leader, sent)
}

/// The same after node 2 was gone for a moment.
fn with_detached() -> (Replica, Sent) {
    let (mut leader, sent) = with_entry();
    leader.facts.down = vec![2];
    assert_eq!(leader.takes(Event::Failed { to: 2, sent }), []);
    assert_eq!(leader.core.detached(), [2]);
    leader.facts.down.clear();
    (leader, sent)
}

#[test]
fn a_follower_that_finds_out_is_notified_only_when_it_is_late_or_has_fallen_back() {
    let (mut leader, sent) = with_entry();
    assert_eq!(leader.sends(answered(2, sent, ByItself)), []);
    assert_eq!(leader.sends(Event::Due(Deferred::NotifyListening)), [3]);
    assert_eq!(leader.sends(answered(2, NOTIFICATION, Notified)), [2]);
}

#[test]
fn a_follower_without_listeners_is_notified_after_a_lull_or_for_a_read() {
    for cause in [Event::Due(Deferred::NotifyAll), Event::FlushCommitIndex] {
        let (mut leader, sent) = with_entry();
        assert_eq!(leader.sends(answered(2, sent, Later)), []);
        assert_eq!(leader.sends(answered(3, sent, Notified)), [3]);
        assert_eq!(leader.sends(cause), [2]);
    }
}

#[test]
fn among_five_three_disks_commit_and_no_follower_finds_out() {
    let mut leader = Replica::open(1, &FIVE);
    let sent = leader.propose();
    assert_eq!(leader.sends(Event::Durable(id(1, 1))), []);
    assert_eq!(leader.sends(answered(2, sent, ByItself)), []);
    assert_eq!(leader.sends(answered(3, sent, ByItself)), [2, 3, 4, 5]);
    assert_eq!(leader.core.lags(), [(2, 0), (3, 0), (4, 1), (5, 1)]);
}

/// The result of a read for node 3.
fn read(after: LogId, entries: &[Entry]) -> Event<'_> {
    Event::Read {
        node: 3,
        after,
        entries,
    }
}

#[test]
fn a_follower_with_a_full_window_lags_and_catches_up_from_the_log() {
    let mut leader = Replica::open(1, &VOTERS);
    let mut owed = Vec::new();
    for _ in 0..in_flight::REQUESTS_MAX {
        let sent = leader.propose();
        leader.takes(answered(2, sent, Later));
        owed.push(sent);
    }
    let after = id(1, leader.core.last_index());
    let missed = [1, 2].map(|more| entry(id(1, after.index + more)));
    for entry in &missed {
        assert_eq!(leader.sends(Event::Propose(&BLANK)), [2]);
        let sent = Sent {
            upto: Some(entry.log_id.index),
            ..owed[0]
        };
        leader.takes(answered(2, sent, Later));
    }
    leader.takes(Event::Durable(missed[1].log_id));
    let answers = owed.iter().map(|sent| answered(3, *sent, Later));
    let mut actions: Vec<Action> = answers.flat_map(|event| leader.takes(event)).collect();
    actions.retain(|action| matches!(action, Action::Read { .. }));
    assert_eq!(actions, [Action::Read { node: 3, after }]);

    let actions = leader.takes(read(after, &missed[..1]));
    let [Action::Send { request, .. }, Action::Read { .. }] = &actions[..] else {
        panic!("{actions:?}");
    };
    assert_eq!((request.prev, request.commit), (after, missed[0].log_id));
    assert_eq!(request.durable, missed[0].log_id.index);
    assert_eq!(leader.takes(read(after, &missed)), [], "an outdated read");
    assert_eq!(leader.sends(read(missed[0].log_id, &missed[1..])), [3, 3]);
    assert_eq!(leader.sends(Event::Propose(&BLANK)), [2, 3]);
}

#[test]
fn a_follower_on_a_congested_link_lags_only_if_a_majority_does_not() {
    for (congested, current) in [(vec![3], vec![2]), (vec![2, 3], vec![2, 3])] {
        let mut leader = Replica::open(1, &VOTERS);
        leader.facts.congested = congested;
        assert_eq!(
            leader.sends(Event::Propose(&BLANK)),
            [2, 3],
            "a quiet group"
        );
        assert_eq!(leader.sends(Event::Propose(&BLANK)), current);
    }
}

#[test]
fn a_read_that_does_not_continue_the_followers_log_ends_the_fast_path() {
    for entries in [vec![], vec![entry(id(1, 3))], vec![entry(id(0, 2))]] {
        let (mut leader, _) = with_entry();
        leader.facts.congested = vec![3];
        leader.takes(Event::Propose(&BLANK));
        assert_eq!(leader.takes(read(id(1, 1), &entries)), [Action::FallBack]);
    }
}

#[test]
fn uncommitted_entries_are_bounded() {
    let mut leader = Replica::open(1, &VOTERS);
    for _ in 0..unapplied::ENTRIES_MAX {
        leader.takes(Event::Propose(&BLANK));
    }
    leader.declines(Event::Propose(&BLANK));
}

#[test]
fn a_leader_falls_back_if_a_living_follower_refuses_or_no_majority_is_left() {
    for down in [vec![], vec![3]] {
        let (mut leader, sent) = with_detached();
        leader.facts.down = down;
        assert_eq!(
            leader.takes(Event::Failed { to: 3, sent }),
            [Action::FallBack]
        );
    }
}

#[test]
fn a_resumed_leader_replicates_nothing_until_it_appends() {
    let mut replica = Replica::open(1, &VOTERS);
    let crate::core::Role::Leader(leader) = &mut replica.core.role else {
        panic!("the replica resumes its term");
    };
    // A commit notification to one follower is in flight. It reveals no gap in the other's log.
    leader.under_way += 1;
    assert!(!replica.core.is_replicating(&replica.facts));
    replica.propose();
    assert!(replica.core.is_replicating(&replica.facts));
}

#[test]
fn a_follower_is_readmitted_if_its_log_is_the_beginning_of_the_leaders() {
    let missed = |after, ids: &[LogId], purged| Missed {
        after,
        entries: ids.iter().copied().map(entry).collect(),
        purged,
    };
    let last = id(1, 1);
    for missed in &[
        missed(id(1, 4), &[], None),
        missed(id(1, 0), &[FIRST, last], None),
        missed(FIRST, &[FIRST], None),
        missed(FIRST, &[FIRST, id(0, 1)], None),
        missed(last, &[last], None),
    ] {
        with_detached()
            .0
            .declines(Event::Readmit { node: 2, missed });
    }
    for missed in &[
        missed(FIRST, &[FIRST, last], None),
        missed(FIRST, &[last], Some(FIRST)),
    ] {
        let (mut leader, _) = with_detached();
        let (node, after, entries) = (2, FIRST, &[entry(last)]);
        assert_eq!(
            leader.takes(Event::Readmit { node, missed }),
            [Action::Read { node, after }]
        );
        assert_eq!(
            leader.sends(Event::Read {
                node,
                after,
                entries
            }),
            [2, 2]
        );
        assert_eq!(leader.takes(Event::Readmit { node: 2, missed }), []);
        assert_eq!(
            leader.takes(Event::Failed {
                to: 2,
                sent: NOTIFICATION
            }),
            [],
            "from before"
        );
        assert_eq!(leader.sends(Event::Propose(&BLANK)), [2, 3]);
    }
}

#[test]
fn a_follower_that_is_back_and_not_readmitted_is_left_to_full_raft() {
    let (mut leader, _) = with_detached();
    assert_eq!(leader.sends(Event::Propose(&BLANK)), [3]);
    leader.facts.now += readmission::READMITTED_WITHIN;
    leader.declines(Event::Propose(&BLANK));
}

/// Re-admits node 2 with an empty log.
fn readmit_emptied(leader: &mut Replica) {
    let missed = &Missed {
        after: FIRST,
        entries: vec![entry(FIRST), entry(id(1, 1))],
        purged: None,
    };
    leader.takes(Event::Readmit { node: 2, missed });
}

#[test]
fn an_acknowledgement_does_not_count_after_the_follower_has_lost_the_entry() {
    for arrives_late in [false, true] {
        let mut leader = Replica::open(1, &VOTERS);
        let (first, second) = (leader.propose(), leader.propose());
        if !arrives_late {
            leader.takes(answered(2, first, Later));
        }
        leader.facts.down = vec![2];
        leader.takes(Event::Failed {
            to: 2,
            sent: second,
        });
        leader.facts.down.clear();
        readmit_emptied(&mut leader);
        if arrives_late {
            leader.takes(answered(2, first, Later));
        }
        leader.takes(Event::Durable(id(1, 1)));
        assert_eq!(leader.core.log.committed, FIRST, "only one disk has it");
        leader.takes(answered(3, first, Later));
        assert_eq!(leader.core.log.committed, id(1, 1));
    }
}

#[test]
fn a_pending_catch_up_never_sends_the_commit_index_of_a_later_term() {
    let (mut leader, _) = with_detached();
    readmit_emptied(&mut leader);
    let read = Event::Read {
        node: 2,
        after: FIRST,
        entries: &[entry(id(1, 1))],
    };
    // The successor has committed another entry at index 1. Only full Raft may learn that.
    leader.declines(Event::Append(&FastAppend {
        commit: id(2, 1),
        ..request(3, 2, FIRST, 1)
    }));
    let mut fallen_back = Replica {
        core: leader.core.clone(),
        facts: Given::default(),
    };
    fallen_back.core.end();
    fallen_back.declines(read);

    let actions = leader.takes(read);
    let [Action::Send { request, .. }, ..] = &actions[..] else {
        panic!("{actions:?}");
    };
    assert_eq!((request.term, request.commit), (1, FIRST));
}

#[test]
fn a_response_that_waited_for_no_fsync_commits_nothing() {
    let (mut leader, sent) = with_entry();
    leader.takes(answered(2, NOTIFICATION, ByItself));
    assert_eq!(leader.core.log.committed, FIRST);
    leader.takes(answered(2, sent, ByItself));
    assert_eq!(leader.core.log.committed, id(1, 1));
}
