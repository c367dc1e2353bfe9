//! The write buffer of one connection: frames that have credit and wait for the socket.
//!
//! Small parts are coalesced into one buffer, so that the writer needs few system calls and no allocation per
//! frame. Large parts are not copied. Frames are sent in [`SendQueue::push`] order, except that urgent frames
//! go first. A frame counts against the limits until it is fully written.

use std::collections::VecDeque;
use std::io;

use bytes::{Buf, Bytes, BytesMut};

use super::frame::{HEADER_BYTES, Header};

/// The largest part that is copied. Larger parts are cheaper to reference.
const COPY_BYTES_MAX: usize = 1_024;
/// The size of a coalescing buffer.
const GATHER_BYTES: usize = 64 << 10;
/// The number of bytes that the writer takes at once. It bounds the bytes that are counted twice, yet is
/// enough to saturate the socket.
const TAKE_BYTES_MAX: usize = 1 << 20;

/// Consecutive bytes of the stream.
#[derive(Debug)]
pub(super) struct Chunk {
    pub(super) bytes: Bytes,
    /// The number of frames that end in this chunk.
    pub(super) frames: usize,
    /// Whether the chunk ends on a frame boundary.
    ends_frame: bool,
}

/// The bytes and frames written to the socket.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Written {
    pub(super) bytes: usize,
    pub(super) frames: usize,
}

#[derive(Debug, Default)]
pub(super) struct SendQueue {
    /// Bytes that are sent first: urgent frames, possibly preceded by the rest of a partially written frame.
    urgent: BytesMut,
    urgent_frames: usize,
    sealed: VecDeque<Chunk>,
    gathering: BytesMut,
    gathering_frames: usize,
    /// Whether a frame is partially pushed.
    is_mid_frame: bool,
    /// The bytes that were pushed but not yet reported as written.
    bytes: usize,
    frames: usize,
}

