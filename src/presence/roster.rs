//! The users of all channels, and the pending notices about them. No I/O; time is an argument.
//!
//! A user is a member of a channel while they have a socket in it on any node, and for [`LINGER`] afterwards.
//! A reconnect therefore produces no notice, and a channel with at most [`NAMES_MAX`] members produces at
//! most twice that many notices in that period.

use std::collections::BTreeSet;
use std::collections::HashMap;
use std::collections::HashSet;
use std::sync::Arc;

use accord_raft::GroupId;
use accord_raft::names::Username;

use super::ServerId;
use super::notice::Notice;
use super::notice::Occupancy;
use super::notice::PresenceEvent;
use super::notice::Report;

/// The time since the node started. The type is small because every member stores one.
pub type Tick = u32;
pub const SECOND: Tick = 10;
/// The grace period for which a user remains a member after their last socket closes.
pub const LINGER: Tick = 10 * SECOND;
/// The maximum number of users listed by name. A larger channel is a *crowd* and reports only its user count.
const NAMES_MAX: usize = 100;
/// The number of unreported changes at which a channel forgets their order, and becomes a crowd until its next report.
const UNREPORTED_MAX: usize = 4 * NAMES_MAX;
/// A report lists all users if it has more changes than this, plus one for every `NAMES_PER_CHANGE` users. A client
/// spends about as long on one frame as on that many names.
const SINGLE_CHANGES_MIN: usize = 4;
const NAMES_PER_CHANGE: usize = 8;

/// An interned username, shared by all channels of the user.
pub type Name = Arc<Username>;

/// The members of all channels, across all nodes.
#[derive(Debug, Default)]
pub struct Roster {
    channels: HashMap<GroupId, Members>,
    /// The interned names, each with the number of channels that use it.
    names: HashMap<Name, usize>,
    /// The number of members in all channels.
    members: usize,
    pub members_max: usize,
    /// Channels that may have members in their grace period.
    lingering: HashSet<GroupId>,
    /// Channels with changes that [`Roster::tick`] has not returned yet.
    changed: HashSet<GroupId>,
    /// The time of the next sweep, which expires disconnected members.
    next_sweep: Tick,
}

#[derive(Debug, Default)]
struct Members {
    by_name: HashMap<Name, Member>,
    /// Set while the channel is a crowd: the names that clients knew before it became one.
    crowd: Option<BTreeSet<String>>,
    /// The joins and leaves since the last report. A crowd has none.
    unreported: Vec<Notice>,
    /// The time after which a crowd is reported again.
    next_count: Tick,
    /// Known once a user has entered through this node.
    server: ServerId,
}

#[derive(Debug, Default)]
struct Member {
    /// A bitmask of the peers on which the user has a socket.
    peers: u64,
    /// The number of the user's sockets on this node.
    sockets: u32,
    /// The end of the grace period. It applies only while the user has no socket on any node.
    lingers_until: Tick,
}

impl Member {
    fn is_connected(&self) -> bool {
        self.peers != 0 || self.sockets > 0
    }
}

impl Roster {
    pub fn new(members_max: usize) -> Roster {
        Roster {
            members_max,
            ..Roster::default()
        }
    }

    /// Registers a local socket. Returns the number of the user's local sockets in the channel, or 0 if the
    /// roster is full.
    pub fn enter(&mut self, server: ServerId, channel: GroupId, user: &Username) -> u32 {
        let sockets = self.admit(channel, user).map_or(0, |member| {
            member.sockets += 1;
            member.sockets
        });
        self.channels
            .entry(channel)
            .and_modify(|it| it.server = server);
        sockets
    }

    /// Unregisters a local socket. Returns true if it was the user's last local socket in the channel.
    pub fn leave(&mut self, channel: GroupId, user: &Username, now: Tick) -> bool {
        self.release(channel, user, now).is_some_and(|member| {
            member.sockets -= 1;
            member.sockets == 0
        })
    }

    pub fn enter_remote(&mut self, peer: usize, channel: GroupId, user: &Username) {
        if let Some(member) = self.admit(channel, user) {
            member.peers |= 1 << peer;
        }
    }

