//! Orders the frames that wait for credit on one connection: weighted fair queueing between flows.
//!
//! Each frame gets a virtual finish time: its size divided by its weight, added to the later of the virtual clock and
//! the finish time of its flow's previous frame. The earliest leaves first. So a flow keeps its order, a small frame
//! of a quiet flow overtakes the backlog of busy ones, and no flow starves. Pure.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use tokio::time::Instant;

use super::fragments::INCOMPLETE_MAX;
use super::frame::{FrameType, HEADER_BYTES, Header};

/// Smaller fragments are not worth their header and system call.
const FRAGMENT_BYTES_MIN: usize = 4 << 10;
/// The highest weight.
const WEIGHT_MAX: u64 = 64;

/// The flow and the priority of a frame. Frames of one flow arrive in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// Small requests that keep the cluster running. They share one flow, of the highest weight.
    Control,
    /// Data of this group that a client is waiting for.
    Live(u64),
    /// Catch-up and snapshots of this group: the same flow as its live data, at an eighth of the weight.
    Bulk(u64),
    /// Events that are not stored. They share one flow.
    Ephemeral,
    /// A large response to this call, in its own flow.
    Answer(u64),
}

impl Traffic {
    pub(super) fn is_bulk(self) -> bool {
        matches!(self, Traffic::Bulk(_))
    }

    fn flow(self) -> FlowId {
        match self {
            Traffic::Control => (0, 0),
            Traffic::Live(group) | Traffic::Bulk(group) => (1, group),
            Traffic::Ephemeral => (2, 0),
            Traffic::Answer(call) => (3, call),
        }
    }

    fn weight(self) -> u64 {
        match self {
            Traffic::Control => WEIGHT_MAX,
            Traffic::Live(_) | Traffic::Ephemeral | Traffic::Answer(_) => 8,
            Traffic::Bulk(_) => 1,
        }
    }
}

type FlowId = (u8, u64);
/// The virtual finish time, and a sequence number that breaks ties.
type Position = (u64, u64);

/// A queued frame, or its unsent remainder.
#[derive(Debug)]
pub(super) struct QueuedFrame {
    pub(super) header: Header,
    pub(super) traffic: Traffic,
    pub(super) since: Instant,
    parts: VecDeque<Bytes>,
    body_bytes: usize,
}

#[derive(Debug)]
struct Flow {
    finish: u64,
    frames: usize,
    weight: u64,
}

#[derive(Debug, Default)]
pub(super) struct Scheduler {
    waiting: BTreeMap<Position, QueuedFrame>,
    flows: BTreeMap<FlowId, Flow>,
    /// The partially sent frames. They must be completed.
    begun: Vec<Position>,
    clock: u64,
    pushed: u64,
    /// The sum of the weights of all flows.
    weight: u64,
    bytes: usize,
    bulk_bytes: usize,
}

