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

#[test]
fn back_pressure_lasts_until_every_attached_follower_has_answered_half() {
    let mut leader = Replica::open(1, &VOTERS);
    let sent: Vec<Sent> = (1..in_flight::REQUESTS_MAX)
        .map(|_| leader.propose())
        .collect();
    assert!(
        leader
            .takes(Event::Propose(&BLANK))
            .contains(&Action::BackPressure(true))
    );
    for sent in &sent[..in_flight::REQUESTS_MAX / 2] {
        assert_eq!(leader.takes(answered(2, *sent, Later)), []);
    }
    leader.facts.down = vec![3];
    assert_eq!(
        leader.takes(Event::Failed {
            to: 3,
            sent: sent[0]
        }),
        [Action::BackPressure(false)]
    );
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
        assert_eq!(leader.sends(Event::Readmit { node: 2, missed }), [2, 2]);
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
