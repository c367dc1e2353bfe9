//! The servers, channels and memberships of a group of users. No I/O.

use std::ops::Range;

/// The members of a private channel in the community.
const TEAM: usize = 20;
/// The messages in a channel with history: enough for the first page and an older one.
const HISTORY: usize = 100;

// The positions in a community user's list of channels.
pub const GENERAL: usize = 0;
pub const LOBBY: usize = 1;
pub const TEAM_CHANNEL: usize = 2;
pub const CONVERSATION: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Public,
    /// Public, and created without members.
    Lobby,
    Private,
    Direct,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelPlan {
    pub server: usize,
    pub kind: Kind,
    pub users: Range<usize>,
    /// The messages that it has before the users connect.
    pub messages: usize,
    pub state_bytes: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    pub users: usize,
    pub servers: usize,
    /// A user's channels are those that name the user, in this order.
    pub channels: Vec<ChannelPlan>,
}

impl Layout {
    /// Lays out servers whose sizes follow Zipf's law. There must be at least two users per server.
    pub fn community(users: usize, servers: usize) -> Self {
        let (mut channels, mut first) = (Vec::new(), 0);
        for (server, size) in zipf(users, servers).into_iter().enumerate() {
            let kinds = [
                (Kind::Public, size, HISTORY),
                (Kind::Lobby, size, 0),
                (Kind::Private, TEAM, HISTORY),
                (Kind::Direct, 2, 0),
            ];
            for (kind, members, messages) in kinds {
                channels.extend(
                    groups(first..first + size, members).map(|users| ChannelPlan {
                        server,
                        kind,
                        users,
                        messages,
                        state_bytes: 0,
                    }),
                );
            }
            first += size;
        }
        Self {
            users,
            servers,
            channels,
        }
    }

    /// Lays out one server, in which each team of `members` users has `channels` empty private channels.
    pub fn teams(users: usize, members: usize, channels: usize) -> Self {
        let plans = groups(0..users, members).flat_map(|users| {
            let plan = ChannelPlan {
                server: 0,
                kind: Kind::Private,
                users,
                messages: 0,
                state_bytes: 0,
            };
            std::iter::repeat_n(plan, channels)
        });
        Self {
            users,
            servers: 1,
            channels: plans.collect(),
        }
    }

    /// Gives each channel this content.
    pub fn filled(mut self, messages: usize, state_bytes: usize) -> Self {
        for channel in &mut self.channels {
            (channel.messages, channel.state_bytes) = (messages, state_bytes);
        }
        self
    }
}

/// Splits users into groups of `size`. The last group also takes the remainder.
fn groups(users: Range<usize>, size: usize) -> impl Iterator<Item = Range<usize>> {
    let count = (users.len() / size).max(1);
    (0..count).map(move |group| {
        let start = users.start + group * size;
        start..if group + 1 == count {
            users.end
        } else {
            start + size
        }
    })
}

/// Gives each server two users, and the server of rank `n` a part of the others that is proportional to `1 / n`.
fn zipf(users: usize, servers: usize) -> Vec<usize> {
    let weights = (1..=servers).map(|rank| 1_000_000 / rank);
    let (total, free) = (weights.clone().sum::<usize>(), users - 2 * servers);
    let mut sizes: Vec<usize> = weights.map(|weight| 2 + free * weight / total).collect();
    sizes[0] += users - sizes.iter().sum::<usize>();
    sizes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_unequal_and_hold_all_users() {
        let sizes = zipf(10_000, 100);
        assert_eq!(sizes.iter().sum::<usize>(), 10_000);
        assert!((1_900..2_000).contains(&sizes[0]), "{sizes:?}");
        assert_eq!(sizes[99], 20);
        assert_eq!(zipf(6, 3), [2, 2, 2]);
    }

    #[test]
    fn each_user_has_one_channel_of_each_kind_at_its_position() {
        let layout = Layout::community(103, 7);
        for user in 0..layout.users {
            let own = layout
                .channels
                .iter()
                .filter(|plan| plan.users.contains(&user));
            let kinds: Vec<Kind> = own.map(|plan| plan.kind).collect();
            assert_eq!(kinds.len(), 4);
            assert_eq!(
                [GENERAL, LOBBY, TEAM_CHANNEL, CONVERSATION].map(|position| kinds[position]),
                [Kind::Public, Kind::Lobby, Kind::Private, Kind::Direct]
            );
        }
        assert!(layout.channels.iter().all(|plan| plan.users.len() > 1));
    }

    #[test]
    fn the_last_team_takes_the_remainder() {
        let channels = Layout::teams(7, 3, 2).channels;
        let users: Vec<_> = channels.into_iter().map(|plan| plan.users).collect();
        assert_eq!(users, [0..3, 0..3, 3..7, 3..7]);
    }
}