impl Scheduler {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn frames(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn bulk_bytes(&self) -> usize {
        self.bulk_bytes
    }

    pub(super) fn push(&mut self, traffic: Traffic, header: Header, parts: &[Bytes], now: Instant) {
        let body_bytes: usize = parts.iter().map(Bytes::len).sum();
        let bytes = HEADER_BYTES + body_bytes;
        let flow = self.flows.entry(traffic.flow()).or_insert(Flow {
            finish: 0,
            frames: 0,
            weight: 0,
        });
        self.weight = self.weight - flow.weight + traffic.weight();
        flow.weight = traffic.weight();
        flow.frames += 1;
        flow.finish = flow.finish.max(self.clock) + bytes as u64 * (WEIGHT_MAX / flow.weight);
        let frame = QueuedFrame {
            header,
            traffic,
            since: now,
            parts: parts.iter().cloned().collect(),
            body_bytes,
        };
        self.pushed += 1;
        self.waiting.insert((flow.finish, self.pushed), frame);
        self.bytes += bytes;
        self.bulk_bytes += if traffic.is_bulk() { bytes } else { 0 };
    }

    /// Takes the next frame, or a fragment of it if its body exceeds both `bytes_max` and the minimum
    /// fragment size. Drops unstarted frames for which `is_wanted` returns false.
    pub(super) fn pop(
        &mut self,
        bytes_max: usize,
        mut is_wanted: impl FnMut(&QueuedFrame) -> bool,
    ) -> Option<(Header, Vec<Bytes>)> {
        let bytes_max = bytes_max.max(FRAGMENT_BYTES_MIN);
        loop {
            let (&first, frame) = self.waiting.first_key_value()?;
            let is_begun = self.begun.contains(&first);
            if !is_begun && !is_wanted(frame) {
                self.remove(first);
                continue;
            }
            let must_complete_another =
                !is_begun && frame.body_bytes > bytes_max && self.begun.len() == INCOMPLETE_MAX;
            let next = match self.begun.iter().min() {
                Some(&begun) if must_complete_another => begun,
                _ => first,
            };
            return self.take(next, bytes_max);
        }
    }

    /// Drops the unstarted frames for which `is_wanted` returns false.
    pub(super) fn retain(&mut self, mut is_wanted: impl FnMut(&QueuedFrame) -> bool) {
        let frames = self.waiting.iter();
        let unwanted = frames.filter(|(at, frame)| !self.begun.contains(at) && !is_wanted(frame));
        let unwanted: Vec<Position> = unwanted.map(|(at, _)| *at).collect();
        for position in unwanted {
            self.remove(position);
        }
    }

    fn take(&mut self, position: Position, bytes_max: usize) -> Option<(Header, Vec<Bytes>)> {
        let frame = self.waiting.get_mut(&position)?;
        let bytes = frame.body_bytes.min(bytes_max);
        self.clock += (HEADER_BYTES + bytes) as u64 * WEIGHT_MAX / self.weight;
        if bytes == frame.body_bytes {
            let frame = self.remove(position)?;
            return Some((frame.header, frame.parts.into()));
        }
        let fragment = frame.split_off(bytes);
        let header = Header {
            frame_type: FrameType::Fragment,
            id: frame.header.id,
            tag: 0,
        };
        self.bytes -= bytes;
        self.bulk_bytes -= if frame.traffic.is_bulk() { bytes } else { 0 };
        if !self.begun.contains(&position) {
            self.begun.push(position);
        }
        Some((header, fragment))
    }

    fn remove(&mut self, position: Position) -> Option<QueuedFrame> {
        let frame = self.waiting.remove(&position)?;
        self.begun.retain(|begun| *begun != position);
        let bytes = HEADER_BYTES + frame.body_bytes;
        self.bytes -= bytes;
        self.bulk_bytes -= if frame.traffic.is_bulk() { bytes } else { 0 };
        let flow = self.flows.get_mut(&frame.traffic.flow())?;
        flow.frames -= 1;
        if flow.frames == 0 {
            self.weight -= flow.weight;
            self.flows.remove(&frame.traffic.flow());
        }
        Some(frame)
    }
}

impl QueuedFrame {
    /// Removes the first `bytes` of the body, without copying them.
    fn split_off(&mut self, mut bytes: usize) -> Vec<Bytes> {
        self.body_bytes -= bytes;
        let mut taken = Vec::new();
        while bytes > 0
            && let Some(part) = self.parts.front_mut()
        {
            let piece = part.split_to(part.len().min(bytes));
            bytes -= piece.len();
            taken.push(piece);
            if part.is_empty() {
                self.parts.pop_front();
            }
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::fragments::Fragments;
    use super::*;

    fn push(scheduler: &mut Scheduler, traffic: Traffic, id: u64, bytes: usize) {
        let header = Header {
            frame_type: FrameType::Request,
            id,
            tag: 0,
        };
        let mut body = body(id, bytes);
        let parts = [body.split_to(bytes / 3), body];
        scheduler.push(traffic, header, &parts, Instant::now());
    }

    fn body(id: u64, bytes: usize) -> Bytes {
        let byte = |at: usize| (at as u64 + id).to_le_bytes()[0];
        (0..bytes).map(byte).collect()
    }

    /// The ids of the next frames and fragments.
    fn next_ids(scheduler: &mut Scheduler, count: usize) -> Vec<u64> {
        let frames = std::iter::from_fn(|| scheduler.pop(10_000, |_| true));
        frames.take(count).map(|(header, _)| header.id).collect()
    }

    #[test]
    fn a_quiet_group_overtakes_busy_ones_and_a_large_frame_that_has_begun() {
        let mut scheduler = Scheduler::default();
        for id in 0..20 {
            push(&mut scheduler, Traffic::Live(id % 2), id, 100_000);
        }
        assert_eq!(next_ids(&mut scheduler, 1), [0]);
        push(&mut scheduler, Traffic::Live(7), 70, 200);
        push(&mut scheduler, Traffic::Control, 80, 200);
        assert_eq!(next_ids(&mut scheduler, 3), [80, 70, 0]);
    }

    #[test]
    fn catch_up_gets_an_eighth_of_what_live_data_gets() {
        let mut scheduler = Scheduler::default();
        for _ in 0..100 {
            push(&mut scheduler, Traffic::Bulk(1), 1, 1_000);
            push(&mut scheduler, Traffic::Live(2), 2, 1_000);
        }
        let ids = next_ids(&mut scheduler, 90);
        assert_eq!(ids.iter().filter(|id| **id == 1).count(), 10);
    }

    #[test]
    fn unwanted_frames_are_dropped_unless_they_have_begun() {
        let mut scheduler = Scheduler::default();
        for id in 0..3 {
            push(&mut scheduler, Traffic::Live(1), id, 15_000);
        }
        assert_eq!(next_ids(&mut scheduler, 1), [0]);
        scheduler.retain(|frame| frame.header.id == 2);
        assert_eq!(scheduler.frames(), 2);
        assert_eq!(scheduler.pop(10_000, |_| false).unwrap().0.id, 0);
        assert_eq!(scheduler.pop(10_000, |_| false), None);
        assert_eq!((scheduler.bytes, scheduler.weight), (0, 0));
    }

    #[test]
    fn ever_smaller_frames_stay_within_the_bound_of_incomplete_ones() {
        let (mut scheduler, mut fragments) = (Scheduler::default(), Fragments::default());
        for id in 0..20 {
            let bytes = 1_000_000 - 40_000 * usize::try_from(id).unwrap();
            push(&mut scheduler, Traffic::Live(id), id, bytes);
            let (header, parts) = scheduler.pop(0, |_| true).unwrap();
            fragments.add(header.id, &parts.concat()).unwrap();
        }
        assert_eq!(scheduler.begun.len(), INCOMPLETE_MAX);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        #[test]
        fn every_frame_arrives_whole_and_in_the_order_of_its_flow(
            steps in prop::collection::vec((0..12_u64, any::<bool>(), 0..40_000_usize, 0..3_usize), 0..40),
        ) {
            let (mut scheduler, mut fragments) = (Scheduler::default(), Fragments::default());
            let mut arrived = Vec::new();
            let mut receive = |scheduler: &mut Scheduler, count| {
                for (header, parts) in std::iter::from_fn(|| scheduler.pop(5_000, |_| true)).take(count) {
                    match header.frame_type {
                        FrameType::Fragment => fragments.add(header.id, &parts.concat()).unwrap(),
                        _ => arrived.push((header.id, fragments.complete(header.id, parts.concat().into()).unwrap())),
                    }
                }
            };
            let mut expected = Vec::new();
            for (number, (group, is_bulk, bytes, pops)) in (0..).zip(steps) {
                let traffic = if is_bulk { Traffic::Bulk(group) } else { Traffic::Live(group) };
                let id = number * 12 + group;
                push(&mut scheduler, traffic, id, bytes);
                expected.push((id, body(id, bytes)));
                receive(&mut scheduler, pops);
            }
            receive(&mut scheduler, usize::MAX);
            arrived.sort_by_key(|(id, _)| id % 12);
            expected.sort_by_key(|(id, _)| id % 12);
            prop_assert!(arrived == expected);
            prop_assert_eq!((scheduler.bytes, scheduler.bulk_bytes, scheduler.weight), (0, 0, 0));
        }
    }
}
