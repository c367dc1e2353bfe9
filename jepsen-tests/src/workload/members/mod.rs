//! Clients of private channels: a manager who adds and removes members, and the users' devices and sockets.
//! If the program has server members, there are also invitations, removals from the server, blocks and external ids.
//!
//! Users act the same whether or not they are members. In a secure run, each has its own token, which may read and
//! write in the whole cluster. Otherwise `?username=` names the user.

mod blocks;
mod manager;
mod marks;
mod races;
mod server;
mod session;
mod sockets;
mod user;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock};

use tokio::sync::watch;

use super::changes::lock;
use super::context::Context;
use super::{Client, Clients, load_ended};
use crate::client::access::Access;
use crate::client::wire::ChannelRef;
use crate::history::members::Items;
use crate::rng::Rng;
pub(crate) use session::{Member, Session};

/// The first is always a member, and the last never. The manager adds and removes the others.
pub const USERS: [&str; 4] = ["mia", "ned", "ole", "outsider"];
/// The two users of a direct conversation. They are in no other channel.
const BLOCKER: &str = "pia";
const BLOCKED: &str = "quinn";
/// The users who have tokens in a secure run.
pub const TOKEN_HOLDERS: [&str; 6] = [USERS[0], USERS[1], USERS[2], USERS[3], BLOCKER, BLOCKED];
/// The word of the final searches. About one message in ten has these digits.
pub const SEARCHED: &str = "77";
pub const CHANNELS: usize = 3;
/// The name of the manager in the history. Its requests name no user.
pub const MANAGER: &str = "manager";
const DEVICES: u32 = 2;

/// The state that these clients share.
#[derive(Debug, Default)]
pub struct Board {
    /// The credentials of each user.
    pub access: BTreeMap<&'static str, Access>,
    /// Empty until all channels exist.
    channels: watch::Sender<Vec<ChannelRef>>,
    /// Set before `channels`, if the program has server members.
    places: OnceLock<Places>,
    /// The highest acknowledged `seq`, by channel id.
    heads: Mutex<BTreeMap<String, u64>>,
    /// The list of each user whose `me` socket is open.
    lists: Mutex<BTreeMap<String, Items>>,
    /// The names of the actions that have succeeded.
    succeeded: Mutex<BTreeSet<&'static str>>,
}

/// The parts of a server for members only, besides its private channels.
#[derive(Debug)]
struct Places {
    /// A public channel.
    lobby: ChannelRef,
    conversation: ChannelRef,
    /// The code of an invitation without limits.
    code: String,
}

pub(super) fn start(context: &Arc<Context>, mut seeds: Rng, clients: &mut Clients) {
    let mut client = |name: &str, index: u32| Client {
        context: Arc::clone(context),
        rng: Rng::new(seeds.next_u64()),
        name: name.to_owned(),
        index,
        per_second: user::PER_SECOND,
    };
    clients.finishers.spawn(manager::run(client(MANAGER, 0)));
    for name in USERS {
        for device in 0..DEVICES {
            clients.askers.spawn(user::act(client(name, device)));
        }
        clients.askers.spawn(user::probe(client(name, 0)));
        for channel in (0..).take(CHANNELS) {
            clients
                .askers
                .spawn(sockets::follow_channel(client(name, channel)));
        }
        clients
            .subscribers
            .spawn(sockets::follow_list(client(name, 0)));
    }
    for name in USERS {
        clients.askers.spawn(marks::send(client(name, DEVICES)));
    }
    clients.finishers.spawn(races::invite(client(MANAGER, 1)));
    clients.finishers.spawn(races::create(client(MANAGER, 2)));
    clients.askers.spawn(blocks::block(client(BLOCKER, 0)));
    clients.askers.spawn(blocks::persist(client(BLOCKED, 0)));
    clients
        .askers
        .spawn(sockets::follow_conversation(client(BLOCKED, 0)));
}

impl Board {
    pub fn channels(&self) -> Vec<ChannelRef> {
        self.channels.borrow().clone()
    }

    pub fn has_server_members(&self) -> bool {
        self.places.get().is_some()
    }

    /// Takes an operation's name in the report.
    pub fn has_succeeded(&self, operation: &str) -> bool {
        lock(&self.succeeded).contains(operation.trim_start_matches("members_"))
    }

    /// The lists that the `me` sockets have built, by user.
    pub fn lists(&self) -> BTreeMap<String, Items> {
        lock(&self.lists).clone()
    }
}

/// Like `channels`, but also returns none if the program has no server members.
async fn places(context: &Context) -> Option<&Places> {
    channels(context).await?;
    context.members.places.get()
}

/// Waits until the channels exist. Returns none if the load ends first.
async fn channels(context: &Context) -> Option<Vec<ChannelRef>> {
    let (mut channels, mut phase) = (context.members.channels.subscribe(), context.phase.clone());
    tokio::select! {
        biased;
        created = channels.wait_for(|it| !it.is_empty()) => Some(created.ok()?.clone()),
        () = load_ended(&mut phase) => None,
    }
}
