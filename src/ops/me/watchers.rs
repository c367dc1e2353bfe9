//! Tells the feeds of this node's `me` sockets which memberships, read marks and heads have changed.
//!
//! Heads are polled, so a commit does no work for unread counts. Each tick reads the heads of the channels that
//! are awake, and of some sleeping ones, which a partition may have hidden while they were awake.
//!
//! Invariant: a mailbox holds at most one head per watched channel, [`CHANGES_MAX`] changes, as many marks, and
//! [`DEPARTURES_KEPT`] departures.

use crate::delivery::Outlet;
use accord_raft::Visibility;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::OnceLock;
use std::sync::Weak;
use std::time::Duration;
use uuid::Uuid;

use accord_raft::Heads;
use accord_raft::MarkCursor;
use accord_raft::lock;
use accord_raft::machine::directory::MarkRead;
use accord_raft::machine::directory::departures::DEPARTURES_KEPT;
use accord_raft::machine::directory::departures::Departure;
use accord_raft::machine::directory::members::ChannelIds;
use accord_raft::machine::directory::visibility::Listed;
use accord_raft::pause;
use tokio::sync::Notify;

use crate::access::Caller;
use crate::ops::app::App;

/// The minimum time between two `head` frames of a channel. It is part of the protocol.
const TICK: Duration = Duration::from_secs(1);
/// The number of channels whose stored heads a tick reads.
const SLEEPERS_PER_TICK: usize = 200;
/// With more changes than this, a feed reloads all memberships instead.
const CHANGES_MAX: usize = 1_024;
/// The retry delay while the directory is not open.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The news for one feed since it last looked.
#[derive(Debug, Default)]
pub(super) struct News {
    pub(super) heads: BTreeMap<ChannelIds, u64>,
    pub(super) changed: BTreeSet<ChannelIds>,
    /// The channels in which only the read mark may have changed.
    pub(super) marked: BTreeSet<ChannelIds>,
    pub(super) must_reload: bool,
    /// The channels that have left the user's list. They may have returned since.
    pub(super) departed: BTreeSet<ChannelIds>,
    /// Whether `departed` is incomplete.
    pub(super) has_lost_departures: bool,
    /// The socket's caller, after a possible change to its rights.
    pub(super) caller: Option<Caller>,
}

#[derive(Debug)]
pub struct Mailbox {
    news: Mutex<News>,
    /// At most one entry per membership.
    own_marks: Mutex<BTreeMap<ChannelIds, OwnMarks>>,
    has_news: Notify,
    /// The departures up to this number happened before the socket opened.
    old_departures: u64,
    /// Set if the client takes the heads of joined channels from their messages.
    outlet: OnceLock<Weak<Outlet>>,
}

/// The marks that a socket has sent itself, and that its feed has not compared yet. 0 stands for none.
#[derive(Debug, Default, PartialEq, Eq)]
struct OwnMarks {
    /// On its way to the log.
    pending: u64,
    /// In the directory. Telling the feed at once would cost a wakeup per mark.
    applied: u64,
}

impl Mailbox {
    pub(super) fn new(old_departures: u64) -> Mailbox {
        Mailbox {
            news: Mutex::default(),
            own_marks: Mutex::default(),
            has_news: Notify::new(),
            old_departures,
            outlet: OnceLock::new(),
        }
    }

    /// Omits each head that the socket has already been sent as a message.
    pub fn skip_sent_heads(&self, outlet: &Arc<Outlet>) {
        self.outlet.get_or_init(|| Arc::downgrade(outlet));
    }

    fn knows_head(&self, listed: &Listed, seq: u64) -> bool {
        // A head also returns a direct conversation to the list of a user who has left it.
        let outlet = self.outlet.get();
        let outlet = outlet.filter(|_| listed.visibility != Visibility::Direct);
        outlet
            .and_then(Weak::upgrade)
            .is_some_and(|outlet| outlet.has_sent(Uuid::from_bytes(listed.channel.id), seq))
    }

    /// Makes the feed ignore a mark that the socket has sent itself, because it gets a confirmation instead.
    pub fn skip_mark(&self, channel: ChannelIds, seq: u64) {
        self.with_own_marks(channel, |own| own.pending = seq);
    }

