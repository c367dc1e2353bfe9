//! The users of all channels, and the pending notices about them. No I/O; time is an argument.
//!
//! A user is a member of a channel while they have a socket in it on any node, and for [`LINGER`] afterwards.
//! A reconnect therefore produces no notice, and a channel with at most [`NAMES_MAX`] members produces at
//! most twice that many notices in that period.

use std::collections::BTreeSet;
use std::collections::HashMap;
use std::collections::HashSet;
use std::collections::VecDeque;
use std::sync::Arc;

use accord_raft::GroupId;
use accord_raft::names::Username;

use super::notice::Notice;
use super::notice::Occupancy;
use super::notice::PresenceEvent;

/// The time since the node started. The type is small because every member stores one.
pub type Tick = u32;
pub const SECOND: Tick = 10;
/// The grace period for which a user remains a member after their last socket closes.
pub const LINGER: Tick = 10 * SECOND;
/// The maximum number of users listed by name. A larger channel is a *crowd* and reports only its user count.
const NAMES_MAX: usize = 100;
/// The maximum number of notices per channel and tick. It is well below the capacity of a tail's event
/// buffer.
const NOTICES_MAX: usize = 25;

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
    /// Channels with unreported changes, and their pending notices.
    unreported: HashMap<GroupId, VecDeque<Notice>>,
    /// The time of the next sweep, which expires disconnected members and reports the size of changed crowds.
    next_sweep: Tick,
}

#[derive(Debug, Default)]
struct Members {
    by_name: HashMap<Name, Member>,
    /// Set while the channel is a crowd: the names that clients knew before it became one.
    crowd: Option<BTreeSet<String>>,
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
    pub fn enter(&mut self, channel: GroupId, user: &Username) -> u32 {
        self.admit(channel, user).map_or(0, |member| {
            member.sockets += 1;
            member.sockets
        })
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
    pub fn local(&self) -> impl Iterator<Item = (GroupId, &Name)> {
        self.channels.iter().flat_map(|(channel, members)| {
            let here = members
                .by_name
                .iter()
                .filter(|(_, member)| member.sockets > 0);
            here.map(|(name, _)| (*channel, name))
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

    /// Returns true if no notices are pending.
    pub fn is_settled(&self) -> bool {
        self.unreported.is_empty()
    }

    /// Expires members and returns the notices that are due.
    pub fn tick(&mut self, now: Tick) -> Vec<(GroupId, Notice)> {
        let counts = now > self.next_sweep;
        if counts {
            self.next_sweep = now.saturating_add(SECOND);
            for channel in std::mem::take(&mut self.lingering) {
                self.expire(channel, now);
            }
        }
        let mut notices = Vec::new();
        self.unreported.retain(|channel, waiting| {
            let Some(members) = self.channels.get_mut(channel) else {
                return false;
            };
            if members.crowd.is_some() {
                if !counts {
                    return true;
                }
                *waiting = members.count();
            }
            let due = waiting.drain(..waiting.len().min(NOTICES_MAX));
            notices.extend(due.map(|notice| (*channel, notice)));
            if waiting.is_empty() && members.by_name.is_empty() {
                self.channels.remove(channel);
            }
            !waiting.is_empty()
        });
        notices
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
            let waiting = self.unreported.entry(channel).or_default();
            if members.crowd.is_none() && members.by_name.len() == NAMES_MAX {
                members.become_crowd(std::mem::take(waiting));
            }
            members.by_name.insert(name, Member::default());
            waiting.extend(members.notice(user, PresenceEvent::Join));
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
            let notice = members.notice(&name, PresenceEvent::Leave);
            self.unreported.entry(channel).or_default().extend(notice);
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
    fn become_crowd(&mut self, unsent: VecDeque<Notice>) {
        let mut given = self.names();
        for notice in unsent.into_iter().rev() {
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

    /// Returns an occupancy notice for a crowd. If the channel is no longer a crowd, also returns the net
    /// joins and leaves since it became one, because single-channel sockets receive no occupancy notices.
    fn count(&mut self) -> VecDeque<Notice> {
        let mut notices = VecDeque::from([Notice::Occupancy(self.occupancy())]);
        if let Some(given) = self.crowd.take_if(|_| self.by_name.len() <= NAMES_MAX) {
            let here = self.names();
            for (names, event) in [
                (&given - &here, PresenceEvent::Leave),
                (&here - &given, PresenceEvent::Join),
            ] {
                notices.extend(
                    names
                        .into_iter()
                        .map(|username| Notice::Presence { username, event }),
                );
            }
        }
        notices
    }

    fn names(&self) -> BTreeSet<String> {
        self.sample().users.into_iter().flatten().collect()
    }

    fn notice(&self, user: &Username, event: PresenceEvent) -> Option<Notice> {
        self.crowd.is_none().then(|| Notice::Presence {
            username: user.as_str().to_owned(),
            event,
        })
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

    const CHANNEL: GroupId = GroupId(7);

    pub fn user(number: usize) -> Username {
        Username::parse(format!("u{number}")).unwrap()
    }

    fn during(roster: &mut Roster, ticks: Range<Tick>) -> Vec<Notice> {
        ticks
            .flat_map(|now| roster.tick(now))
            .map(|(_, notice)| notice)
            .collect()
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
        roster.enter(CHANNEL, &user(1));
        roster.enter_remote(0, CHANNEL, &user(1));
        roster.leave(CHANNEL, &user(1), 0);
        assert_eq!(roster.enter(CHANNEL, &user(2)), 0);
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
        assert_eq!(roster.enter(CHANNEL, &user(2)), 1);
    }

    #[test]
    fn a_hundred_at_once_are_named_a_few_at_a_time() {
        let mut roster = Roster::new(1_000);
        (0..100).for_each(|number| roster.enter_remote(0, CHANNEL, &user(number)));
        assert_eq!(
            [0, 1, 2, 3, 4].map(|now| roster.tick(now).len()),
            [25, 25, 25, 25, 0]
        );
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

        roster.enter(CHANNEL, &user(5));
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
        roster.enter(CHANNEL, &user(6));
        assert_eq!(
            during(&mut roster, 700..701),
            [moved(6, PresenceEvent::Join)]
        );
    }
}
