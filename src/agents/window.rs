//! Chooses the part of a conversation that fits into an agent's context. No I/O.

use super::question::Line;
use crate::config::agents::ContextConfig;

/// Stands for the middle of a shortened text.
const OMISSION: &str = " […] ";
/// A shorter excerpt of a message would say nothing.
const SHORTENED_TOKENS_MIN: usize = 48;
/// A shorter window is too precious to halve, and too short for a prompt cache.
const STEPPED_LINES_MIN: usize = 8;

/// Returns the pinned messages and the newest others, in the order of `history`. `fixed_tokens` is reserved for the
/// input that is always sent.
///
/// If they do not all fit, oversized messages are shortened first, and the oldest ones are then left out.
pub fn fitting(history: &[&Line], fixed_tokens: usize, config: &ContextConfig) -> Vec<Line> {
    let budget = config.tokens_max.saturating_sub(fixed_tokens);
    let mut places: Vec<usize> = (0..history.len()).rev().collect();
    places.sort_by_key(|&place| !history[place].is_pinned);
    places.truncate(config.messages_max);
    // With powers of two, a text is cut at the same place for commands of different lengths.
    let large = budget.checked_ilog2().map_or(0, |log| 1 << log);
    let mut taken = Vec::new();
    for tokens_max in [None, Some(large), Some(large / 2)] {
        taken = take(history, &places, budget, tokens_max);
        if taken.len() == places.len() {
            break;
        }
    }
    taken.sort_by_key(|(place, _)| *place);
    taken.into_iter().map(|(_, line)| line).collect()
}

/// Takes the messages at `places` until one does not fit, because a gap would mislead the agent.
fn take(
    history: &[&Line],
    places: &[usize],
    mut left: usize,
    tokens_max: Option<usize>,
) -> Vec<(usize, Line)> {
    let fit = |&place: &usize| {
        let line = history[place];
        // The command is most likely about one of these.
        let is_subject = line.is_pinned || place + 1 == history.len();
        let line = match tokens_max {
            Some(_) if is_subject => shortened(line, left / 4 * 3),
            Some(tokens) => shortened(line, tokens),
            None => line.clone(),
        };
        left = left.checked_sub(cost(&line))?;
        Some((place, line))
    };
    places.iter().map_while(fit).collect()
}

/// Drops up to half of a window that does not hold all of `history`. The next windows then begin with the same message,
/// so that a model server can reuse its work on that prefix.
pub fn step(window: &mut Vec<Line>, history: &[&Line]) {
    let unpinned = window.iter().filter(|line| !line.is_pinned);
    let seqs: Vec<u64> = unpinned.map(|line| line.seq).collect();
    let dropped = history.len() - window.len();
    let previous = history.iter().filter(|line| !line.is_pinned).take(dropped);
    let Some(previous) = previous.last().filter(|_| seqs.len() >= STEPPED_LINES_MIN) else {
        return;
    };
    // The start is where the seqs pass a multiple of the largest power of two, which does not depend on the command.
    let earlier = std::iter::once(&previous.seq).chain(&seqs);
    let starts = earlier.zip(&seqs).take(seqs.len() / 2 + 1).enumerate();
    let best = starts.max_by_key(|(_, (earlier, seq))| (*earlier ^ *seq).checked_ilog2());
    // The pieces of an answer share a seq, so lines are dropped by count.
    let mut skipped = 0..best.map_or(0, |(place, _)| place);
    window.retain(|line| line.is_pinned || skipped.next().is_none());
}

fn cost(line: &Line) -> usize {
    line.tokens() + line.username.len().div_ceil(4)
}

