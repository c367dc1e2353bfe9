//! The texts of messages. Each begins with the time of its post, so that any process can measure its delivery.

use std::time::Duration;

use accord_jepsen::Rng;
use rustix::time::{ClockId, clock_gettime};

/// The start of a command to the benchmark's agent.
pub const COMMAND: &str = "/ask ";
pub const WORDS: [&str; 16] = [
    "the", "meeting", "is", "tomorrow", "and", "we", "should", "review", "this", "before", "lunch",
    "thanks", "release", "looks", "good", "question",
];
/// Makes a message about 80 bytes long.
const WORDS_PER_MESSAGE: usize = 11;

/// Returns the time on a clock that all processes of the machine share.
pub fn now() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default()
}

pub fn sentence(rng: &mut Rng) -> String {
    [(); WORDS_PER_MESSAGE]
        .map(|()| *rng.pick(&WORDS))
        .join(" ")
}

pub fn stamped(now: Duration, rng: &mut Rng) -> String {
    format!("@{} {}", now.as_micros(), sentence(rng))
}

pub fn stamp_of(text: &str) -> Option<Duration> {
    let (micros, _) = text.strip_prefix('@')?.split_once(' ')?;
    micros.parse().ok().map(Duration::from_micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stamped_text_has_a_time() {
        let (rng, time) = (&mut Rng::new(1), Duration::from_micros(1_234_567));
        assert_eq!(stamp_of(&stamped(time, rng)), Some(time));
        assert_eq!(stamp_of(&sentence(rng)), None);
    }
}
