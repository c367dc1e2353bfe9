//! Schedules history reads for the channels of a socket that are catching up.

use std::collections::VecDeque;

use uuid::Uuid;

use crate::delivery::CatchUp;

/// The maximum number of concurrent page reads per socket, not counting one retry. A client that stops
/// reading keeps these pages in memory.
const PAGES_MAX: usize = 4;

/// The channels that are catching up, in round-robin order.
#[derive(Default)]
pub struct Behind {
    active: VecDeque<(Uuid, CatchUp)>,
    /// The channels whose last read returned no messages. They retry one at a time, in parallel with the
    /// rest.
    stalled: VecDeque<(Uuid, CatchUp)>,
}

impl Behind {
    pub fn push(&mut self, channel: Uuid, catch_up: CatchUp, is_stalled: bool) {
        match is_stalled {
            true => self.stalled.push_back((channel, catch_up)),
            false => self.active.push_back((channel, catch_up)),
        }
    }

    pub fn reading(&mut self) -> impl Iterator<Item = &mut (Uuid, CatchUp)> {
        let active = self.active.iter_mut().take(PAGES_MAX);
        self.stalled.front_mut().into_iter().chain(active)
    }

    pub fn remove(&mut self, channel: Uuid) -> Option<CatchUp> {
        [&mut self.active, &mut self.stalled]
            .into_iter()
            .find_map(|queue| {
                let (_, catch_up) =
                    queue.remove(queue.iter().position(|(id, _)| *id == channel)?)?;
                queue.shrink_to(2 * queue.len());
                Some(catch_up)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channels_that_cannot_be_read_take_no_turn_of_the_others() {
        let mut behind = Behind::default();
        for id in 0..20 {
            behind.push(Uuid::from_u128(id), CatchUp::default(), id < 10);
        }
        assert!(behind.remove(Uuid::from_u128(11)).is_some());
        let reading: Vec<_> = behind.reading().map(|(id, _)| id.as_u128()).collect();
        assert_eq!(reading, [0, 10, 12, 13, 14]);
    }
}
