//! A delay-based congestion window: how many bytes may be in flight on a path of unknown capacity.
//!
//! The window is the number of bytes delivered during the last *span*: twice the base round trip, plus some slack.
//! On a path with spare capacity more than one window is delivered per span, so the window grows. On a full path
//! the round trip settles at one span, which bounds the queue. Pure: time is an argument.
//!
//! The base round trip is measured only behind a short queue. A path that stays full keeps its old value.
//! Periodic drains, as in BBR, would do harm: acknowledgements wait behind the peer's data, so on a link that is full
//! in both directions each sender would measure the other's queue as distance, and both queues would grow.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// Deliveries are summed in this many buckets per span, which bounds memory.
const BUCKETS: u32 = 16;

/// The constants of one kind of path.
#[derive(Clone, Copy, Debug)]
pub struct WindowLimits {
    /// The window of an idle path.
    pub bytes_min: usize,
    /// Queueing delay that is accepted on top of one base round trip.
    pub slack: Duration,
    /// Bounds the base round trip. Senders that share a bottleneck see each other's queue as distance, and would
    /// otherwise raise it in turns.
    pub base_max: Duration,
}

/// See the module.
#[derive(Debug)]
pub struct Window {
    limits: WindowLimits,
    /// The round trip without a queue.
    base: Option<Duration>,
    /// The start of each bucket, and its bytes.
    buckets: VecDeque<(Instant, usize)>,
    delivered: usize,
}

impl Window {
    pub fn new(limits: WindowLimits) -> Self {
        Self {
            limits,
            base: None,
            buckets: VecDeque::new(),
            delivered: 0,
        }
    }

    /// The bytes that may be in flight.
    pub fn size(&mut self, now: Instant) -> usize {
        self.recently_delivered(now).max(self.limits.bytes_min)
    }

    /// The bytes delivered during the last span.
    pub fn recently_delivered(&mut self, now: Instant) -> usize {
        let span = self.span();
        while let Some(&(start, bytes)) = self.buckets.front()
            && now.saturating_duration_since(start) > span
        {
            self.delivered -= bytes;
            self.buckets.pop_front();
        }
        self.delivered
    }

    /// Records a delivery that took `round_trip`, and was sent behind so many bytes in flight.
    pub fn record(&mut self, bytes: usize, ahead: usize, round_trip: Duration, now: Instant) {
        let round_trip = round_trip.min(self.limits.base_max);
        // Behind more than the smallest window, the delay may be this sender's own queue.
        let may_rise = ahead <= self.limits.bytes_min;
        self.base = Some(match self.base {
            Some(base) if round_trip > base && may_rise => base + (round_trip - base) / 4,
            Some(base) => base.min(round_trip),
            None => round_trip,
        });
        self.recently_delivered(now);
        let width = self.span() / BUCKETS;
        match self.buckets.back_mut() {
            Some((start, sum)) if now.saturating_duration_since(*start) < width => *sum += bytes,
            _ => self.buckets.push_back((now, bytes)),
        }
        self.delivered += bytes;
    }

    /// The time that one window takes on a full path.
    pub fn span(&self) -> Duration {
        self.base.unwrap_or_default() * 2 + self.limits.slack
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: WindowLimits = WindowLimits {
        bytes_min: 32 << 10,
        slack: Duration::from_millis(60),
        base_max: Duration::from_millis(400),
    };
    const PACKET_BYTES: usize = 4 << 10;

    /// A sender with unlimited data on a path with one bottleneck.
    struct Path {
        window: Window,
        now: Instant,
        free_at: Instant,
        /// When each packet in flight was sent, and when it is acknowledged, and the bytes ahead of it.
        in_flight: VecDeque<(Instant, Instant, usize)>,
    }

    impl Path {
        fn new() -> Path {
            let now = Instant::now();
            Path {
                window: Window::new(LIMITS),
                now,
                free_at: now,
                in_flight: VecDeque::new(),
            }
        }

        /// Runs for five seconds. Returns the utilization and the longest round trip of the last one.
        fn run(&mut self, mbit: u32, delay_ms: u64) -> (f64, Duration) {
            let packet_time = Duration::from_micros(PACKET_BYTES as u64 * 8) / mbit;
            let end = self.now + Duration::from_secs(5);
            let (mut busy, mut longest) = (Duration::ZERO, Duration::ZERO);
            while self.now < end {
                while self.in_flight.len() * PACKET_BYTES < self.window.size(self.now) {
                    self.free_at = self.free_at.max(self.now) + packet_time;
                    let acknowledged = self.free_at + Duration::from_millis(delay_ms);
                    let ahead = self.in_flight.len() * PACKET_BYTES;
                    self.in_flight.push_back((self.now, acknowledged, ahead));
                }
                let (sent, acknowledged, ahead) = self.in_flight.pop_front().unwrap();
                self.now = self.now.max(acknowledged);
                self.window
                    .record(PACKET_BYTES, ahead, self.now - sent, self.now);
                if self.now + Duration::from_secs(1) > end {
                    busy += packet_time;
                    longest = longest.max(self.now - sent);
                }
            }
            (busy.as_secs_f64(), longest)
        }

        /// Sends nothing for a second.
        fn pause(&mut self) {
            self.in_flight.clear();
            self.now += Duration::from_secs(1);
        }
    }

    #[test]
    fn fills_a_path_and_bounds_its_queue() {
        for (mbit, delay_ms) in [(10, 2), (10, 30), (10, 150), (1_000, 2), (200, 150)] {
            let (utilization, longest) = Path::new().run(mbit, delay_ms);
            assert!(utilization > 0.95, "{mbit} {delay_ms}: {utilization}");
            // The base round trip may include the smallest window: 30 ms at 10 Mbit/s.
            let bound = Duration::from_millis(2 * (delay_ms + 30) + 70);
            assert!(longest < bound, "{mbit} {delay_ms}: {longest:?}");
        }
    }

    #[test]
    fn follows_a_change_of_bandwidth_under_load() {
        let mut path = Path::new();
        path.run(100, 1);
        assert!(path.run(10, 1).1 < Duration::from_millis(130));
        assert!(path.run(100, 1).0 > 0.95);
    }

    #[test]
    fn follows_a_change_of_distance_after_a_pause() {
        let mut path = Path::new();
        path.run(100, 1);
        assert!(path.run(100, 150).0 > 0.25);
        path.pause();
        assert!(path.run(100, 150).0 > 0.95);
        assert!(path.run(100, 1).1 < Duration::from_millis(400));
        path.pause();
        assert!(path.run(100, 1).1 < Duration::from_millis(100));
    }
}
