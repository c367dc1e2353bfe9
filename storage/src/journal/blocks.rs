//! A block-aligned write buffer for the end of a journal segment.
//!
//! Direct I/O requires the buffer address, file offset and length to be multiples of the block size. The last
//! partial block therefore stays in the buffer, and is rewritten together with the data that follows it.

/// The alignment for direct I/O: the largest supported disk block size.
pub const BLOCK_BYTES: usize = 4 << 10;
/// The maximum buffer capacity retained after a large record.
const RETAINED_BYTES_MAX: usize = (2 << 20) + BLOCK_BYTES;

#[derive(Default)]
pub struct AlignedBuffer {
    memory: Vec<u8>,
    /// The offset in `memory` of the first aligned block.
    begin: usize,
    /// The number of buffered bytes, starting at `begin`.
    length: usize,
}

impl AlignedBuffer {
    /// Returns the number of buffered bytes.
    pub fn length(&self) -> usize {
        self.length
    }

    pub fn push(&mut self, bytes: &[u8]) {
        let end = self.length + bytes.len();
        self.reserve(end);
        self.memory[self.begin..][self.length..end].copy_from_slice(bytes);
        self.length = end;
    }

    /// Returns the buffered bytes, zero-padded to `length`, which must be a multiple of the block size.
    pub fn padded(&mut self, length: usize) -> &[u8] {
        self.reserve(length);
        let blocks = &mut self.memory[self.begin..][..length];
        blocks[self.length..].fill(0);
        blocks
    }

    /// Removes all complete blocks from the buffer and returns their size in bytes.
    pub fn drop_full(&mut self) -> usize {
        let full = self.length / BLOCK_BYTES * BLOCK_BYTES;
        let rest = self.begin + full..self.begin + self.length;
        self.length -= full;
        if self.memory.len() > RETAINED_BYTES_MAX {
            let rest = self.memory[rest].to_vec();
            *self = Self::default();
            self.push(&rest);
        } else {
            self.memory.copy_within(rest, self.begin);
        }
        full
    }

    fn reserve(&mut self, length: usize) {
        if self.memory.is_empty() || self.begin + length > self.memory.len() {
            // Allocate a new buffer, because growing the old one could move it to an unaligned address.
            let memory = vec![0; length.next_power_of_two().max(BLOCK_BYTES) + BLOCK_BYTES];
            let begin = memory.as_ptr().align_offset(BLOCK_BYTES);
            let old = std::mem::replace(&mut self.memory, memory);
            let held = &old[self.begin..][..self.length];
            self.memory[begin..][..self.length].copy_from_slice(held);
            self.begin = begin;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn an_empty_buffer_is_aligned() {
        let mut blocks = AlignedBuffer::default();
        assert_eq!(blocks.padded(0).as_ptr().align_offset(BLOCK_BYTES), 0);
    }

    proptest! {
        /// Repeatedly writing the buffer at the offset of its first block reproduces the pushed bytes.
        #[test]
        fn what_is_pushed_is_written_in_order(
            writes in prop::collection::vec((0..9_000_usize, 0..3_usize), 1..20),
            large in prop::option::of(0..20_usize),
        ) {
            let (mut blocks, mut file, mut pushed) = (AlignedBuffer::default(), Vec::new(), Vec::new());
            let mut begin = 0;
            for (number, (bytes, more)) in writes.into_iter().enumerate() {
                let bytes = if large == Some(number) { RETAINED_BYTES_MAX + bytes } else { bytes };
                let piece = vec![number as u8 + 1; bytes];
                blocks.push(&piece);
                pushed.extend(piece);
                let length = blocks.length().next_multiple_of(BLOCK_BYTES) + more * BLOCK_BYTES;
                let written = blocks.padded(length);
                prop_assert_eq!(written.as_ptr().align_offset(BLOCK_BYTES), 0);
                file.truncate(begin);
                file.extend(written);
                begin += blocks.drop_full();
                prop_assert!(blocks.length() < BLOCK_BYTES && blocks.memory.len() <= RETAINED_BYTES_MAX);
                prop_assert!(file.starts_with(&pushed));
                prop_assert!(file[pushed.len()..].iter().all(|byte| *byte == 0));
            }
        }
    }
}