    pub fn leave_remote(&mut self, peer: usize, channel: GroupId, user: &Username, now: Tick) {
        if let Some(member) = self.release(channel, user, now) {
            member.peers &= !(1 << peer);
        }
    }

    /// Treats all sockets on `peer` as closed at `since`.
    pub fn disconnect_peer(&mut self, peer: usize, since: Tick) {
        for (channel, members) in &mut self.channels {
            let mut has_lost = false;
            for member in members
                .by_name
                .values_mut()
                .filter(|it| it.peers & 1 << peer != 0)
            {
                member.peers &= !(1 << peer);
                member.lingers_until = member.lingers_until.max(since.saturating_add(LINGER));
                has_lost = true;
            }
            self.lingering.extend(has_lost.then_some(*channel));
        }
    }

    /// Returns the members with a socket on this node.
    pub fn local(&self) -> impl Iterator<Item = (ServerId, GroupId, &Name)> {
        self.channels.iter().flat_map(|(channel, members)| {
            let here = members
                .by_name
                .iter()
                .filter(|(_, member)| member.sockets > 0);
            here.map(|(name, _)| (members.server, *channel, name))
        })
    }

    pub fn name(&self, user: &Username) -> Name {
        let known = self.names.get_key_value(user);
        known.map_or_else(|| Arc::new(user.clone()), |(name, _)| Arc::clone(name))
    }

    pub fn occupancy(&self, channel: GroupId) -> Occupancy {
        self.channels
            .get(&channel)
            .unwrap_or(&Members::default())
            .occupancy()
    }

    pub fn sample(&self, channel: GroupId) -> Occupancy {
        self.channels
            .get(&channel)
            .unwrap_or(&Members::default())
            .sample()
    }

    /// Returns true if [`Roster::tick`] has returned all changed channels.
    pub fn is_settled(&self) -> bool {
        self.changed.is_empty()
    }

    /// Expires members, and returns the channels that have become due for a [`Roster::report`].
    pub fn tick(&mut self, now: Tick) -> Vec<GroupId> {
        if now > self.next_sweep {
            self.next_sweep = now.saturating_add(SECOND);
            for channel in std::mem::take(&mut self.lingering) {
                self.expire(channel, now);
            }
        }
        let must_wait = |members: &Members| members.crowd.is_some() && now <= members.next_count;
        self.changed
            .extract_if(|channel| !self.channels.get(channel).is_some_and(must_wait))
            .collect()
    }

    /// Takes all changes of a channel since its last report.
    pub fn report(&mut self, channel: GroupId, now: Tick) -> Report {
        self.changed.remove(&channel);
        let Some(members) = self.channels.get_mut(&channel) else {
            return Report::default();
        };
        let report = members.report(now);
        if members.by_name.is_empty() {
            self.channels.remove(&channel);
        }
        report
    }

    fn admit(&mut self, channel: GroupId, user: &Username) -> Option<&mut Member> {
        let members = self.channels.get(&channel);
        if !members.is_some_and(|members| members.by_name.contains_key(user)) {
            if self.members >= self.members_max {
                return None;
            }
            self.members += 1;
            let name = self.name(user);
            *self.names.entry(Arc::clone(&name)).or_default() += 1;
            let members = self.channels.entry(channel).or_default();
            let is_full =
                members.by_name.len() == NAMES_MAX || members.unreported.len() >= UNREPORTED_MAX;
            if members.crowd.is_none() && is_full {
                members.become_crowd();
            }
            members.by_name.insert(name, Member::default());
            members.record(user, PresenceEvent::Join);
            self.changed.insert(channel);
        }
        self.channels.get_mut(&channel)?.by_name.get_mut(user)
    }

    fn release(&mut self, channel: GroupId, user: &Username, now: Tick) -> Option<&mut Member> {
        let member = self.channels.get_mut(&channel)?.by_name.get_mut(user)?;
        member.lingers_until = now.saturating_add(LINGER);
        self.lingering.insert(channel);
        Some(member)
    }