/// Keeps the beginning and the end of the text. Data is kept whole, or not at all.
fn shortened(line: &Line, tokens_max: usize) -> Line {
    let (mut line, tokens_max) = (line.clone(), tokens_max.max(SHORTENED_TOKENS_MIN));
    if cost(&line) <= tokens_max {
        return line;
    }
    line.is_shortened = true;
    line.data.take_if(|data| data.len() / 4 > tokens_max / 2);
    let excess = 4 * cost(&line).saturating_sub(tokens_max);
    if excess > 0 {
        let text = &line.body;
        let kept = text.len().saturating_sub(excess + OMISSION.len());
        let head = (0..=kept - kept / 3).rfind(|&at| text.is_char_boundary(at));
        let tail = (text.len() - kept / 3..text.len()).find(|&at| text.is_char_boundary(at));
        let (head, tail) = (head.unwrap_or(0), tail.unwrap_or(text.len()));
        line.body = [&text[..head], OMISSION, &text[tail..]].concat();
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agents::question::testing::line;
    use proptest::prelude::*;

    const DEFAULTS: ContextConfig = ContextConfig {
        messages_max: 20,
        tokens_max: 4_000,
    };

    fn lines(sizes: &[usize]) -> Vec<Line> {
        let sized = |(size, seq): (&usize, u64)| line(seq, "ann", &"é".repeat(size / 2));
        sizes.iter().zip(1..).map(sized).collect()
    }

    fn fit(lines: &[Line], fixed: usize, config: &ContextConfig) -> Vec<Line> {
        fitting(&Vec::from_iter(lines), fixed, config)
    }

    #[test]
    fn an_oversized_message_is_shortened_and_the_history_before_it_stays() {
        for sizes in [[40, 60_000, 40], [40, 40, 60_000], [60_000, 60_000, 40]] {
            let taken = fit(&lines(&sizes), 100, &DEFAULTS);
            let shortened: Vec<_> = taken.iter().map(|line| line.is_shortened).collect();
            assert_eq!(shortened, sizes.map(|size| size > 40));
        }
        let whole = lines(&[40, 15_000, 40]);
        assert_eq!(fit(&whole, 100, &DEFAULTS), whole);
    }

    #[test]
    fn the_newest_message_is_shortened_last() {
        let mut sizes = [2_000; 10];
        sizes[9] = 10_000;
        let taken = fit(&lines(&sizes), 100, &DEFAULTS);
        assert_eq!(taken, lines(&sizes)[7..]);
    }

    #[test]
    fn large_data_is_left_out_and_its_text_stays() {
        let mut history = lines(&[40, 40, 40]);
        history[0].data = Some("{}".to_owned());
        history[1].data = Some(format!(r#"{{"a":"{}"}}"#, "x".repeat(20_000)));
        let taken = fit(&history, 100, &DEFAULTS);
        (history[1].data, history[1].is_shortened) = (None, true);
        assert_eq!(taken, history);
    }

    #[test]
    fn the_window_moves_in_steps() {
        // The other seqs belong to threads.
        for spacing in [1, 3, 100] {
            let mut all = lines(&[200; 200]);
            all.iter_mut().for_each(|line| line.seq *= spacing);
            let mut starts = Vec::new();
            for end in 21..200 {
                let history = Vec::from_iter(&all[..end]);
                let mut window = fitting(&history, end, &DEFAULTS);
                step(&mut window, &history);
                assert!(window.len() >= 10 && all[..end].ends_with(&window));
                starts.push(window[0].seq);
            }
            starts.dedup();
            assert!(starts.len() <= 180 / 5, "{starts:?}");
        }
    }

    proptest! {
        #[test]
        fn the_pinned_and_the_newest_messages_are_taken_within_the_limits(
            sizes in prop::collection::vec(prop_oneof![0..200_usize, 0..9_000_usize], 0..30),
            pinned in 0..40_usize,
            messages_max in 0..30_usize,
            tokens_max in 0..3_000_usize,
            fixed in 0..100_usize,
        ) {
            let mut all = lines(&sizes);
            if let Some(line) = all.get_mut(pinned) {
                line.is_pinned = true;
            }
            let mut taken = fit(&all, fixed, &ContextConfig { messages_max, tokens_max });
            prop_assert!(taken.len() <= messages_max);
            prop_assert!(taken.iter().map(cost).sum::<usize>() <= tokens_max.saturating_sub(fixed));
            step(&mut taken, &Vec::from_iter(&all));
            prop_assert!(taken.is_sorted_by_key(|line| line.seq));
            if pinned < all.len() && messages_max > 0 && tokens_max >= fixed + SHORTENED_TOKENS_MIN {
                prop_assert!(taken.iter().any(|line| line.is_pinned));
            }
            let others = |lines: &[Line]| -> Vec<u64> {
                lines.iter().filter(|line| !line.is_pinned).map(|line| line.seq).collect()
            };
            prop_assert!(others(&all).ends_with(&others(&taken)));
        }
    }
}
