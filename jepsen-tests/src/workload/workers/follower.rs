//! A reader that follows one channel on sockets with `changes`. It leaves for a moment every few seconds, so replays
//! begin in the middle of answers. It only records what it receives: the checker applies the frames.

use std::future::pending;

use serde::Deserialize;

use super::{Session, USER};
use crate::client::wire::ChannelRef;
use crate::history::changes::{Change, Message, Pos, Transport};
use crate::history::workers::Entry;
use crate::workload::changes::link::{Cursor, Link, violation};
use crate::workload::changes::requests::{Failure, Request};
use crate::workload::changes::{between_ms, lock, pause};
use crate::workload::{Phase, pause_over, run_done};

const TRANSPORTS: [Transport; 2] = [Transport::RichSocket, Transport::MultiplexedSocket];
const STAY_MS: (u64, u64) = (500, 5_000);
const AWAY_MS: (u64, u64) = (100, 1_500);
const PAGE_MESSAGES: u32 = 20;
/// The status of a resume whose next message was trimmed.
const GONE: u16 = 410;

struct Follower {
    session: Session,
    channel: ChannelRef,
    cursor: Cursor,
}

pub(super) async fn run(session: Session, index: usize) {
    let mut phase = session.context.phase.clone();
    let mut created = session.context.workers.channels.subscribe();
    let follow = async {
        // A slow cluster may create the channels after the load has ended. They are checked all the same.
        let channel = created.wait_for(|it| !it.is_empty()).await.ok()?[index].clone();
        let cursor = Cursor::default();
        let mut follower = Follower {
            session,
            channel,
            cursor,
        };
        follower.follow().await
    };
    tokio::select! {
        () = run_done(&mut phase) => {}
        _ = Box::pin(follow) => {}
    }
}

/// Reads the newest messages linearizably. Returns them oldest first, with their position.
pub(super) async fn read_page(
    session: &mut Session,
    channel: &ChannelRef,
) -> Option<(Pos, Vec<Message>)> {
    let request = Request::get(format!("{}?limit={PAGE_MESSAGES}", channel.messages()));
    let response = session.expect(&request, &[]).await.result.ok()?;
    let mut messages: Vec<Message> = response.json().ok()?;
    messages.sort_by_key(|message| message.seq);
    Some((response.header("accord-pos")?.parse().ok()?, messages))
}

impl Follower {
    /// Returns only after a violation of the contract.
    async fn follow(&mut self) -> Option<()> {
        let mut phase = self.session.context.phase.clone();
        loop {
            match self.connect().await {
                Ok(()) | Err(Failure::Transient { .. }) => {}
                Err(failure) if failure.status() == Some(GONE) => self.reload().await?,
                Err(failure) => {
                    let (path, pos) = (self.channel.path(), self.cursor.pos);
                    let what = format!("a socket of {path} at {pos}: {failure:?}");
                    self.session.context.odd(what);
                    return None;
                }
            }
            pause(between_ms(AWAY_MS, &mut self.session.rng)).await;
            pause_over(&mut phase).await;
        }
    }

    async fn reload(&mut self) -> Option<()> {
        let (pos, messages) = read_page(&mut self.session, &self.channel).await?;
        self.session.record(Entry::Reload {
            channel: self.channel.channel.clone(),
            pos,
            messages,
        });
        self.advance(pos);
        Some(())
    }

    /// Receives frames until the connection ends or the follower leaves. It stays once the load has ended.
    async fn connect(&mut self) -> Result<(), Failure> {
        let Session { context, rng, .. } = &mut self.session;
        let route = (context.pick_node(rng), *rng.pick(&TRANSPORTS));
        let (channel, cursor) = (&self.channel, Some(&self.cursor));
        let link = Link::open_as(context, &context.access, channel, route, USER, cursor).await?;
        let (stay, phase) = (between_ms(STAY_MS, rng), context.phase.clone());
        let leave = async {
            pause(stay).await;
            if *phase.borrow() != Phase::Running {
                pending::<()>().await;
            }
        };
        tokio::select! {
            ended = self.receive(link) => ended,
            () = leave => Ok(()),
        }
    }

    async fn receive(&mut self, mut link: Link) -> Result<(), Failure> {
        self.cursor.era = Some(link.era.clone());
        loop {
            let raw = link.next().await?;
            if matches!(raw["type"].as_str(), Some("presence" | "occupancy")) {
                continue;
            }
            let (Ok(pos), Ok(change)) = (Pos::deserialize(&raw["pos"]), Change::deserialize(&raw))
            else {
                return Err(violation(format!("unexpected frame {raw}")));
            };
            self.session.record(Entry::Frame {
                channel: self.channel.channel.clone(),
                at: self.session.context.clock.now(),
                pos,
                change,
            });
            self.advance(pos);
        }
    }

    fn advance(&mut self, pos: Pos) {
        self.cursor.pos = pos;
        lock(&self.session.context.workers.cursors).insert(self.channel.channel.clone(), pos);
    }
}