    fn expire(&mut self, channel: GroupId, now: Tick) {
        let Some(members) = self.channels.get_mut(&channel) else {
            return;
        };
        let gone = members
            .by_name
            .extract_if(|_, it| !it.is_connected() && now > it.lingers_until);
        for (name, _) in gone.collect::<Vec<_>>() {
            self.members -= 1;
            members.record(&name, PresenceEvent::Leave);
            self.changed.insert(channel);
            match self.names.get_mut(&name) {
                Some(channels) if *channels > 1 => *channels -= 1,
                _ => drop(self.names.remove(&name)),
            }
        }
        members.by_name.shrink_to(2 * members.by_name.len());
        if !members.by_name.values().all(Member::is_connected) {
            self.lingering.insert(channel);
        }
    }
}

impl Members {
    fn become_crowd(&mut self) {
        let mut given = self.names();
        for notice in std::mem::take(&mut self.unreported).into_iter().rev() {
            match notice {
                Notice::Presence {
                    username,
                    event: PresenceEvent::Join,
                } => drop(given.remove(&username)),
                Notice::Presence {
                    username,
                    event: PresenceEvent::Leave,
                } => drop(given.insert(username)),
                Notice::Occupancy(_) => {}
            }
        }
        self.crowd = Some(given);
    }

    fn report(&mut self, now: Tick) -> Report {
        let singles_max = SINGLE_CHANGES_MIN + self.by_name.len() / NAMES_PER_CHANGE;
        let needs_occupancy = self.crowd.is_some() || self.unreported.len() > singles_max;
        if self.crowd.is_some() {
            self.next_count = now.saturating_add(SECOND);
            self.end_crowd_if_small();
        }
        Report {
            changes: std::mem::take(&mut self.unreported),
            occupancy: needs_occupancy.then(|| Notice::Occupancy(self.occupancy())),
        }
    }

    /// Records the net joins and leaves since the channel became a crowd, because single-channel sockets receive no
    /// occupancy notices.
    fn end_crowd_if_small(&mut self) {
        let Some(given) = self.crowd.take_if(|_| self.by_name.len() <= NAMES_MAX) else {
            return;
        };
        let here = self.names();
        for (names, event) in [
            (&given - &here, PresenceEvent::Leave),
            (&here - &given, PresenceEvent::Join),
        ] {
            let notice = |username| Notice::Presence { username, event };
            self.unreported.extend(names.into_iter().map(notice));
        }
    }

    fn names(&self) -> BTreeSet<String> {
        self.sample().users.into_iter().flatten().collect()
    }

    fn record(&mut self, user: &Username, event: PresenceEvent) {
        if self.crowd.is_none() {
            let username = user.as_str().to_owned();
            self.unreported.push(Notice::Presence { username, event });
        }
    }

    fn occupancy(&self) -> Occupancy {
        match self.by_name.len() {
            0..=NAMES_MAX => self.sample(),
            count => Occupancy { count, users: None },
        }
    }