    /// Makes the feed compare a channel's read mark, because the socket gets no confirmation of its own.
    pub fn recheck_mark(&self, channel: ChannelIds) {
        self.with_own_marks(channel, |own| own.pending = 0);
        self.post_marked(channel);
    }

    /// Forgets the socket's own marks up to `seq`, and returns whether `seq` is one of them.
    pub(super) fn take_own_mark(&self, channel: ChannelIds, seq: u64) -> bool {
        self.with_own_marks(channel, |own| {
            let is_own = seq > 0 && [own.pending, own.applied].contains(&seq);
            for mark in [&mut own.pending, &mut own.applied] {
                if *mark <= seq {
                    *mark = 0;
                }
            }
            is_own
        })
    }

    /// Handles a mark of this user in the directory's log.
    fn note_mark(&self, channel: ChannelIds, seq: u64) {
        let is_own = self.with_own_marks(channel, |own| {
            let is_own = own.pending == seq;
            if is_own {
                own.applied = std::mem::take(&mut own.pending);
            }
            is_own
        });
        if !is_own {
            self.take_own_mark(channel, seq);
            self.post_marked(channel);
        }
    }

    fn post_marked(&self, channel: ChannelIds) {
        self.post(|news| match news.marked.len() < CHANGES_MAX {
            true => news.marked.extend([channel]),
            false => news.must_reload = true,
        });
    }

    fn with_own_marks<T>(&self, channel: ChannelIds, change: impl FnOnce(&mut OwnMarks) -> T) -> T {
        let mut all = lock(&self.own_marks);
        let mut own = all.remove(&channel).unwrap_or_default();
        let result = change(&mut own);
        if own != OwnMarks::default() {
            all.insert(channel, own);
        } else if all.is_empty() {
            // An emptied `BTreeMap` keeps its root node.
            all.clear();
        }
        result
    }

    pub(super) fn post(&self, add: impl FnOnce(&mut News)) {
        add(&mut lock(&self.news));
        self.has_news.notify_one();
    }

    pub(super) async fn take(&self) -> News {
        self.has_news.notified().await;
        std::mem::take(&mut lock(&self.news))
    }
}

/// Mailboxes by their address.
type Mailboxes = BTreeMap<usize, Arc<Mailbox>>;

#[derive(Debug, Default)]
pub struct Watchers {
    users: Mutex<HashMap<String, Mailboxes>>,
    /// By group number.
    channels: Mutex<BTreeMap<u64, Watched>>,
}

#[derive(Debug)]
struct Watched {
    listed: Listed,
    /// The last head that was posted.
    head: u64,
    mailboxes: Mailboxes,
}

fn address(mailbox: &Arc<Mailbox>) -> usize {
    Arc::as_ptr(mailbox).addr()
}

impl Watchers {
    /// Runs until the future is dropped.
    pub async fn run(&self, app: &App) {
        tokio::join!(
            self.follow_relations(app),
            self.follow_marks(app),
            self.poll_heads(app)
        );
    }

    pub(super) fn add_user(&self, user: &str, mailbox: &Arc<Mailbox>) {
        let mut users = lock(&self.users);
        let mailboxes = users.entry(user.to_owned()).or_default();
        mailboxes.insert(address(mailbox), Arc::clone(mailbox));
    }

    pub(super) fn remove_user(&self, user: &str, mailbox: &Arc<Mailbox>) {
        let mut users = lock(&self.users);
        if let Some(mailboxes) = users.get_mut(user) {
            mailboxes.remove(&address(mailbox));
            if mailboxes.is_empty() {
                users.remove(user);
            }
        }
    }

    pub(super) fn add_channel(&self, listed: &Listed, mailbox: &Arc<Mailbox>) {
        let mut channels = lock(&self.channels);
        let watched = channels
            .entry(listed.channel.group)
            .or_insert_with(|| Watched {
                listed: listed.clone(),
                head: 0,
                mailboxes: Mailboxes::new(),
            });
        watched
            .mailboxes
            .insert(address(mailbox), Arc::clone(mailbox));
        // The feed's own read of the head may fail, and the next tick posts only a higher one.
        if watched.head > 0 {
            let ids = (listed.channel.server, listed.channel.id);
            mailbox.post(|news| news.heads.extend([(ids, watched.head)]));
        }
    }

