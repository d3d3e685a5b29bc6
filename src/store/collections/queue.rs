//! A long queue that grows and shrinks by small blocks. PURE.
//!
//! A [`VecDeque`] doubles when it is full. With the 400,000 newest changes in it, that copies 16 MB while all writes wait, and the
//! ring then touches up to twice the memory that its items need.

use std::collections::VecDeque;
use std::ops::Index;

/// Items in a block. With 64, the allocator's padding would push a block into the next size class.
const BLOCK_ITEMS: usize = 63;

/// The queue.
#[derive(Debug)]
pub(crate) struct BlockQueue<T> {
    /// None is empty, and all but the first and the last are full.
    blocks: VecDeque<VecDeque<T>>,
    len: usize,
}

impl<T> BlockQueue<T> {
    /// An empty queue.
    pub(crate) fn new() -> BlockQueue<T> {
        BlockQueue { blocks: VecDeque::new(), len: 0 }
    }

    /// The number of items.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The first item.
    pub(crate) fn front(&self) -> Option<&T> {
        self.blocks.front()?.front()
    }

    /// The last item.
    pub(crate) fn back(&self) -> Option<&T> {
        self.blocks.back()?.back()
    }

    /// The item at this index.
    pub(crate) fn get(&self, index: usize) -> Option<&T> {
        let (block, offset) = self.locate(index);
        self.blocks.get(block)?.get(offset)
    }

    /// The items from this index on.
    pub(crate) fn iter_from(&self, start: usize) -> impl DoubleEndedIterator<Item = &T> {
        (start..self.len).map(|index| &self[index])
    }

    /// The index of the first item that is not `is_before`. All that are must come first.
    pub(crate) fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        match self.blocks.partition_point(|block| block.back().is_some_and(&is_before)) {
            all if all == self.blocks.len() => self.len,
            0 => self.blocks[0].partition_point(is_before),
            block => {
                self.blocks[0].len()
                    + (block - 1) * BLOCK_ITEMS
                    + self.blocks[block].partition_point(is_before)
            }
        }
    }

    /// Appends an item.
    pub(crate) fn push_back(&mut self, item: T) {
        match self.blocks.back_mut() {
            Some(last) if last.len() < BLOCK_ITEMS => last.push_back(item),
            _ => {
                let mut block = VecDeque::with_capacity(BLOCK_ITEMS);
                block.push_back(item);
                self.blocks.push_back(block);
            }
        }
        self.len += 1;
    }

    /// Inserts an item before the one at `index`, which must exist. Costs a step for each block behind it.
    pub(crate) fn insert(&mut self, index: usize, mut item: T) {
        let (block, mut offset) = self.locate(index);
        // Each block keeps its length, and passes its last item on to the next one.
        for block in self.blocks.range_mut(block..) {
            let Some(last) = block.pop_back() else { continue };
            block.insert(std::mem::take(&mut offset), std::mem::replace(&mut item, last));
        }
        self.push_back(item);
    }

    /// Removes the first item if it `is_wanted`.
    pub(crate) fn pop_front_if(&mut self, is_wanted: impl FnOnce(&mut T) -> bool) -> Option<T> {
        let item = self.blocks.front_mut()?.pop_front_if(is_wanted)?;
        self.blocks.pop_front_if(|block| block.is_empty());
        self.len -= 1;
        Some(item)
    }

    /// The block of an index, and the offset in it.
    fn locate(&self, index: usize) -> (usize, usize) {
        match index.checked_sub(self.blocks.front().map_or(0, VecDeque::len)) {
            None => (0, index),
            Some(rest) => (1 + rest / BLOCK_ITEMS, rest % BLOCK_ITEMS),
        }
    }
}

impl<T> Index<usize> for BlockQueue<T> {
    type Output = T;

    fn index(&self, index: usize) -> &T {
        let (block, offset) = self.locate(index);
        &self.blocks[block][offset]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn matches_a_vec_deque(seed in any::<u64>(), pops_in_ten in 0u8..7) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut queue, mut model) = (BlockQueue::new(), VecDeque::new());
            for step in 0..600 {
                let item = step + rng.usize(..200);
                let index = model.partition_point(|other| *other < item);
                prop_assert_eq!(queue.partition_point(|other| *other < item), index);
                prop_assert_eq!(queue.get(index), model.get(index));
                prop_assert!(queue.iter_from(index).eq(model.range(index..)));
                if rng.u8(..10) < pops_in_ten {
                    let is_wanted = |first: &mut usize| *first <= item;
                    prop_assert_eq!(queue.pop_front_if(is_wanted), model.pop_front_if(is_wanted));
                } else {
                    if index == model.len() { queue.push_back(item) } else { queue.insert(index, item) }
                    model.insert(index, item);
                }
                prop_assert_eq!((queue.len(), queue.front(), queue.back()), (model.len(), model.front(), model.back()));
            }
        }
    }
}
