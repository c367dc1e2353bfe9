//! Numbers for values, so that a state of the search is a few integers.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::hash::Hash;
use std::hash::Hasher;
use std::ops::Index;
use std::rc::Rc;

pub type Mixed = BuildHasherDefault<Mixer>;

/// Equal values get the same number; they are counted from 0.
pub struct Numbered<T> {
    numbers: HashMap<Rc<T>, u32, Mixed>,
    values: Vec<Rc<T>>,
}

impl<T> Default for Numbered<T> {
    fn default() -> Self {
        Numbered {
            numbers: HashMap::default(),
            values: Vec::new(),
        }
    }
}

impl<T: Hash + Eq> Numbered<T> {
    pub fn number(&mut self, value: T) -> u32 {
        *self
            .numbers
            .entry(Rc::new(value))
            .or_insert_with_key(|value| {
                self.values.push(Rc::clone(value));
                u32::try_from(self.values.len() - 1).unwrap()
            })
    }
}

impl<T> Index<u32> for Numbered<T> {
    type Output = T;

    fn index(&self, number: u32) -> &T {
        &self.values[number as usize]
    }
}

/// The search is mostly hashing of integers, and needs no defence against chosen keys. Each word goes through the
/// mixing function of SplitMix64.
#[derive(Default)]
pub struct Mixer(u64);

impl Hasher for Mixer {
    fn write_u64(&mut self, word: u64) {
        let mut mixed = (self.0 ^ word).wrapping_add(0x9e37_79b9_7f4a_7c15);
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        self.0 = mixed ^ (mixed >> 31);
    }

    fn write_u32(&mut self, word: u32) {
        self.write_u64(word.into());
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks::<4>();
        words
            .iter()
            .for_each(|word| self.write_u32(u32::from_le_bytes(*word)));
        rest.iter().for_each(|byte| self.write_u64((*byte).into()));
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
