//! Buffers a channel's signals, and limits how many each connection gets (docs/adr/0044).
//!
//! Signals must not delay stored events, so they use a bounded share of both the node and each connection:
//! - A channel wakes its listeners at intervals, however many signals arrive ([`wake_interval`]).
//! - A connection drops the signals that do not fit into its [`SignalWindow`], so few wait in network buffers.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use uuid::Uuid;

use super::encode::{Framing, named};
use crate::json::{write_json, write_text};

const PREFIX: &str = r#"{"type":"signal","#;
const SESSION_FIELD: &str = r#""session":""#;
/// The size of a channel's buffered signals. The oldest are dropped first.
const BUFFER_BYTES_MAX: usize = 64 << 10;
/// The size of the signals that may be on their way to a client. It takes a quarter of a second at 1 Mbit/s.
const WINDOW_BYTES: usize = 32 << 10;
/// The rate at which a window opens without a pong, for a socket and for an event stream, which has no pings.
const SOCKET_BYTES_PER_SECOND: usize = 8 << 10;
const STREAM_BYTES_PER_SECOND: usize = 64 << 10;

/// Encodes the frame of a signal. `data` is JSON on one line.
pub fn frame(session: Option<Uuid>, username: &str, data: &str) -> Bytes {
    let mut out = Vec::from(PREFIX);
    if let Some(session) = session {
        write_text(&mut out, format_args!(r#"{SESSION_FIELD}{session}","#));
    }
    out.extend_from_slice(br#""username":"#);
    write_json(&mut out, username);
    write_text(&mut out, format_args!(r#","data":{data}}}"#));
    out.into()
}

pub(super) fn is_signal(frame: &[u8]) -> bool {
    frame.starts_with(PREFIX.as_bytes())
}

fn session_of(frame: &[u8]) -> Option<Uuid> {
    let id = frame
        .get(PREFIX.len()..)?
        .strip_prefix(SESSION_FIELD.as_bytes())?;
    Uuid::try_parse_ascii(id.get(..uuid::fmt::Hyphenated::LENGTH)?).ok()
}

/// Returns the minimum time between two wakeups of a channel's listeners: one frame of a display, or longer if
/// that would make more than 5,000 wakeups a second.
pub(super) fn wake_interval(subscribers: usize) -> Duration {
    Duration::from_micros(200 * subscribers as u64).max(Duration::from_millis(16))
}

/// A channel's newest signals. They are numbered from 0.
#[derive(Debug, Default)]
pub(super) struct SignalBuffer {
    signals: VecDeque<Signal>,
    bytes: usize,
    /// The number of the next signal.
    next: u64,
    /// Whether a task is waking the listeners.
    pub(super) has_task: bool,
}

#[derive(Debug)]
struct Signal {
    session: Option<Uuid>,
    /// Indexed by [`Framing`].
    frames: [Bytes; 2],
}

impl SignalBuffer {
    pub(super) fn next(&self) -> u64 {
        self.next
    }

    pub(super) fn push(&mut self, frame: &[u8], channel: Uuid) {
        // Copy the frame, which may share the buffer of a whole read from a peer.
        self.signals.push_back(Signal {
            session: session_of(frame),
            frames: [Bytes::copy_from_slice(frame), named(frame, channel)],
        });
        self.next += 1;
        self.bytes += frame.len();
        while self.bytes > BUFFER_BYTES_MAX
            && let Some(oldest) = self.signals.pop_front()
        {
            self.bytes -= oldest.frames[0].len();
        }
    }

    pub(super) fn clear(&mut self) {
        (self.signals, self.bytes) = (VecDeque::new(), 0);
    }

    /// Appends the signals from number `first` on to `out`, except for the connection's own. If they do not all fit
    /// into its window, it gets the newest. Returns false if none fits, so that the caller tries again later.
    pub(super) fn read(
        &self,
        first: u64,
        framing: Framing,
        window: &mut SignalWindow,
        out: &mut Vec<Bytes>,
    ) -> bool {
        let count = usize::try_from(self.next - first).unwrap_or(usize::MAX);
        let (before, own) = (out.len(), window.session);
        let newest = self.signals.iter().rev().take(count);
        let others = newest.filter(|signal| signal.session != Some(own));
        let mut frames = others
            .map(|signal| &signal.frames[framing as usize])
            .peekable();
        let is_empty = frames.peek().is_none();
        window.refill(Instant::now());
        out.extend(frames.take_while(|frame| window.take(frame.len())).cloned());
        out[before..].reverse();
        is_empty || out.len() > before
    }
}

/// Flow control for the signals of one connection. A socket's pong shows that everything before the ping has
/// arrived.
#[derive(Debug)]
pub struct SignalWindow {
    /// The id in the connection's `hello`.
    pub session: Uuid,
    bytes_per_second: usize,
    /// The size of the signals that may not have arrived yet.
    in_flight: usize,
    refilled_at: Instant,
    /// The part of `in_flight` that precedes the unanswered ping.
    pinged: Option<usize>,
}

impl SignalWindow {
    pub fn of_socket(session: Uuid) -> SignalWindow {
        SignalWindow {
            session,
            bytes_per_second: SOCKET_BYTES_PER_SECOND,
            in_flight: 0,
            refilled_at: Instant::now(),
            pinged: None,
        }
    }

    pub fn of_event_stream(session: Uuid) -> SignalWindow {
        SignalWindow {
            bytes_per_second: STREAM_BYTES_PER_SECOND,
            ..SignalWindow::of_socket(session)
        }
    }

    /// Returns true if the caller must send a ping now.
    pub fn start_ping(&mut self) -> bool {
        let is_due = self.pinged.is_none() && self.in_flight >= WINDOW_BYTES / 4;
        if is_due {
            self.pinged = Some(self.in_flight);
        }
        is_due
    }

    /// Handles a pong. Returns false if this window did not ask for it.
    pub fn confirm(&mut self) -> bool {
        let pinged = self.pinged.take();
        self.in_flight -= pinged.unwrap_or(0);
        pinged.is_some()
    }

    fn refill(&mut self, now: Instant) {
        let waited = now.saturating_duration_since(self.refilled_at);
        let bytes = waited.as_millis() * self.bytes_per_second as u128 / 1_000;
        if bytes > 0 {
            let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
            self.refilled_at = now;
            self.in_flight = self.in_flight.saturating_sub(bytes);
            self.pinged = self.pinged.map(|pinged| pinged.saturating_sub(bytes));
        }
    }

    fn take(&mut self, bytes: usize) -> bool {
        let fits = self.in_flight + bytes <= WINDOW_BYTES;
        if fits {
            self.in_flight += bytes;
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHANNEL: Uuid = Uuid::from_u128(9);
    const OWN: Uuid = Uuid::from_u128(1);

    fn read(buffer: &SignalBuffer, first: u64, window: &mut SignalWindow) -> Vec<u64> {
        let mut out = Vec::new();
        buffer.read(first, Framing::Named, window, &mut out);
        let json = |frame: &Bytes| serde_json::from_slice::<serde_json::Value>(frame).unwrap();
        out.iter()
            .map(|frame| json(frame)["data"][0].as_u64().unwrap())
            .collect()
    }

    #[test]
    fn a_connection_skips_its_own_signals_whatever_the_names() {
        let mut buffer = SignalBuffer::default();
        let forged = format!(r#"","session":"{OWN}"#);
        for (number, session) in [Some(OWN), Some(CHANNEL), None, Some(OWN)]
            .into_iter()
            .enumerate()
        {
            buffer.push(&frame(session, &forged, &format!("[{number}]")), CHANNEL);
        }
        assert_eq!(read(&buffer, 0, &mut SignalWindow::of_socket(OWN)), [1, 2]);
        assert_eq!(read(&buffer, 2, &mut SignalWindow::of_socket(OWN)), [2]);
    }

    #[test]
    fn a_full_window_keeps_the_newest_and_opens_with_a_pong_or_with_time() {
        let (mut buffer, mut window) = (SignalBuffer::default(), SignalWindow::of_socket(OWN));
        // Only the explicit refill below may open the window.
        let start = Instant::now() + Duration::from_secs(3_600);
        window.refilled_at = start;
        for number in 0..100 {
            let data = format!(r#"[{number},"{}"]"#, "x".repeat(2_000));
            buffer.push(&frame(None, "ada", &data), CHANNEL);
        }
        assert!(buffer.bytes <= BUFFER_BYTES_MAX);
        assert!(!window.start_ping() && !window.confirm());
        assert_eq!(read(&buffer, 0, &mut window), Vec::from_iter(85..100));
        assert!(read(&buffer, 99, &mut window).is_empty());
        assert!(window.start_ping() && !window.start_ping() && window.confirm());
        assert_eq!(read(&buffer, 0, &mut window).len(), 15);
        window.refill(start + Duration::from_secs(1));
        assert_eq!(read(&buffer, 0, &mut window).len(), 4);
    }
}
