//! A user's long-lived connections: one to each channel, and a `me` socket.

use std::convert::Infallible;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use super::session::{Attempt, ListedItem};
use super::{Session, channels, places};
use crate::client::socket::Socket;
use crate::client::wire::ChannelRef;
use crate::history::changes::Transport;
use crate::history::members::{Action, Items};
use crate::workload::changes::link::{
    Cursor, Link, OPEN_WITHIN, next_frame, open_socket, violation,
};
use crate::workload::changes::requests::Failure;
use crate::workload::changes::{between_ms, lock, pause};
use crate::workload::context::NodeAddress;
use crate::workload::{Client, load_ended, pause_over, run_done};

/// Long enough that most connections live through a fault and a removal.
const LIFETIME_MS: (u64, u64) = (5_000, 40_000);
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);
const TRANSPORTS: [Transport; 3] = [
    Transport::RichSocket,
    Transport::MultiplexedSocket,
    Transport::EventStream,
];

/// Follows the channel with the client's index until the load ends.
pub(super) async fn follow_channel(client: Client) {
    if let Some(channels) = channels(&client.context).await {
        let channel = &channels[client.index as usize];
        follow(client, channel).await;
    }
}

pub(super) async fn follow_conversation(client: Client) {
    let places = places(&client.context).await;
    if let Some(conversation) = places.map(|it| it.conversation.clone()) {
        follow(client, &conversation).await;
    }
}

async fn follow(mut client: Client, channel: &ChannelRef) {
    let (context, rng) = (&client.context, &mut client.rng);
    let session = Session::new(context, &client.name);
    let (mut phase, mut paused) = (context.phase.clone(), context.phase.clone());
    let following = async {
        loop {
            pause_over(&mut paused).await;
            let route = (context.pick_node(rng), *rng.pick(&TRANSPORTS));
            tokio::select! {
                () = Box::pin(receive(&session, &client.name, channel, route)) => pause(RECONNECT_PAUSE).await,
                () = pause(between_ms(LIFETIME_MS, rng)) => {}
            }
        }
    };
    tokio::select! {
        () = following => {}
        () = load_ended(&mut phase) => {}
    }
}

/// Keeps the user's list current until the run is done. The last socket stays open after the load.
pub(super) async fn follow_list(mut client: Client) {
    let (context, rng, user) = (&client.context, &mut client.rng, &client.name);
    let mut created = context.members.channels.subscribe();
    let (mut phase, mut loading) = (context.phase.clone(), context.phase.clone());
    let following = async {
        // A slow cluster may create the channels after the load has ended. The lists are checked all the same.
        if created.wait_for(|it| !it.is_empty()).await.is_err() {
            return;
        }
        let session = Session::new(context, user);
        loop {
            let (node, lifetime) = (context.pick_node(rng), between_ms(LIFETIME_MS, rng));
            let expiry = async {
                if tokio::time::timeout(lifetime, load_ended(&mut loading))
                    .await
                    .is_ok()
                {
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                Err(failure) = Box::pin(keep_list(&session, user, node)) => {
                    if failure.status().is_some() {
                        context.odd(format!("node {}: the me socket of {user}: {failure:?}", node.id));
                    }
                }
                () = expiry => {}
            }
            lock(&context.members.lists).remove(user);
            pause(RECONNECT_PAUSE).await;
        }
    };
    tokio::select! {
        () = following => {}
        () = run_done(&mut phase) => {}
    }
}

/// Records one connection's opening, its new messages and its end.
async fn receive(
    session: &Session,
    user: &str,
    target: &ChannelRef,
    route: (NodeAddress, Transport),
) {
    let (context, cursor) = (&session.context, Cursor::default());
    let opened = context.clock.now();
    let record =
        |failure, action| session.record(Attempt::new(route.0.id, opened, failure), action);
    let link = Link::open_as(context, &session.access, target, route, user, Some(&cursor)).await;
    let channel = target.channel.clone();
    record(link.as_ref().err().cloned(), Action::Connect { channel });
    let Ok(mut link) = link else {
        return;
    };
    let received = |posted| Action::Receive {
        channel: target.channel.clone(),
        posted,
    };
    loop {
        let posted = match link.next().await {
            Ok(frame) => frame["message"].as_str().and_then(|text| text.parse().ok()),
            Err(failure) => return record(Some(failure), received(None)),
        };
        // An older message proves no more than the opening did.
        if posted > Some(opened) {
            record(None, received(posted));
        }
    }
}

/// Lists the user's channels after `hello`, and applies the frames, as the manual prescribes.
async fn keep_list(
    session: &Session,
    user: &str,
    node: NodeAddress,
) -> Result<Infallible, Failure> {
    let opening = tokio::time::timeout(OPEN_WITHIN, Box::pin(open_own(session, user, node)));
    let mut socket = opening.await.unwrap_or(Err(Failure::LOST))?;
    let mut items = session.list_own(node, false).await.ok_or(Failure::LOST)?;
    loop {
        lock(&session.context.members.lists).insert(user.to_owned(), items.clone());
        let frame = next_frame(&mut socket).await?;
        apply(&mut items, &frame).map_err(|error| violation(format!("{error} in {frame}")))?;
    }
}

async fn open_own(
    session: &Session,
    user: &str,
    node: NodeAddress,
) -> Result<Box<Socket>, Failure> {
    let target = format!("/api/connect?me=true&username={user}");
    let mut socket = open_socket(&session.access, node, &target).await?;
    match next_frame(&mut socket).await? {
        frame if frame["type"] == "hello" => Ok(socket),
        frame => Err(violation(format!("the greeting is {frame}"))),
    }
}

fn apply(items: &mut Items, frame: &Value) -> Result<(), serde_json::Error> {
    #[derive(Deserialize)]
    #[serde(tag = "type", rename_all = "snake_case")]
    enum Frame {
        ChannelAdded(ListedItem),
        ChannelRemoved {
            channel: String,
        },
        Read {
            channel: String,
            seq: u64,
        },
        Head {
            channel: String,
            seq: u64,
        },
        #[serde(other)]
        Other,
    }
    match Frame::deserialize(frame)? {
        Frame::ChannelAdded(added) => _ = items.insert(added.id, added.item),
        Frame::ChannelRemoved { channel } => _ = items.remove(&channel),
        Frame::Read { channel, seq } => {
            _ = items
                .entry(channel)
                .and_modify(|it| it.read_seq = it.read_seq.max(seq))
        }
        Frame::Head { channel, seq } => {
            _ = items
                .entry(channel)
                .and_modify(|it| it.head = it.head.max(seq))
        }
        Frame::Other => {}
    }
    for item in items.values_mut() {
        item.unread = item.head.saturating_sub(item.read_seq);
    }
    Ok(())
}
