//! Joins the text blocks of a UI message stream as paragraphs. No I/O.
//!
//! Merged streams interleave their blocks, but a reply only grows at its end. So a block waits for the earlier ones.

use std::collections::VecDeque;

use crate::agents::openai::text::{SurrogateJoiner, Text};
use crate::agents::partial::Partial;

/// The maximum number of waiting blocks. Beyond it, the oldest counts as ended.
const BLOCKS_MAX: usize = 64;

#[derive(Debug, Default)]
pub struct Paragraphs {
    /// The blocks from the oldest open one, whose text does not wait.
    blocks: VecDeque<Block>,
    /// For text without a `text-start`.
    joiner: SurrogateJoiner,
    /// Whether further text begins a new paragraph.
    has_ended: bool,
    /// The text's length and `has_ended` when the current step began.
    step_start: (usize, bool),
}

#[derive(Debug, Default)]
struct Block {
    /// `None` once the block has ended.
    id: Option<String>,
    waiting: String,
    joiner: SurrogateJoiner,
}

impl Paragraphs {
    /// Begins after `bytes` of earlier text, which no reset retracts.
    pub fn after(bytes: usize) -> Paragraphs {
        Paragraphs {
            has_ended: true,
            step_start: (bytes, true),
            ..Paragraphs::default()
        }
    }

    pub fn start(&mut self, id: &str, partial: &Partial) {
        if self.find(id).is_none() {
            let id = Some(id.to_owned());
            self.blocks.push_back(Block {
                id,
                ..Block::default()
            });
            self.flush(BLOCKS_MAX, partial);
        }
    }

    pub fn add(&mut self, id: &str, delta: &Text, partial: &Partial) {
        if let Some(block) = self.find(id) {
            block.waiting += &block.joiner.next(delta);
            self.flush(BLOCKS_MAX, partial);
        } else {
            let text = self.joiner.next(delta);
            self.push(&text, partial);
        }
    }

    pub fn end(&mut self, id: &str, partial: &Partial) {
        match self.find(id) {
            Some(block) => block.id = None,
            None => self.has_ended = true,
        }
        self.flush(BLOCKS_MAX, partial);
    }

    /// Writes all waiting text. Returns whether a block was still open.
    pub fn end_all(&mut self, partial: &Partial) -> bool {
        let was_open = !self.blocks.is_empty();
        self.flush(0, partial);
        was_open
    }

    pub fn start_step(&mut self, partial: &Partial) {
        self.step_start = (partial.bytes(), self.has_ended);
    }

    /// Retracts the current step, or the whole stream if it has no steps.
    pub fn reset_step(&mut self, partial: &Partial) {
        partial.retract_to(self.step_start.0);
        *self = Paragraphs {
            has_ended: self.step_start.1,
            step_start: self.step_start,
            ..Paragraphs::default()
        };
    }

    fn find(&mut self, id: &str) -> Option<&mut Block> {
        self.blocks
            .iter_mut()
            .find(|it| it.id.as_deref() == Some(id))
    }

    fn flush(&mut self, blocks_max: usize, partial: &Partial) {
        while let Some(mut block) = self.blocks.pop_front() {
            self.push(&std::mem::take(&mut block.waiting), partial);
            if block.id.is_some() && self.blocks.len() < blocks_max {
                return self.blocks.push_front(block);
            }
            self.has_ended = true;
        }
    }

    fn push(&mut self, text: &str, partial: &Partial) {
        if !text.is_empty() && std::mem::take(&mut self.has_ended) && !partial.is_blank() {
            partial.push("\n\n");
        }
        partial.push(text);
    }
}
