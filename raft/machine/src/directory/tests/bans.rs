//! The copies of channel bans, between a directory and a channel.

use super::*;
use crate::channel;
use crate::directory::ban_copies::BanCopy;

const CHANNEL: members::ChannelIds = ([1; 16], [2; 16]);
const GROUP: u64 = 1;
const USERS: [&str; 3] = ["ada", "bea", "cy"];

fn directory() -> Directory {
    let mut directory = Directory::with_nodes(1, &[1]);
    let (server, id, name) = (CHANNEL.0, CHANNEL.1, "name");
    directory.ask(&[
        Command::RaiseLevel(RaiseLevel {
            level: CHECKED_LEVEL,
        }),
        Command::CreateServer(CreateServer { id: server, name }),
        Command::CreateChannel(CreateChannel { id, server, name }),
    ]);
    directory
}

fn change(user: &str, change: BanChange, now_ms: u64) -> Command<'_> {
    Command::ChangeBan(ChangeBan {
        user,
        channel: CHANNEL,
        change,
        now_ms,
    })
}

fn finish(through: u64) -> Command<'static> {
    Command::FinishBanCopies(FinishBanCopies {
        group: GROUP,
        through,
    })
}

fn is_listed(directory: &Directory, user: &str) -> bool {
    let relation = members::relation(directory.rows(), user, CHANNEL).unwrap();
    relation.is_some_and(|it| it.is_banned)
}

fn copy_command(copies: &[BanCopy]) -> channel::Command<'_> {
    let bans = copies.iter().map(|it| channel::Ban {
        user: &it.user,
        is_banned: it.is_banned,
    });
    channel::Command::CopyBans(channel::CopyBans {
        through: copies.last().unwrap().number,
        bans: bans.collect(),
    })
}

struct Channel(Replicas, u64);

impl Channel {
    fn apply(&mut self, command: channel::Command<'_>) -> Response {
        self.1 += 1;
        let part = encode_part(SESSION, self.1, &[command]).unwrap();
        self.0
            .apply(&Batch::concat(5, &[part]).unwrap())
            .responses
            .remove(0)
    }

    fn rejects(&mut self, username: &str) -> bool {
        let post = channel::Post {
            id: [7; 16],
            username,
            body: "",
            key: None,
            expected_head: None,
            reply_to: None,
        };
        let banned = Response::of::<channel::Post<'_>>(&Err(channel::PostRejection::Banned));
        self.apply(channel::Command::Post(post)) == banned
    }
}

#[derive(Debug, Clone)]
enum Step {
    Change(usize, BanChange, u64),
    /// A node reads the channel's changes.
    Read,
    /// The copy of one earlier read commits, possibly again.
    Copy(prop::sample::Index),
    /// The directory learns of one committed copy.
    Finish(prop::sample::Index),
}

fn step() -> impl Strategy<Value = Step> {
    let change =
        prop::sample::select(&[BanChange::Ban, BanChange::Lift, BanChange::AllowImport][..]);
    prop_oneof![
        (0..USERS.len(), change, 0..3_u64).prop_map(|(user, it, ms)| Step::Change(user, it, ms)),
        Just(Step::Read),
        any::<prop::sample::Index>().prop_map(Step::Copy),
        any::<prop::sample::Index>().prop_map(Step::Finish),
    ]
}