    fn sample(&self) -> Occupancy {
        let names = self.by_name.keys().take(NAMES_MAX);
        let mut users: Vec<_> = names.map(|name| name.as_str().to_owned()).collect();
        users.sort_unstable();
        Occupancy {
            count: self.by_name.len(),
            users: Some(users),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use std::ops::Range;

    const SERVER: ServerId = [1; 16];
    const CHANNEL: GroupId = GroupId(7);

    pub fn user(number: usize) -> Username {
        Username::parse(format!("u{number}")).unwrap()
    }

    /// Returns the occupancy and the changes of each report.
    fn during(roster: &mut Roster, ticks: Range<Tick>) -> Vec<Notice> {
        let mut notices = Vec::new();
        for now in ticks {
            for channel in roster.tick(now) {
                let report = roster.report(channel, now);
                notices.extend(report.occupancy.into_iter().chain(report.changes));
            }
        }
        notices
    }

    fn moved(number: usize, event: PresenceEvent) -> Notice {
        Notice::Presence {
            username: format!("u{number}"),
            event,
        }
    }

    #[test]
    fn a_user_joins_with_the_first_socket_and_leaves_a_while_after_the_last() {
        let mut roster = Roster::new(1);
        roster.enter(SERVER, CHANNEL, &user(1));
        roster.enter_remote(0, CHANNEL, &user(1));
        roster.leave(CHANNEL, &user(1), 0);
        assert_eq!(roster.enter(SERVER, CHANNEL, &user(2)), 0);
        assert_eq!(during(&mut roster, 0..500), [moved(1, PresenceEvent::Join)]);
        roster.leave_remote(0, CHANNEL, &user(1), 500);
        assert_eq!(during(&mut roster, 500..601), []);
        assert_eq!(
            during(&mut roster, 601..612),
            [moved(1, PresenceEvent::Leave)]
        );
        assert!(
            roster.channels.is_empty() && roster.names.is_empty() && roster.lingering.is_empty()
        );
        assert_eq!(roster.enter(SERVER, CHANNEL, &user(2)), 1);
    }

    #[test]
    fn many_changes_are_also_reported_as_one_list() {
        let mut roster = Roster::new(1_000);
        let mut enter = |numbers: Range<usize>| {
            numbers.for_each(|number| roster.enter_remote(0, CHANNEL, &user(number)));
            let report = roster.report(CHANNEL, 0);
            (report.changes.len(), report.for_multiplexed().len())
        };
        assert_eq!(enter(0..4), (4, 4));
        assert_eq!(enter(4..90), (86, 1));
        assert_eq!(enter(90..100), (10, 10));
    }

    #[test]
    fn a_channel_that_waits_long_for_its_report_keeps_only_the_net_changes() {
        let mut roster = Roster::new(1_000);
        let mut now = 0;
        for number in 0..UNREPORTED_MAX {
            roster.enter_remote(0, CHANNEL, &user(number));
            roster.leave_remote(0, CHANNEL, &user(number), now);
            now += 2 * LINGER;
            roster.tick(now);
        }
        roster.enter_remote(0, CHANNEL, &user(7));
        let report = roster.report(CHANNEL, now);
        assert_eq!(report.changes, [moved(7, PresenceEvent::Join)]);
        assert!(report.occupancy.is_some());
    }

    #[test]
    fn a_crowd_is_counted_once_a_second_and_its_reconnects_are_no_news() {
        let mut roster = Roster::new(10_000);
        roster.enter_remote(0, CHANNEL, &user(9));
        assert_eq!(during(&mut roster, 0..1), [moved(9, PresenceEvent::Join)]);
        let mut notices = Vec::new();
        for now in 0..20 {
            (0..150).for_each(|number| {
                roster.enter_remote(0, CHANNEL, &user(now as usize * 150 + number))
            });
            notices.extend(during(&mut roster, now..now + 1));
        }
        notices.extend(during(&mut roster, 20..100));
        assert_eq!(notices.len(), 3);
        assert_eq!(
            notices[2],
            Notice::Occupancy(Occupancy {
                count: 3_000,
                users: None
            })
        );
        assert_eq!(roster.sample(CHANNEL).users.unwrap().len(), NAMES_MAX);

        roster.disconnect_peer(0, 100);
        assert_eq!(during(&mut roster, 100..190), []);
        (0..3_000).for_each(|number| roster.enter_remote(1, CHANNEL, &user(number)));
        assert_eq!(during(&mut roster, 190..500), []);

        roster.enter(SERVER, CHANNEL, &user(5));
        roster.disconnect_peer(1, 500);
        let rest = Occupancy {
            count: 1,
            users: Some(vec!["u5".to_owned()]),
        };
        assert_eq!(
            during(&mut roster, 500..700),
            [
                Notice::Occupancy(rest),
                moved(9, PresenceEvent::Leave),
                moved(5, PresenceEvent::Join)
            ]
        );
        roster.enter(SERVER, CHANNEL, &user(6));
        assert_eq!(
            during(&mut roster, 700..701),
            [moved(6, PresenceEvent::Join)]
        );
    }
}
