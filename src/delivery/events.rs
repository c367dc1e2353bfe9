//! A subscriber's position among a channel's ephemeral events: typing, presence and the deltas of agents.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::TryRecvError;

/// The capacity of a channel's event buffer. A connection that lags further loses events.
pub(super) const EPHEMERAL_EVENTS_MAX: usize = 64;

/// An entry of the event buffer.
#[derive(Clone, Debug)]
pub(super) enum EphemeralEvent {
    Frame(Bytes),
    Frames(Arc<[Bytes]>),
}

impl EphemeralEvent {
    fn append_to(self, out: &mut Vec<Bytes>) {
        match self {
            EphemeralEvent::Frame(frame) => out.push(frame),
            EphemeralEvent::Frames(frames) => out.extend_from_slice(&frames),
        }
    }
}

/// The reason why a read of events has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EventsRead {
    All,
    /// The size limit was reached, or events were lost.
    Partly,
}

#[derive(Debug)]
pub(super) struct EventReader {
    receiver: broadcast::Receiver<EphemeralEvent>,
    has_missed: bool,
}

impl EventReader {
    pub(super) fn new(receiver: broadcast::Receiver<EphemeralEvent>) -> EventReader {
        EventReader {
            receiver,
            has_missed: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.receiver.is_empty()
    }

    /// Appends pending events to `out`, until they reach `bytes_max` or about one full buffer.
    pub(super) fn read(&mut self, bytes_max: usize, out: &mut Vec<Bytes>) -> EventsRead {
        let mut bytes = 0;
        for _ in 0..=EPHEMERAL_EVENTS_MAX {
            let before = out.len();
            match self.receiver.try_recv() {
                Ok(event) => event.append_to(out),
                // The receiver resumes at the oldest buffered event.
                Err(TryRecvError::Lagged(_)) => self.has_missed = true,
                Err(_) if self.has_missed => break,
                Err(_) => return EventsRead::All,
            }
            bytes += out[before..].iter().map(Bytes::len).sum::<usize>();
            if bytes >= bytes_max {
                break;
            }
        }
        EventsRead::Partly
    }

    /// Like [`EventReader::read`] without a size limit. Returns true if events were lost since the last call.
    pub(super) fn read_all(&mut self, out: &mut Vec<Bytes>) -> bool {
        self.read(usize::MAX, out);
        std::mem::take(&mut self.has_missed)
    }

    /// Waits for an event, and appends it to `out`. This method is cancel safe.
    pub(super) async fn next(&mut self, out: &mut Vec<Bytes>) {
        if let Ok(event) = self.receiver.recv().await {
            event.append_to(out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader_after(events: usize) -> EventReader {
        let (sender, receiver) = broadcast::channel(EPHEMERAL_EVENTS_MAX);
        for _ in 0..events {
            sender.send(EphemeralEvent::Frame("four".into())).unwrap();
        }
        EventReader::new(receiver)
    }

    #[test]
    fn a_limited_read_leaves_the_rest() {
        let (mut reader, mut out) = (reader_after(3), Vec::new());
        assert_eq!(
            (reader.read(8, &mut out), out.len()),
            (EventsRead::Partly, 2)
        );
        assert_eq!((reader.read(8, &mut out), out.len()), (EventsRead::All, 3));
        assert!(!reader.read_all(&mut out));
    }

    #[test]
    fn a_loss_that_a_direct_write_finds_is_reported_to_the_session() {
        let (mut reader, mut out) = (reader_after(EPHEMERAL_EVENTS_MAX + 1), Vec::new());
        assert_eq!(reader.read(usize::MAX, &mut out), EventsRead::Partly);
        assert_eq!(reader.read(usize::MAX, &mut out), EventsRead::Partly);
        assert!(reader.read_all(&mut out));
        assert_eq!(out.len(), EPHEMERAL_EVENTS_MAX);
        assert_eq!(reader.read(usize::MAX, &mut out), EventsRead::All);
    }
}