impl SendQueue {
    /// Returns the number of unwritten bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn frames(&self) -> usize {
        self.frames
    }

    /// Queues a frame ahead of all non-urgent frames. Copies the whole frame.
    pub(super) fn push_urgent(&mut self, header: Header, parts: &[Bytes]) {
        let body_bytes = parts.iter().map(Bytes::len).sum();
        self.urgent.extend_from_slice(&header.encode(body_bytes));
        for part in parts {
            self.urgent.extend_from_slice(part);
        }
        self.urgent_frames += 1;
        self.bytes += HEADER_BYTES + body_bytes;
        self.frames += 1;
    }

    /// Queues a frame. `parts` form its body, and total at most `BODY_BYTES_MAX` bytes.
    pub(super) fn push(&mut self, header: Header, parts: &[Bytes]) {
        let body_bytes = parts.iter().map(Bytes::len).sum();
        if self.sealed.back().is_some_and(|last| !last.ends_frame) {
            // Seal at the end of the previous frame, so that `take` can stop there.
            self.seal();
        }
        self.gather(&header.encode(body_bytes));
        self.is_mid_frame = true;
        for part in parts {
            if part.len() <= COPY_BYTES_MAX {
                self.gather(part);
            } else {
                self.seal();
                self.sealed.push_back(Chunk {
                    bytes: part.clone(),
                    frames: 0,
                    ends_frame: false,
                });
            }
        }
        self.bytes += HEADER_BYTES + body_bytes;
        self.frames += 1;
        match self.sealed.back_mut() {
            Some(last) if self.gathering.is_empty() => {
                last.frames += 1;
                last.ends_frame = true;
            }
            _ => self.gathering_frames += 1,
        }
        self.is_mid_frame = false;
    }

    /// Passes the queued bytes to `write` if they are in a single buffer. Returns the amount written.
    pub(super) fn write_now(
        &mut self,
        write: impl FnOnce(&[u8]) -> io::Result<usize>,
    ) -> io::Result<Written> {
        if self.urgent.is_empty() && self.sealed.is_empty() {
            // Move the bytes to `urgent`, so that no frame can interleave with a partial write.
            std::mem::swap(&mut self.urgent, &mut self.gathering);
            std::mem::swap(&mut self.urgent_frames, &mut self.gathering_frames);
        }
        if !(self.sealed.is_empty() && self.gathering.is_empty()) {
            return Ok(Written::default());
        }
        let bytes = write(&self.urgent)?;
        let frames = if bytes < self.urgent.len() {
            self.urgent.advance(bytes);
            0
        } else {
            self.urgent.clear();
            std::mem::take(&mut self.urgent_frames)
        };
        let written = Written { bytes, frames };
        self.written(written);
        Ok(written)
    }

    /// Appends queued chunks to `out`, up to about `TAKE_BYTES_MAX` bytes.
    pub(super) fn take(&mut self, out: &mut VecDeque<Chunk>) {
        if !self.urgent.is_empty() {
            out.push_back(Chunk {
                bytes: self.urgent.split().freeze(),
                frames: std::mem::take(&mut self.urgent_frames),
                ends_frame: true,
            });
        }
        let mut taken = 0;
        // Stop only on a frame boundary, since an urgent frame may be taken next.
        let mut ends_frame = true;
        while taken < TAKE_BYTES_MAX || !ends_frame {
            let Some(chunk) = self.sealed.pop_front() else {
                self.seal();
                out.extend(self.sealed.pop_front());
                return;
            };
            taken += chunk.bytes.len();
            ends_frame = chunk.ends_frame;
            out.push_back(chunk);
        }
    }

    /// Frees the capacity of data that has been written to the socket.
    pub(super) fn written(&mut self, written: Written) {
        self.bytes -= written.bytes;
        self.frames -= written.frames;
    }

    fn gather(&mut self, bytes: &[u8]) {
        if self.gathering.len() + bytes.len() > GATHER_BYTES {
            self.seal();
        }
        if self.gathering.capacity() - self.gathering.len() < bytes.len() {
            // Reserve a full buffer. `BytesMut` reuses the old allocation if all of its chunks have been
            // written.
            self.gathering
                .reserve(GATHER_BYTES.saturating_sub(self.gathering.len()));
        }
        self.gathering.extend_from_slice(bytes);
    }

    fn seal(&mut self) {
        if !self.gathering.is_empty() {
            let bytes = self.gathering.split().freeze();
            let frames = std::mem::take(&mut self.gathering_frames);
            let ends_frame = !self.is_mid_frame;
            self.sealed.push_back(Chunk {
                bytes,
                frames,
                ends_frame,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::frame::{self, Frame, FrameType, URGENT};
    use super::*;

    fn header(id: u64) -> Header {
        Header {
            frame_type: FrameType::Request,
            id,
            tag: 0,
        }
    }

    fn any_part() -> impl Strategy<Value = Bytes> {
        let sizes = prop_oneof![0..300_usize, 1_020..1_030_usize, 60_000..70_000_usize];
        (sizes, any::<u8>()).prop_map(|(size, byte)| vec![byte; size].into())
    }

    #[derive(Clone, Debug)]
    enum QueueAction {
        Push(Vec<Bytes>),
        PushUrgent(Bytes),
        Take,
        Written,
        /// The socket takes so many hundredths; none is an error.
        Now(usize),
    }

    fn any_step() -> impl Strategy<Value = QueueAction> {
        prop_oneof![
            3 => prop::collection::vec(any_part(), 0..5).prop_map(QueueAction::Push),
            1 => any_part().prop_map(QueueAction::PushUrgent),
            1 => Just(QueueAction::Take),
            1 => Just(QueueAction::Written),
            2 => (0..=100_usize).prop_map(QueueAction::Now),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn what_is_pushed_comes_out_in_order_and_is_counted(steps in prop::collection::vec(any_step(), 0..60)) {
            let (mut send_queue, mut out, mut stream) = (SendQueue::default(), VecDeque::new(), BytesMut::new());
            let (mut expected, mut waiting_bytes, mut waiting_frames) = (Vec::new(), 0, 0);
            // 60 steps push 21 MB at the most.
            let rest = std::iter::repeat_n([QueueAction::Take, QueueAction::Written], 30).flatten();
            for step in steps.into_iter().chain(rest) {
                match step {
                    QueueAction::Push(parts) => {
                        let id = expected.len() as u64;
                        send_queue.push(header(id), &parts);
                        let body = Bytes::from(parts.concat());
                        waiting_bytes += HEADER_BYTES + body.len();
                        waiting_frames += 1;
                        expected.push(Frame { header: header(id), body });
                    }
                    QueueAction::PushUrgent(body) => {
                        let header = Header { tag: URGENT, ..header(expected.len() as u64) };
                        send_queue.push_urgent(header, std::slice::from_ref(&body));
                        waiting_bytes += HEADER_BYTES + body.len();
                        waiting_frames += 1;
                        expected.push(Frame { header, body });
                    }
                    QueueAction::Take => send_queue.take(&mut out),
                    QueueAction::Written => for chunk in out.drain(..) {
                        prop_assert!(!chunk.bytes.is_empty());
                        send_queue.written(Written { bytes: chunk.bytes.len(), frames: chunk.frames });
                        waiting_bytes -= chunk.bytes.len();
                        waiting_frames -= chunk.frames;
                        stream.extend_from_slice(&chunk.bytes);
                    },
                    // What was taken before must have left.
                    QueueAction::Now(_) if !out.is_empty() => {}
                    QueueAction::Now(hundredths) => {
                        let written = send_queue.write_now(|bytes| {
                            let taken = bytes.len() * hundredths / 100;
                            stream.extend_from_slice(&bytes[..taken]);
                            if hundredths > 0 { Ok(taken) } else { Err(io::ErrorKind::WouldBlock.into()) }
                        });
                        let written = written.unwrap_or_default();
                        waiting_bytes -= written.bytes;
                        waiting_frames -= written.frames;
                    }
                }
                prop_assert_eq!((send_queue.bytes, send_queue.frames), (waiting_bytes, waiting_frames));
            }
            let mut frames = Vec::new();
            while let Some(frame) = frame::decode(&mut stream).unwrap() {
                frames.push(frame);
            }
            // Urgent ones overtake others, and nothing else does.
            frames.sort_by_key(|frame| frame.header.tag);
            expected.sort_by_key(|frame| frame.header.tag);
            prop_assert_eq!(frames, expected);
            prop_assert_eq!((send_queue.bytes, send_queue.frames), (0, 0));
        }
    }

    /// Of the frames that arrive when `out` leaves after `begun`.
    fn ids(begun: &[u8], out: &VecDeque<Chunk>) -> Vec<u64> {
        let mut stream = BytesMut::from(begun);
        for chunk in out {
            stream.extend_from_slice(&chunk.bytes);
        }
        let frames = std::iter::from_fn(|| frame::decode(&mut stream).unwrap());
        frames.map(|frame| frame.header.id).collect()
    }

    #[test]
    fn an_urgent_frame_waits_for_nothing_but_what_was_begun() {
        let (mut send_queue, mut out) = (SendQueue::default(), VecDeque::new());
        send_queue.push(header(0), &[]);
        send_queue.write_now(|_| Ok(1)).unwrap();
        send_queue.push(header(1), &[Bytes::from(vec![7; 1 << 20])]);
        send_queue.push_urgent(header(2), &[]);
        send_queue.take(&mut out);
        assert_eq!(ids(&header(0).encode(0)[..1], &out), [0, 2, 1]);
    }

    #[test]
    fn an_urgent_frame_does_not_cut_a_large_one() {
        let (mut send_queue, mut out) = (SendQueue::default(), VecDeque::new());
        let part = Bytes::from(vec![7; TAKE_BYTES_MAX * 2 / 3]);
        send_queue.push(header(0), &[part.clone(), part.clone(), part]);
        send_queue.push(header(1), &[]);
        send_queue.take(&mut out);
        send_queue.push_urgent(header(2), &[]);
        send_queue.take(&mut out);
        assert_eq!(ids(&[], &out), [0, 2, 1]);
    }

    #[test]
    fn an_urgent_frame_waits_for_a_bounded_part_of_many_small_ones() {
        // Of equal size, so that the same piece of a frame is always the first that does not fit into a chunk.
        for bytes in [90, 500, 1_000] {
            let (mut send_queue, mut out) = (SendQueue::default(), VecDeque::new());
            let body = Bytes::from(vec![7; bytes]);
            for id in 0..4 * (TAKE_BYTES_MAX / bytes) as u64 {
                send_queue.push(header(id), std::slice::from_ref(&body));
            }
            send_queue.take(&mut out);
            let taken: usize = out.iter().map(|chunk| chunk.bytes.len()).sum();
            assert!(taken <= TAKE_BYTES_MAX + 2 * GATHER_BYTES, "{taken}");
        }
    }

    #[test]
    fn large_parts_are_not_copied() {
        let (mut send_queue, mut out) = (SendQueue::default(), VecDeque::new());
        let large = Bytes::from(vec![7; COPY_BYTES_MAX + 1]);
        send_queue.push(header(0), &[Bytes::from_static(b"small"), large.clone()]);
        send_queue.take(&mut out);
        assert_eq!(out.len(), 2);
        assert_eq!(out[1].bytes.as_ptr(), large.as_ptr());
        assert_eq!((out[0].frames, out[1].frames), (0, 1));
    }
}
