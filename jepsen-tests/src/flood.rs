//! Bulk load for overload tests: publish-only sockets that pipeline messages and count the answers.
//!
//! A flood is not part of any history, so it must write to channels of its own. It never repeats a
//! refused message, and it reconnects when it loses a socket.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::client::api::Api;
use crate::client::socket::{ConnectOptions, Socket, SocketError};
use crate::client::wire::{ChannelRef, Kind};
use crate::rng::Rng;
use crate::wait::moment;
use crate::workload::pace::Pace;

/// The product's default of `socket_unacked_max`. Beyond it a node stops reading the socket.
pub const WINDOW_MAX: usize = 100;
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);
/// Without a rate, a sender pauses after a refusal, so that it does not spin on them.
const REFUSAL_PAUSE: Duration = Duration::from_millis(10);

#[derive(Debug, Clone, Copy)]
pub struct FloodOptions {
    pub message_bytes: usize,
    /// The maximum number of unanswered messages for each entry of `channels`. Above [`WINDOW_MAX`], several
    /// sockets on the same node share it.
    pub window: usize,
    /// Messages per second of all sockets together. `None` keeps every window full.
    pub per_second: Option<f64>,
}

/// Messages since the start of a flood.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    pub sent: u64,
    pub acknowledged: u64,
    pub refused: u64,
}

/// A running flood. Dropping it closes its sockets.
#[derive(Debug)]
pub struct Flood {
    counters: Arc<Counters>,
    _senders: JoinSet<()>,
}

#[derive(Debug, Default)]
struct Counters {
    sent: AtomicU64,
    acknowledged: AtomicU64,
    refused: AtomicU64,
}

impl Flood {
    /// Opens sockets for each entry of `channels`, on a node drawn from `apis`.
    pub fn start(apis: &[Api], channels: &[ChannelRef], options: FloodOptions) -> Self {
        let counters = Arc::new(Counters::default());
        let mut senders = JoinSet::new();
        // Leaders are placed in turns, so nodes in turns would send all messages by the same route.
        let mut rng = Rng::new(1);
        let sockets_per_channel = options.window.div_ceil(WINDOW_MAX);
        let sockets = (channels.len() * sockets_per_channel) as f64;
        for channel in channels {
            let api = rng.pick(apis);
            let text = random_text(options.message_bytes, &mut rng);
            for _ in 0..sockets_per_channel {
                let share = senders.len() as f64 / sockets;
                let pace = |rate| Pace::new(rate / sockets, share, Instant::now());
                let sender = Sender {
                    api: api.clone(),
                    channel: channel.clone(),
                    text: text.clone(),
                    window: options.window / sockets_per_channel,
                    pace: options.per_second.map(pace),
                    counters: Arc::clone(&counters),
                };
                senders.spawn(Box::pin(sender.run()));
            }
        }
        Self {
            counters,
            _senders: senders,
        }
    }

    pub fn tally(&self) -> Tally {
        Tally {
            sent: self.counters.sent.load(Ordering::Relaxed),
            acknowledged: self.counters.acknowledged.load(Ordering::Relaxed),
            refused: self.counters.refused.load(Ordering::Relaxed),
        }
    }
}

struct Sender {
    api: Api,
    channel: ChannelRef,
    text: String,
    window: usize,
    pace: Option<Pace>,
    counters: Arc<Counters>,
}

impl Sender {
    async fn run(mut self) {
        let options = ConnectOptions::plain("flood").publish_only();
        loop {
            if let Ok(socket) = self.api.connect_with(&self.channel, &options).await {
                // Nodes may be killed or overloaded; the tally shows what that cost.
                let _ = self.send_until_error(socket).await;
            }
            moment(RECONNECT_PAUSE).await;
        }
    }

    async fn send_until_error(&mut self, mut socket: Socket) -> Result<Infallible, SocketError> {
        let mut unanswered = 0;
        loop {
            let due = self.take_due(self.window - unanswered);
            socket.send_copies(&self.text, due).await?;
            self.counters.sent.fetch_add(due as u64, Ordering::Relaxed);
            unanswered += due;

            let has_room = unanswered < self.window;
            let next = self.pace.as_ref().map_or_else(Instant::now, Pace::due);
            let mut frame = tokio::select! {
                biased;
                frame = socket.frame() => Some(frame),
                () = tokio::time::sleep_until(next), if has_room => None,
            };
            let mut was_refused = false;
            while let Some(answer) = frame {
                let counter = match answer?.kind {
                    Kind::Ack { .. } => &self.counters.acknowledged,
                    _ => {
                        was_refused = true;
                        &self.counters.refused
                    }
                };
                counter.fetch_add(1, Ordering::Relaxed);
                unanswered = unanswered.saturating_sub(1);
                frame = socket.frame().now_or_never();
            }
            if was_refused && self.pace.is_none() {
                moment(REFUSAL_PAUSE).await;
            }
        }
    }

    /// The number of messages to send now.
    fn take_due(&mut self, room: usize) -> usize {
        let Some(pace) = &mut self.pace else {
            return room;
        };
        let now = Instant::now();
        (0..room).take_while(|_| pace.take_due(now)).count()
    }
}

fn random_text(bytes: usize, rng: &mut Rng) -> String {
    let letter = |_| char::from(b'a' + rng.below(26) as u8);
    (0..bytes).map(letter).collect()
}
