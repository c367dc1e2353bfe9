//! A compact set of group ids.

use std::collections::BTreeMap;

use crate::types::GroupId;

const WORD_BITS: u64 = 64;

/// A sparse bitmap with one bit per group. Group ids are assigned sequentially, so the words are densely
/// filled.
#[derive(Clone, Debug, Default, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct GroupSet {
    words: BTreeMap<u64, u64>,
}

impl GroupSet {
    pub fn insert(&mut self, group: GroupId) {
        let word = self.words.entry(group.0 / WORD_BITS).or_default();
        *word |= 1 << (group.0 % WORD_BITS);
    }

    pub fn contains(&self, group: GroupId) -> bool {
        let word = self.words.get(&(group.0 / WORD_BITS));
        word.is_some_and(|word| word & (1 << (group.0 % WORD_BITS)) != 0)
    }

    pub fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    pub fn len(&self) -> usize {
        let counts = self.words.values().map(|word| word.count_ones() as usize);
        counts.sum()
    }

    /// Returns the groups from `first` on, in ascending order.
    pub fn starting_at(&self, first: GroupId) -> impl Iterator<Item = GroupId> + '_ {
        let words = self.words.range(first.0 / WORD_BITS..);
        let groups = words.flat_map(|(place, word)| {
            let bits = (0..WORD_BITS).filter(move |bit| word >> bit & 1 == 1);
            bits.map(move |bit| GroupId(place.wrapping_mul(WORD_BITS) | bit))
        });
        groups.filter(move |group| *group >= first)
    }

    pub fn insert_all(&mut self, other: &GroupSet) {
        for (place, word) in &other.words {
            *self.words.entry(*place).or_default() |= word;
        }
    }

    /// Removes `group` and returns whether it was present.
    pub fn remove(&mut self, group: GroupId) -> bool {
        let place = group.0 / WORD_BITS;
        let Some(word) = self.words.get_mut(&place) else {
            return false;
        };
        let bit = 1 << (group.0 % WORD_BITS);
        let was_there = *word & bit != 0;
        *word &= !bit;
        if *word == 0 {
            self.words.remove(&place);
        }
        was_there
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_gives_each_group_back_once() {
        let mut groups = GroupSet::default();
        let some = [0, 1, 63, 64, 1_000_000, u64::MAX].map(GroupId);
        some.iter().for_each(|group| groups.insert(*group));
        assert!(groups.starting_at(GroupId(1)).eq(some[1..].iter().copied()));
        let mut union = GroupSet::default();
        [2, 64].into_iter().for_each(|id| union.insert(GroupId(id)));
        union.insert_all(&groups);
        assert_eq!(union.len(), some.len() + 1);
        assert!(!groups.remove(GroupId(65)) && !groups.remove(GroupId(2)));
        for group in some {
            assert!(groups.contains(group) && groups.remove(group));
            assert!(!groups.contains(group) && !groups.remove(group));
        }
        assert!(groups.words.is_empty());
    }
}