    pub(super) fn remove_channel(&self, group: u64, mailbox: &Arc<Mailbox>) {
        let mut channels = lock(&self.channels);
        if let Some(watched) = channels.get_mut(&group) {
            watched.mailboxes.remove(&address(mailbox));
            if watched.mailboxes.is_empty() {
                channels.remove(&group);
            }
        }
    }

    async fn follow_relations(&self, app: &App) {
        let (mut revision, mut departures) = (0, 0);
        loop {
            let Ok(changes) = app.node.relations_changed(&mut revision).await else {
                pause(RETRY_DELAY).await;
                continue;
            };
            // Departures go first. A feed that saw the change first would report the departure twice.
            match app.node.departures_after(departures) {
                Ok(found) => {
                    departures = found.last;
                    if let Some(last_lost) = found.last_lost {
                        self.post_lost_departures(last_lost);
                    }
                    self.post_departures(found.kept);
                }
                Err(_) => self.post_lost_departures(u64::MAX),
            }
            match changes {
                Some(changes) => self.post_changes(changes),
                None => self.post_reload(),
            }
        }
    }

    async fn follow_marks(&self, app: &App) {
        let mut cursor = MarkCursor::default();
        loop {
            let post = |marks: &MarkRead<'_>| self.post_marks(marks);
            match app.node.follow_marks(&mut cursor, post).await {
                Ok(true) => {}
                Ok(false) => self.post_reload(),
                Err(_) => pause(RETRY_DELAY).await,
            }
        }
    }

    fn post_reload(&self) {
        for mailbox in lock(&self.users).values().flat_map(Mailboxes::values) {
            mailbox.post(|news| news.must_reload = true);
        }
    }

    fn post_marks(&self, marks: &MarkRead<'_>) {
        let users = lock(&self.users);
        for (channel, user, seq) in marks.marks() {
            for mailbox in users.get(user).into_iter().flat_map(Mailboxes::values) {
                mailbox.note_mark(channel, seq);
            }
        }
    }

    fn post_departures(&self, departures: Vec<Departure>) {
        let users = lock(&self.users);
        for departure in departures {
            let mailboxes = users.get(&departure.user).into_iter();
            let mailboxes = mailboxes.flat_map(Mailboxes::values);
            for mailbox in mailboxes.filter(|it| departure.number > it.old_departures) {
                mailbox.post(
                    |news| match (news.departed.len() as u64) < DEPARTURES_KEPT {
                        true => news.departed.extend([departure.channel]),
                        false => news.has_lost_departures = true,
                    },
                );
            }
        }
    }

    /// Tells the feeds that departures up to the number `last` are unknown.
    fn post_lost_departures(&self, last: u64) {
        let users = lock(&self.users);
        let mailboxes = users.values().flat_map(Mailboxes::values);
        for mailbox in mailboxes.filter(|it| last > it.old_departures) {
            mailbox.post(|news| news.has_lost_departures = true);
        }
    }

    fn post_changes(&self, changes: Vec<(String, ChannelIds)>) {
        let users = lock(&self.users);
        for (user, channel) in changes {
            for mailbox in users.get(&user).into_iter().flat_map(Mailboxes::values) {
                mailbox.post(|news| match news.changed.len() < CHANGES_MAX {
                    true => news.changed.extend([channel]),
                    false => news.must_reload = true,
                });
            }
        }
    }

    async fn poll_heads(&self, app: &App) {
        let mut after = 0;
        loop {
            if lock(&self.channels).is_empty() {
                tokio::time::sleep_until(app.node.next_beat()).await;
                continue;
            }
            let sleepers: Vec<_> = lock(&self.channels)
                .range((Bound::Excluded(after), Bound::Unbounded))
                .take(SLEEPERS_PER_TICK)
                .map(|(_, watched)| watched.listed.channel.clone())
                .collect();
            after = sleepers
                .get(SLEEPERS_PER_TICK - 1)
                .map_or(0, |last| last.group);
            let sleepers: Vec<_> = sleepers.iter().collect();
            let (mut heads, stored) =
                tokio::join!(app.node.awake_heads(), app.node.heads(&sleepers));
            for (group, stored) in stored.unwrap_or_default() {
                let head = heads.entry(group).or_default();
                head.seq = head.seq.max(stored.seq);
            }
            self.post_heads(&heads, app.access.serves_private_channels());
            pause(TICK).await;
        }
    }