proptest! {
    #[test]
    fn a_channel_has_every_finished_change_in_any_order_of_copies(steps in prop::collection::vec(step(), 0..60)) {
        let (mut directory, mut channel) = (directory(), Channel(Replicas::new(Kind::Channel), 0));
        let (mut reads, mut committed) = (Vec::<Vec<BanCopy>>::new(), Vec::new());
        let (mut listed, mut copied) = ([false; 3], [false; 3]);
        for step in steps {
            match step {
                Step::Change(user, it, now_ms) => {
                    directory.ask(&[change(USERS[user], it, now_ms)]);
                    copied[user] = it == BanChange::Ban;
                    listed[user] = copied[user] || listed[user] && it == BanChange::AllowImport;
                }
                Step::Read => {
                    let read = ban_copies::of(directory.rows(), GROUP).unwrap();
                    reads.extend(Some(read).filter(|it| !it.is_empty()));
                }
                Step::Copy(index) if !reads.is_empty() => {
                    let read: &Vec<BanCopy> = index.get(&reads);
 channel.apply(copy_command(read));
                    committed.push(read.last().unwrap().number);
                }
                Step::Finish(index) if !committed.is_empty() => drop(directory.ask(&[finish(*index.get(&committed))])),
                Step::Copy(_) | Step::Finish(_) => {}
            }
            let pending = ban_copies::of(directory.rows(), GROUP).unwrap();
            for (user, name) in USERS.into_iter().enumerate() {
                prop_assert_eq!(is_listed(&directory, name), listed[user]);
                match pending.iter().find(|it| it.user == name) {
                    Some(copy) => prop_assert_eq!(copy.is_banned, copied[user]),
                    None => prop_assert_eq!(channel.rejects(name), copied[user]),
                }
            }
        }
    }
}

#[test]
fn the_earlier_command_replaces_a_waiting_change_too() {
    let mut directory = directory();
    let lift = ChangeRule {
        user: "ada",
        scope: Scope::Channel(CHANNEL.0, CHANNEL.1),
        change: rules::Change::Ban(false),
    };
    directory.ask(&[change("ada", BanChange::Ban, 7), Command::ChangeRule(lift)]);
    let lifted = BanCopy {
        number: 7_001,
        user: "ada".into(),
        is_banned: false,
    };
    assert_eq!(ban_copies::of(directory.rows(), GROUP).unwrap(), [lifted]);
    assert!(!is_listed(&directory, "ada"));
}

#[test]
fn a_full_backlog_refuses_new_users_and_changes_nothing() {
    let mut directory = directory();
    let names: Vec<String> = (0..220).map(|number| format!("{number:01000}")).collect();
    let mut ban = |name| directory.ask(&[change(name, BanChange::Ban, 0)]).remove(0);
    let accepted = Response::of::<ChangeBan<'_>>(&Ok(Some(GROUP)));
    let count = names
        .iter()
        .take_while(|name| ban(name) == accepted)
        .count();
    assert_eq!(count, 211);
    let refused = Response::of::<ChangeBan<'_>>(&Err(BanRejection::Backlog));
    assert_eq!(ban(&names[count]), refused);
    assert_eq!(
        ban(&names[0]),
        accepted,
        "a user's change replaces the earlier one"
    );
    assert!(!is_listed(&directory, &names[count]));
    assert_eq!(
        ban_copies::list(directory.rows(), 0, 9).unwrap(),
        [(GROUP, 2)]
    );
    assert_eq!(ban_copies::list(directory.rows(), GROUP, 9).unwrap(), []);
    directory.ask(&[finish(u64::MAX)]);
    assert_eq!(ban_copies::list(directory.rows(), 0, 9).unwrap(), []);
}

#[test]
fn commands_and_rows_keep_their_bytes() {
    let commands = [change("a", BanChange::AllowImport, 9), finish(9)];
    let bytes = commands.each_ref().map(codec::encode);
    assert_eq!(
        bytes[0],
        [&[16, 1, b'a'][..], &[1; 16], &[2; 16], &[2, 9]].concat()
    );
    assert_eq!(bytes[1], [17, 1, 9]);
    let mut directory = directory();
    directory.ask(&[change("a", BanChange::Ban, 0)]);
    let row = |key: &[u8]| directory.rows().get(Table::State, key).unwrap().unwrap();
    assert_eq!(row(&[0x38]), [1, 1]);
    assert_eq!(row(&[0x39, 0, 0, 0, 0, 0, 0, 0, 1]), [1, 1, 1, 1, b'a', 1]);
    let copies = ban_copies::of(directory.rows(), GROUP).unwrap();
    assert_eq!(
        codec::encode(&copy_command(&copies)),
        [32, 1, 1, 1, b'a', 1]
    );
    let mut channel = Channel(Replicas::new(Kind::Channel), 0);
    channel.apply(copy_command(&copies));
    assert_eq!(
        channel
            .0
            .rows()
            .get(Table::State, &[0x19])
            .unwrap()
            .unwrap(),
        [1, 1]
    );
}