    fn post_heads(&self, heads: &Heads, serves_private: bool) {
        let mut channels = lock(&self.channels);
        for (group, head) in heads {
            let is_due = |it: &&mut Watched| {
                head.seq > it.head && (serves_private || it.listed.visibility.is_public())
            };
            if let Some(watched) = channels.get_mut(group).filter(is_due) {
                watched.head = head.seq;
                let ids = (watched.listed.channel.server, watched.listed.channel.id);
                let mailboxes = watched.mailboxes.values();
                for mailbox in mailboxes.filter(|it| !it.knows_head(&watched.listed, head.seq)) {
                    mailbox.post(|news| news.heads.extend([(ids, head.seq)]));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn departure(number: u64, user: &str) -> Departure {
        Departure {
            number,
            user: user.to_owned(),
            channel: ([0; 16], u128::from(number).to_be_bytes()),
        }
    }

    /// Returns watchers with one socket of ada, which opened after five departures.
    fn watching() -> (Watchers, Arc<Mailbox>) {
        let (watchers, mailbox) = (Watchers::default(), Arc::new(Mailbox::new(5)));
        watchers.add_user("ada", &mailbox);
        (watchers, mailbox)
    }

    #[test]
    fn a_socket_gets_only_its_user_s_departures_since_it_opened() {
        let (watchers, mailbox) = watching();
        let departures = [(5, "ada"), (6, "bea"), (7, "ada")];
        watchers.post_departures(departures.map(|(n, user)| departure(n, user)).into());
        let expected = BTreeSet::from([departure(7, "ada").channel]);
        assert_eq!(lock(&mailbox.news).departed, expected);
    }

    #[test]
    fn a_socket_gets_only_the_marks_of_its_user_s_other_devices() {
        let (watchers, mailbox) = watching();
        let channel = |number| ([0; 16], [number; 16]);
        mailbox.skip_mark(channel(1), 5);
        mailbox.skip_mark(channel(2), 5);
        let mut marks = MarkRead::default();
        for (number, user, seq) in [(1, "ada", 5), (2, "ada", 6), (3, "bea", 5), (4, "ada", 5)] {
            marks.push(channel(number), user, seq);
        }
        watchers.post_marks(&marks);
        assert_eq!(lock(&mailbox.news).marked, [2, 4].map(channel).into());
        assert!(mailbox.take_own_mark(channel(1), 5));
        assert!(lock(&mailbox.own_marks).is_empty());
    }

    #[test]
    fn a_comparison_at_any_time_recognizes_the_marks_that_get_a_confirmation() {
        let (mailbox, channel) = (Mailbox::new(0), ([0; 16], [1; 16]));
        mailbox.skip_mark(channel, 5);
        mailbox.note_mark(channel, 4);
        assert!(!mailbox.take_own_mark(channel, 4), "another device");
        mailbox.note_mark(channel, 5);
        mailbox.skip_mark(channel, 7);
        assert!(mailbox.take_own_mark(channel, 5), "after the log");
        assert!(mailbox.take_own_mark(channel, 7), "before the log");
        mailbox.skip_mark(channel, 9);
        mailbox.recheck_mark(channel);
        assert!(!mailbox.take_own_mark(channel, 9), "a failed commit");
    }

    #[test]
    fn only_departures_since_a_socket_opened_count_as_lost() {
        let (watchers, mailbox) = watching();
        for (last_lost, expected) in [(5, false), (6, true)] {
            watchers.post_lost_departures(last_lost);
            assert_eq!(lock(&mailbox.news).has_lost_departures, expected);
        }
    }

    #[test]
    fn a_full_mailbox_reports_that_it_has_lost_departures() {
        let (watchers, mailbox) = watching();
        let next = 6 + DEPARTURES_KEPT;
        watchers.post_departures((6..next).map(|n| departure(n, "ada")).collect());
        assert!(!lock(&mailbox.news).has_lost_departures);
        watchers.post_departures(vec![departure(next, "ada")]);
        let news = lock(&mailbox.news);
        assert!(news.has_lost_departures);
        assert_eq!(news.departed.len() as u64, DEPARTURES_KEPT);
    }
}
