//! A sorted sequence of small values with very little memory overhead.
//!
//! The store keeps several sorted indexes over one table of entries, for example by dot and by set
//! element. Each index is a sequence of slot numbers whose sort keys live in the table. This type
//! therefore never compares elements itself: every search takes a comparison function, and the
//! caller inserts at the position that the search returned.
//!
//! The structure is a two-level B+-tree: a list of blocks with at most `B` elements each. Most
//! sequences are tiny and a few are huge, so there are three representations. Up to three elements
//! are stored inline, up to `B` in a single block, and more in a list of blocks.
//!
//! With `n` elements, a search takes `log2 n + 2` comparisons. Insertion and removal move at most
//! `B` elements, and about once per `B / 2` operations also the `n / B` block headers. Blocks grow
//! by a quarter at a time, and shrink when their capacity exceeds both twice their length and 8.
//! Adjacent blocks that together fit into half a block are merged.

pub mod lockstep;

use std::cell::Cell;
use std::cmp::Ordering;
use std::fmt;
use std::iter::FusedIterator;
use std::ops::Range;
use std::slice;

/// Default maximum number of elements per block.
///
/// Chosen by benchmarking with `u32` elements: see the ignored test `choice_of_block_size`.
pub const BLOCK: usize = 256;

/// A sorted sequence of `T`, stored in blocks of at most `B` elements, where `B` is between 8 and
/// 65,536.
///
/// `Blocks<u32>` takes 16 bytes, and does not allocate for up to three elements. The caller
/// maintains the order: [`search`](Self::search) and [`insert_at`](Self::insert_at) must always be
/// used with the same total order. Otherwise searches may miss elements, but nothing else breaks.
#[derive(Clone)]
pub struct Blocks<T: Copy, const B: usize = BLOCK> {
    repr: BlocksRepr<T>,
}

/// The storage of a sequence. Elements are stored inline if and only if there are at most three.
#[derive(Clone)]
enum BlocksRepr<T> {
    Empty,
    One([T; 1]),
    Two([T; 2]),
    Three([T; 3]),
    /// A single heap block with more than three and at most `B` elements.
    Few(Box<LeafBlock<T>>),
    /// A list of at least two blocks.
    Many(Box<BlockList<T>>),
}

#[derive(Clone)]
struct BlockList<T> {
    /// Invariant: each block has 1 to `B` elements, and any two adjacent blocks have more than `B /
    /// 2` together.
    blocks: Vec<LeafBlock<T>>,
    len: usize,
}

#[derive(Clone)]
struct LeafBlock<T> {
    items: Vec<T>,
}

/// A cursor into a [`Blocks`], which points before an element or at the end.
///
/// It is valid until the sequence is next modified. Using a stale position, or one from another
/// sequence, yields a wrong element or panics. Positions compare in element order, except that the
/// boundary between two blocks has two equivalent positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlockPosition {
    block: u32,
    index: u32,
}

impl BlockPosition {
    fn new(block: usize, index: usize) -> Self {
        // The casts are lossless: 2^32 blocks would not fit in memory, and an index is at most `B`.
        Self { block: block as u32, index: index as u32 }
    }

    fn block(self) -> usize {
        self.block as usize
    }

    fn index(self) -> usize {
        self.index as usize
    }
}

impl<T: Copy, const B: usize> Blocks<T, B> {
    pub const fn new() -> Self {
        // The lower bound ensures that half a block holds more than the three elements stored
        // inline. The upper bound ensures that an index within a block fits in a `BlockPosition`.
        const { assert!(B >= 8 && B <= 1 << 16, "the block size B must be 8 to 65536") };
        Self { repr: BlocksRepr::Empty }
    }

    pub fn len(&self) -> usize {
        match &self.repr {
            BlocksRepr::Many(list) => list.len,
            _ => self.block(0).len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        matches!(self.repr, BlocksRepr::Empty)
    }

    /// Returns the heap bytes requested from the allocator, which may round them up.
    pub fn heap_bytes(&self) -> usize {
        match &self.repr {
            BlocksRepr::Empty | BlocksRepr::One(_) | BlocksRepr::Two(_) | BlocksRepr::Three(_) => 0,
            BlocksRepr::Few(block) => size_of::<LeafBlock<T>>() + block.heap_bytes(),
            BlocksRepr::Many(list) => {
                let headers = list.blocks.capacity() * size_of::<LeafBlock<T>>();
                size_of::<BlockList<T>>() + headers + list.blocks.iter().map(LeafBlock::heap_bytes).sum::<usize>()
            }
        }
    }

    pub fn start(&self) -> BlockPosition {
        BlockPosition::new(0, 0)
    }

    pub fn end(&self) -> BlockPosition {
        let last = self.block_count() - 1;
        BlockPosition::new(last, self.block(last).len())
    }

    /// Finds an element by binary search. `order` compares an element with the target, as in
    /// [`slice::binary_search_by`].
    ///
    /// Returns `Ok` with the position of a matching element, or `Err` with the position where it
    /// would be inserted. To find the bound of a range, pass a closure that never returns `Equal`.
    pub fn search(&self, mut order: impl FnMut(&T) -> Ordering) -> Result<BlockPosition, BlockPosition> {
        let number = self.block_of(0..self.block_count(), &mut order);
        self.search_block(number, order)
    }

    /// Returns the position after the leading elements for which `is_before` is true.
    pub fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> BlockPosition {
        let order = |element: &T| if is_before(element) { Ordering::Less } else { Ordering::Greater };
        self.search(order).unwrap_or_else(|place| place)
    }

    /// Returns the number of elements before `at`, by adding up the lengths of the earlier blocks.
    pub fn count_before(&self, at: BlockPosition) -> usize {
        self.slices().take(at.block()).map(<[T]>::len).sum::<usize>() + at.index()
    }

    /// Works like `search`, but is faster if the result lies shortly after `hint`, which may be a
    /// stale position.
    pub fn search_near(
        &self,
        hint: BlockPosition,
        mut order: impl FnMut(&T) -> Ordering,
    ) -> Result<BlockPosition, BlockPosition> {
        let (hint, count) = (hint.block(), self.block_count());
        let mut starts_after = |number: usize| {
            number >= count || self.block(number).first().is_none_or(|first| order(first) == Ordering::Greater)
        };
        let among = if starts_after(hint) {
            0..hint.min(count)
        } else if starts_after(hint + 1) {
            hint..hint + 1
        } else if starts_after(hint + 2) {
            hint + 1..hint + 2
        } else {
            hint + 2..count
        };
        let number = self.block_of(among, &mut order);
        let block = self.block(number);
        // Fast path for appending: the target sorts after the block's last element.
        if block.last().is_some_and(|last| order(last) == Ordering::Less) {
            return Err(BlockPosition::new(number, block.len()));
        }
        self.search_block(number, order)
    }

    /// Works like `search`, but first looks beside `hint`, and leaves the result there.
    pub fn search_from(
        &self,
        hint: &Cell<BlockPosition>,
        order: impl Fn(&T) -> Ordering,
    ) -> Result<BlockPosition, BlockPosition> {
        let found = self.search_beside(hint.get(), &order).unwrap_or_else(|| self.search(&order));
        hint.set(found.unwrap_or_else(|place| place));
        found
    }

    /// Works like `search`, but returns `None` unless the result lies within a few elements of
    /// `hint`, which may be a stale position.
    pub fn search_beside(
        &self,
        hint: BlockPosition,
        mut order: impl FnMut(&T) -> Ordering,
    ) -> Option<Result<BlockPosition, BlockPosition>> {
        const STEPS: usize = 4;
        let mut number = hint.block().min(self.block_count() - 1);
        let mut index = hint.index().min(self.block(number).len().checked_sub(1)?);
        let (mut previous, mut after_less) = (Ordering::Equal, self.start());
        for _ in 0..STEPS {
            let block = self.block(number);
            let current = order(&block[index]);
            if current == Ordering::Less {
                after_less = BlockPosition::new(number, index + 1);
            }
            match current {
                Ordering::Equal => return Some(Ok(BlockPosition::new(number, index))),
                _ if current == previous.reverse() => return Some(Err(after_less)),
                Ordering::Less if index + 1 < block.len() => index += 1,
                Ordering::Less if number + 1 < self.block_count() => (number, index) = (number + 1, 0),
                Ordering::Greater if index > 0 => index -= 1,
                Ordering::Greater if number > 0 => (number, index) = (number - 1, self.block(number - 1).len() - 1),
                Ordering::Less | Ordering::Greater => return Some(Err(after_less)),
            }
            previous = current;
        }
        None
    }

    /// Returns the last block in `among` whose first element is not greater than the target, or the
    /// first block if there is none.
    fn block_of(&self, among: Range<usize>, order: &mut impl FnMut(&T) -> Ordering) -> usize {
        let blocks = match &self.repr {
            BlocksRepr::Many(list) if among.len() > 1 => &list.blocks[among.clone()],
            _ => return among.start,
        };
        let up_to = blocks.partition_point(|block| order(&block.items[0]) != Ordering::Greater);
        among.start + up_to.saturating_sub(1)
    }

    fn search_block(&self, number: usize, order: impl FnMut(&T) -> Ordering) -> Result<BlockPosition, BlockPosition> {
        match self.block(number).binary_search_by(order) {
            Ok(index) => Ok(BlockPosition::new(number, index)),
            Err(index) => Err(BlockPosition::new(number, index)),
        }
    }

    /// Returns the element at position `at`, or `None` at the end of the sequence.
    pub fn get(&self, at: BlockPosition) -> Option<T> {
        let at = self.normalize(at);
        self.block(at.block()).get(at.index()).copied()
    }

    /// Replaces the element at position `at`, and returns the old element.
    ///
    /// # Panics
    /// Panics if `at` is the end of the sequence.
    pub fn replace_at(&mut self, at: BlockPosition, with: T) -> T {
        let at = self.normalize(at);
        let items = match &mut self.repr {
            BlocksRepr::Empty => &mut [],
            BlocksRepr::One(items) => items.as_mut_slice(),
            BlocksRepr::Two(items) => items,
            BlocksRepr::Three(items) => items,
            BlocksRepr::Few(block) => &mut block.items,
            BlocksRepr::Many(list) => &mut list.blocks[at.block()].items,
        };
        std::mem::replace(&mut items[at.index()], with)
    }

    /// Inserts an element at position `at`.
    ///
    /// A full block is split in half, unless the insertions appear to be sequential. Ascending
    /// insertions at any position, and descending insertions at the front, therefore produce full
    /// blocks.
    ///
    /// # Panics
    /// Panics if `at` is not a position of this sequence.
    pub fn insert_at(&mut self, at: BlockPosition, element: T) {
        let index = at.index();
        self.repr = match std::mem::replace(&mut self.repr, BlocksRepr::Empty) {
            BlocksRepr::Empty => {
                assert!(index == 0, "the position is out of bounds for this sequence");
                BlocksRepr::One([element])
            }
            BlocksRepr::One(items) => BlocksRepr::Two(with(items, index, element)),
            BlocksRepr::Two(items) => BlocksRepr::Three(with(items, index, element)),
            BlocksRepr::Three(items) => {
                BlocksRepr::Few(Box::new(LeafBlock { items: with::<T, 3, 4>(items, index, element).to_vec() }))
            }
            BlocksRepr::Few(mut block) if block.items.len() < B => {
                block.insert(index, element, B);
                BlocksRepr::Few(block)
            }
            BlocksRepr::Few(block) => {
                let mut list = Box::new(BlockList { len: block.items.len(), blocks: vec![*block] });
                list.insert::<B>(at, element);
                BlocksRepr::Many(list)
            }
            BlocksRepr::Many(mut list) => {
                list.insert::<B>(at, element);
                BlocksRepr::Many(list)
            }
        };
    }

    /// Removes and returns the element at position `at`.
    ///
    /// # Panics
    /// Panics if `at` is the end of the sequence.
    pub fn remove_at(&mut self, at: BlockPosition) -> T {
        let at = self.normalize(at);
        let index = at.index();
        let (repr, removed) = match std::mem::replace(&mut self.repr, BlocksRepr::Empty) {
            BlocksRepr::Empty => panic!("nothing to remove from an empty sequence"),
            BlocksRepr::One(items) => (BlocksRepr::Empty, items[index]),
            BlocksRepr::Two(items) => (BlocksRepr::One(without(items, index)), items[index]),
            BlocksRepr::Three(items) => (BlocksRepr::Two(without(items, index)), items[index]),
            BlocksRepr::Few(mut block) => {
                let removed = block.remove(index);
                (BlocksRepr::Few(block), removed)
            }
            BlocksRepr::Many(mut list) => {
                let removed = list.remove::<B>(at);
                (BlocksRepr::Many(list), removed)
            }
        };
        self.repr = repr.compacted();
        removed
    }

    /// Removes the elements in `from..to` for which `keep` returns false. `keep` is called once per
    /// element, in order.
    ///
    /// # Panics
    /// Panics if `from` or `to` is not a position of this sequence.
    pub fn retain(&mut self, from: BlockPosition, to: BlockPosition, mut keep: impl FnMut(T) -> bool) {
        if from >= to {
            return;
        }
        self.repr = match std::mem::replace(&mut self.repr, BlocksRepr::Empty) {
            BlocksRepr::Many(mut list) => {
                list.retain::<B>(from, to, keep);
                BlocksRepr::Many(list)
            }
            BlocksRepr::Few(mut block) => {
                block.retain(from.index(), to.index(), &mut keep);
                BlocksRepr::Few(block)
            }
            inline => {
                let mut items = inline.inline().to_vec();
                let mut index = 0;
                items.retain(|&item| {
                    let stays = index < from.index() || index >= to.index() || keep(item);
                    index += 1;
                    stays
                });
                BlocksRepr::Few(Box::new(LeafBlock { items }))
            }
        }
        .compacted();
    }

    /// Returns a double-ended iterator over all elements in order.
    pub fn iter(&self) -> Iter<'_, T> {
        match &self.repr {
            BlocksRepr::Many(list) => Iter { front: [].iter(), middle: list.blocks.iter(), back: [].iter() },
            _ => Iter { front: self.block(0).iter(), middle: [].iter(), back: [].iter() },
        }
    }

    /// Iterates over all elements in order, as one slice per block.
    pub fn slices(&self) -> impl Iterator<Item = &[T]> + '_ {
        self.slices_from(self.start())
    }

    /// Works like `slices`, but begins with the whole block that contains `at`.
    pub fn slices_from(&self, at: BlockPosition) -> impl Iterator<Item = &[T]> + '_ {
        (at.block()..self.block_count()).map(|number| self.block(number))
    }

    /// Returns a double-ended iterator over the elements in `from..to`, which is empty if `from` is
    /// after `to`.
    ///
    /// Use `range(position, blocks.end())` to iterate forwards from a position, and
    /// `range(blocks.start(), position).rev()` to iterate backwards.
    ///
    /// # Panics
    /// Panics if `from` or `to` is not a position of this sequence.
    pub fn range(&self, from: BlockPosition, to: BlockPosition) -> Iter<'_, T> {
        if from >= to {
            return Iter { front: [].iter(), middle: [].iter(), back: [].iter() };
        }
        let (first, last) = (self.block(from.block()), self.block(to.block()));
        if from.block == to.block {
            return Iter { front: first[from.index()..to.index()].iter(), middle: [].iter(), back: [].iter() };
        }
        let middle = match &self.repr {
            BlocksRepr::Many(list) => &list.blocks[from.block() + 1..to.block()],
            _ => unreachable!("the range spans several blocks, but the sequence has at most one"),
        };
        Iter { front: first[from.index()..].iter(), middle: middle.iter(), back: last[..to.index()].iter() }
    }

    /// Normalises a position at the end of a block to the start of the next block, if there is one.
    fn normalize(&self, at: BlockPosition) -> BlockPosition {
        match &self.repr {
            BlocksRepr::Many(list) if at.block() + 1 < list.blocks.len() => {
                let is_at_block_end = at.index() >= list.blocks[at.block()].items.len();
                if is_at_block_end { BlockPosition::new(at.block() + 1, 0) } else { at }
            }
            _ => at,
        }
    }

    /// Returns the number of blocks. Inline storage counts as one block.
    fn block_count(&self) -> usize {
        match &self.repr {
            BlocksRepr::Many(list) => list.blocks.len(),
            _ => 1,
        }
    }

    fn block(&self, number: usize) -> &[T] {
        match &self.repr {
            BlocksRepr::Many(list) => &list.blocks[number].items,
            _ if number > 0 => panic!("the position is out of bounds for this sequence"),
            BlocksRepr::Few(block) => &block.items,
            inline => inline.inline(),
        }
    }
}

impl<T: Copy> BlocksRepr<T> {
    /// Returns the elements that are stored inline. Panics for the heap-allocated variants.
    fn inline(&self) -> &[T] {
        match self {
            BlocksRepr::Empty => &[],
            BlocksRepr::One(items) => items,
            BlocksRepr::Two(items) => items,
            BlocksRepr::Three(items) => items,
            BlocksRepr::Few(_) | BlocksRepr::Many(_) => unreachable!("not an inline form"),
        }
    }

    /// Converts to the smallest representation that holds the elements left after a removal.
    fn compacted(self) -> Self {
        let block = match self {
            BlocksRepr::Many(mut list) if list.blocks.len() < 2 => match list.blocks.pop() {
                Some(block) => Box::new(block),
                None => return BlocksRepr::Empty,
            },
            BlocksRepr::Few(block) => block,
            other => return other,
        };
        match *block.items {
            [] => BlocksRepr::Empty,
            [a] => BlocksRepr::One([a]),
            [a, b] => BlocksRepr::Two([a, b]),
            [a, b, c] => BlocksRepr::Three([a, b, c]),
            _ => BlocksRepr::Few(block),
        }
    }
}

impl<T: Copy> BlockList<T> {
    fn insert<const B: usize>(&mut self, at: BlockPosition, element: T) {
        let (mut number, mut index) = (at.block(), at.index());
        let len = self.blocks[number].items.len();
        if len == B {
            // Avoid creating a small block next to another small block, since adjacent blocks must
            // hold more than `B / 2` elements together.
            let alone = self.blocks.get(number + 1).is_none_or(|next| next.items.len() >= B / 2);
            if index == len {
                if alone {
                    self.insert_block(number + 1, LeafBlock { items: Vec::new() });
                }
                (number, index) = (number + 1, 0);
            } else if index == 0 && number == 0 {
                self.insert_block(0, LeafBlock { items: Vec::new() });
            } else {
                // An insertion near the end is probably part of an ascending run. Split at the
                // insertion point, so that this block ends up full.
                let cut = if alone && index >= B - B / 8 { index } else { B / 2 };
                let upper = self.blocks[number].items.split_off(cut);
                self.blocks[number].items.shrink_to(cut + cut / 4);
                self.insert_block(number + 1, LeafBlock { items: upper });
                if index > cut {
                    (number, index) = (number + 1, index - cut);
                }
            }
        }
        self.blocks[number].insert(index, element, B);
        self.len += 1;
    }

    fn insert_block(&mut self, number: usize, block: LeafBlock<T>) {
        reserve_one(&mut self.blocks, usize::MAX);
        self.blocks.insert(number, block);
    }

    fn remove<const B: usize>(&mut self, at: BlockPosition) -> T {
        let number = at.block();
        let removed = self.blocks[number].remove(at.index());
        self.len -= 1;
        if self.blocks[number].items.is_empty() {
            self.blocks.remove(number);
        } else {
            self.merge::<B>(number);
        }
        if number > 0 {
            self.merge::<B>(number - 1);
        }
        shrink_if_sparse(&mut self.blocks);
        removed
    }

    /// Merges block `number` with the next block, if that exists and both together fit into half a
    /// block.
    fn merge<const B: usize>(&mut self, number: usize) {
        let Some([left, right]) = self.blocks.get(number..number + 2) else { return };
        if left.items.len() + right.items.len() <= B / 2 {
            let right = self.blocks.remove(number + 1);
            self.blocks[number].append(right);
        }
    }

    fn retain<const B: usize>(&mut self, from: BlockPosition, to: BlockPosition, mut keep: impl FnMut(T) -> bool) {
        for number in from.block()..=to.block() {
            let block = &mut self.blocks[number];
            let before = block.items.len();
            let first = if number == from.block() { from.index() } else { 0 };
            let last = if number == to.block() { to.index() } else { before };
            block.retain(first, last, &mut keep);
            self.len -= before - block.items.len();
        }
        // Include one more block on each side, because the shrunken edge blocks may now need to
        // merge with a neighbour.
        let touched = from.block().saturating_sub(1)..self.blocks.len().min(to.block() + 2);
        let mut merged: Vec<LeafBlock<T>> = Vec::with_capacity(touched.len());
        for block in self.blocks.drain(touched.clone()) {
            match merged.last_mut() {
                _ if block.items.is_empty() => {}
                Some(last) if last.items.len() + block.items.len() <= B / 2 => last.append(block),
                _ => merged.push(block),
            }
        }
        self.blocks.splice(touched.start..touched.start, merged);
        shrink_if_sparse(&mut self.blocks);
    }
}

impl<T: Copy> LeafBlock<T> {
    fn heap_bytes(&self) -> usize {
        self.items.capacity() * size_of::<T>()
    }

    fn insert(&mut self, index: usize, element: T, limit: usize) {
        reserve_one(&mut self.items, limit);
        self.items.insert(index, element);
    }

    fn remove(&mut self, index: usize) -> T {
        let removed = self.items.remove(index);
        shrink_if_sparse(&mut self.items);
        removed
    }

    fn append(&mut self, other: LeafBlock<T>) {
        self.items.reserve_exact(other.items.len());
        self.items.extend_from_slice(&other.items);
    }

    fn retain(&mut self, from: usize, to: usize, keep: &mut impl FnMut(T) -> bool) {
        assert!(from <= to && to <= self.items.len(), "the position is out of bounds for this sequence");
        let mut index = 0;
        self.items.retain(|&item| {
            let stays = index < from || index >= to || keep(item);
            index += 1;
            stays
        });
        shrink_if_sparse(&mut self.items);
    }
}

/// Reserves space for one more element. The capacity grows by a quarter but at least by four, since
/// the allocator rounds up anyway, and is capped at `limit`.
fn reserve_one<T>(items: &mut Vec<T>, limit: usize) {
    let len = items.len();
    if len == items.capacity() {
        items.reserve_exact((len / 4).max(4).min(limit - len).max(1));
    }
}

/// Shrinks the vector once more than half of its capacity is unused. Keeps 25 % headroom, so that
/// the next insertion does not reallocate.
fn shrink_if_sparse<T>(items: &mut Vec<T>) {
    let len = items.len();
    if items.capacity() > 2 * len.max(4) {
        items.shrink_to(len + len / 4);
    }
}

/// Returns a copy of `items` with `element` inserted at `index`. `M` must be `N + 1`.
fn with<T: Copy, const N: usize, const M: usize>(items: [T; N], index: usize, element: T) -> [T; M] {
    const { assert!(M == N + 1) };
    let mut longer = [element; M];
    longer[..index].copy_from_slice(&items[..index]);
    longer[index + 1..].copy_from_slice(&items[index..]);
    longer
}

/// Returns a copy of `items` without the element at `index`. `M` must be `N - 1`.
fn without<T: Copy, const N: usize, const M: usize>(items: [T; N], index: usize) -> [T; M] {
    const { assert!(M + 1 == N) };
    assert!(index < N, "nothing to remove: the index is past the last element");
    std::array::from_fn(|place| items[if place < index { place } else { place + 1 }])
}

/// A double-ended iterator over a range of a [`Blocks`].
#[derive(Clone)]
pub struct Iter<'a, T> {
    front: slice::Iter<'a, T>,
    middle: slice::Iter<'a, LeafBlock<T>>,
    back: slice::Iter<'a, T>,
}

impl<T: Copy> Iterator for Iter<'_, T> {
    type Item = T;

    #[inline]
    fn next(&mut self) -> Option<T> {
        loop {
            if let Some(&item) = self.front.next() {
                return Some(item);
            }
            match self.middle.next() {
                Some(block) => self.front = block.items.iter(),
                None => return self.back.next().copied(),
            }
        }
    }

    /// Folds block by block, which avoids the end-of-block check that `next` makes for every
    /// element.
    #[inline]
    fn fold<A, F: FnMut(A, T) -> A>(self, start: A, mut with: F) -> A {
        let all = self.front.copied().fold(start, &mut with);
        let all = self.middle.fold(all, |all, block| block.items.iter().copied().fold(all, &mut with));
        self.back.copied().fold(all, with)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let ends = self.front.len() + self.back.len();
        // Every block has at least one element. The exact length is known only when no middle
        // blocks remain.
        (ends + self.middle.len(), self.middle.as_slice().is_empty().then_some(ends))
    }
}

impl<T: Copy> DoubleEndedIterator for Iter<'_, T> {
    #[inline]
    fn next_back(&mut self) -> Option<T> {
        loop {
            if let Some(&item) = self.back.next_back() {
                return Some(item);
            }
            match self.middle.next_back() {
                Some(block) => self.back = block.items.iter(),
                None => return self.front.next_back().copied(),
            }
        }
    }
}

impl<T: Copy> FusedIterator for Iter<'_, T> {}

impl<'a, T: Copy, const B: usize> IntoIterator for &'a Blocks<T, B> {
    type Item = T;
    type IntoIter = Iter<'a, T>;

    fn into_iter(self) -> Iter<'a, T> {
        self.iter()
    }
}

impl<T: Copy, const B: usize> FromIterator<T> for Blocks<T, B> {
    /// Collects the elements in iteration order, so the input must already be sorted.
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut blocks = Self::new();
        for item in items {
            blocks.insert_at(blocks.end(), item);
        }
        blocks
    }
}

impl<T: Copy, const B: usize> Default for Blocks<T, B> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: Copy + fmt::Debug, const B: usize> fmt::Debug for Blocks<T, B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A sequence with 8-element blocks, so that short tests exercise splitting and merging.
    type Small = Blocks<u32, 8>;

    /// Asserts the structural invariants that must hold after every operation.
    fn check<const B: usize>(blocks: &Blocks<u32, B>) {
        match &blocks.repr {
            BlocksRepr::Empty | BlocksRepr::One(_) | BlocksRepr::Two(_) | BlocksRepr::Three(_) => {
                assert_eq!(blocks.heap_bytes(), 0)
            }
            BlocksRepr::Few(block) => {
                assert!(block.items.len() > 3 && block.items.len() <= B);
                check_capacity(&block.items);
            }
            BlocksRepr::Many(list) => {
                assert!(list.blocks.len() > 1);
                assert_eq!(list.len, list.blocks.iter().map(|block| block.items.len()).sum::<usize>());
                for block in &list.blocks {
                    assert!(!block.items.is_empty() && block.items.len() <= B);
                    check_capacity(&block.items);
                }
                for pair in list.blocks.windows(2) {
                    assert!(pair[0].items.len() + pair[1].items.len() > B / 2, "neighbours not merged");
                }
            }
        }
    }

    fn check_capacity(items: &Vec<u32>) {
        assert!(items.capacity() <= 2 * items.len().max(4), "{} of {}", items.len(), items.capacity());
    }

    #[test]
    fn ascending_run_before_other_elements_is_always_found_beside_the_hint() {
        let (mut blocks, mut hint) = (Small::new(), BlockPosition::default());
        (1_000..1_100).for_each(|element| blocks.insert_at(blocks.end(), element));
        for element in 0..100 {
            let order = |other: &u32| other.cmp(&element);
            assert_eq!(blocks.search_beside(hint, order), Some(blocks.search(order)), "{element}");
            blocks.insert_at(blocks.search(order).unwrap_err(), element);
            hint = blocks.search(order).unwrap();
        }
    }

    /// Converts an element index into a position.
    fn position<const B: usize>(blocks: &Blocks<u32, B>, mut index: usize) -> BlockPosition {
        for block in 0..blocks.block_count() {
            let len = blocks.block(block).len();
            if index <= len {
                return BlockPosition::new(block, index);
            }
            index -= len;
        }
        panic!("index out of bounds");
    }

    #[test]
    fn short_sequences_use_little_memory() {
        assert!(size_of::<Blocks<u32>>() <= 16);
        let mut blocks = Blocks::<u32>::new();
        let sizes: Vec<usize> = (0..12)
            .map(|n| {
                blocks.insert_at(blocks.end(), n);
                check(&blocks);
                blocks.heap_bytes()
            })
            .collect();
        let header = size_of::<LeafBlock<u32>>();
        assert_eq!(sizes[..3], [0, 0, 0]);
        assert_eq!(sizes[3..8], [16, 32, 32, 32, 32].map(|bytes| header + bytes));
        assert_eq!(sizes[8..], [48; 4].map(|bytes| header + bytes));
    }

    #[test]
    fn a_single_block_shrinks() {
        let mut blocks: Blocks<u32> = (0..BLOCK as u32).collect();
        assert!(matches!(blocks.repr, BlocksRepr::Few(_)));
        while !blocks.is_empty() {
            blocks.remove_at(blocks.start());
            check(&blocks);
        }
    }

    #[test]
    fn sequential_insertion_fills_blocks() {
        let n = 64 * BLOCK as u32;
        let ascending: Blocks<u32> = (0..n).collect();
        let mut descending = Blocks::<u32>::new();
        let mut inside: Blocks<u32> = [0, n + 1].into_iter().collect();
        for item in 0..n {
            descending.insert_at(descending.start(), n - 1 - item);
            let at = inside.search(|&other| other.cmp(&(item + 1))).unwrap_err();
            inside.insert_at(at, item + 1);
        }
        for (blocks, surplus) in [(ascending, 0), (descending, 0), (inside, 2)] {
            check(&blocks);
            assert_eq!(blocks.len(), n as usize + surplus);
            assert!(blocks.iter().is_sorted());
            assert!(blocks.block_count() <= 64 + 2, "{} blocks", blocks.block_count());
            assert!(blocks.heap_bytes() <= 4 * n as usize * 105 / 100, "{} bytes", blocks.heap_bytes());
        }
    }

    #[test]
    fn memory_grows_and_shrinks_with_length() {
        let n = 50_000_u32;
        let scattered = |i: u32| i.wrapping_mul(0x9E37_79B1);
        let mut blocks = Blocks::<u32>::new();
        for item in (0..n).map(scattered) {
            let at = blocks.search(|other| other.cmp(&item)).unwrap_err();
            blocks.insert_at(at, item);
        }
        check(&blocks);
        assert!(blocks.iter().is_sorted());
        assert!(blocks.heap_bytes() <= 4 * n as usize * 130 / 100, "{} bytes", blocks.heap_bytes());
        for item in (100..n).map(scattered) {
            let at = blocks.search(|other| other.cmp(&item)).unwrap();
            assert_eq!(blocks.remove_at(at), item);
        }
        check(&blocks);
        assert_eq!(blocks.len(), 100);
        assert!(blocks.heap_bytes() <= 900, "{} bytes", blocks.heap_bytes());
        blocks.retain(blocks.start(), blocks.end(), |_| false);
        assert!(blocks.is_empty() && blocks.heap_bytes() == 0);
    }

    #[test]
    #[should_panic(expected = "nothing to remove")]
    fn remove_at_end_panics() {
        let mut blocks: Small = [1, 2].into_iter().collect();
        blocks.remove_at(blocks.end());
    }

    #[derive(Clone, Debug)]
    enum BlocksStep {
        /// Inserts the value if it is absent, and removes it otherwise.
        Toggle(u32),
        /// Inserts consecutive values, given as start and count.
        Ascend(u32, u32),
        /// Removes consecutive values, given as start and count.
        Clear(u32, u32),
        /// Filters consecutive values (start, count) with `retain`, keeping those whose bit is set
        /// in the mask.
        Keep(u32, u32, u64),
        Replace(u32),
    }

    fn step(values: u32) -> impl Strategy<Value = BlocksStep> {
        prop_oneof![
            6 => (0..values).prop_map(BlocksStep::Toggle),
            1 => (0..values, 0..40_u32).prop_map(|(from, len)| BlocksStep::Ascend(from, len)),
            1 => (0..values, 0..40_u32).prop_map(|(from, len)| BlocksStep::Clear(from, len)),
            1 => (0..values, 0..200_u32, any::<u64>()).prop_map(|(from, len, mask)| BlocksStep::Keep(from, len, mask)),
            1 => (0..values).prop_map(BlocksStep::Replace),
        ]
    }

    fn add(blocks: &mut Small, model: &mut Vec<u32>, value: u32) {
        match (blocks.search(|other| other.cmp(&value)), model.binary_search(&value)) {
            (Err(at), Err(index)) => {
                blocks.insert_at(at, value);
                model.insert(index, value);
            }
            (Ok(at), Ok(_)) => assert_eq!(blocks.get(at), Some(value)),
            found => panic!("search disagrees: {found:?}"),
        }
    }

    fn remove(blocks: &mut Small, model: &mut Vec<u32>, value: u32) {
        match (blocks.search(|other| other.cmp(&value)), model.binary_search(&value)) {
            (Ok(at), Ok(index)) => {
                assert_eq!(blocks.remove_at(at), value);
                model.remove(index);
            }
            (Err(at), Err(index)) => assert_eq!(blocks.get(at), model.get(index).copied()),
            found => panic!("search disagrees: {found:?}"),
        }
    }

    proptest! {
        #[test]
        fn behaves_as_a_sorted_vec(steps in prop_oneof![
            prop::collection::vec(step(8), 0..40),
            prop::collection::vec(step(300), 0..150),
            prop::collection::vec(step(2000), 0..300),
        ], cut in any::<(prop::sample::Index, prop::sample::Index)>()) {
            let mut blocks = Small::new();
            let mut model: Vec<u32> = Vec::new();
            for step in steps {
                match step {
                    BlocksStep::Toggle(v) if model.binary_search(&v).is_ok() => remove(&mut blocks, &mut model, v),
                    BlocksStep::Toggle(v) => add(&mut blocks, &mut model, v),
                    BlocksStep::Ascend(from, len) => (from..from + len).for_each(|v| add(&mut blocks, &mut model, v)),
                    BlocksStep::Clear(from, len) => (from..from + len).for_each(|v| remove(&mut blocks, &mut model, v)),
                    BlocksStep::Keep(from, len, mask) => {
                        let bound = |value: u32| {
                            blocks.search(|&other| if other < value { Ordering::Less } else { Ordering::Greater })
                        };
                        let (start, end) = (bound(from).unwrap_err(), bound(from + len).unwrap_err());
                        let keeps = |value: u32| mask >> (value % 64) & 1 == 1;
                        let mut visited = Vec::new();
                        blocks.retain(start, end, |value| { visited.push(value); keeps(value) });
                        let expected = model.iter().copied().filter(|v| (from..from + len).contains(v));
                        prop_assert!(expected.eq(visited));
                        model.retain(|&v| !(from..from + len).contains(&v) || keeps(v));
                    }
                    BlocksStep::Replace(value) => {
                        if let Ok(at) = blocks.search(|other| other.cmp(&value)) {
                            prop_assert_eq!(blocks.replace_at(at, value), value);
                        }
                    }
                }
                check(&blocks);
                prop_assert_eq!(blocks.len(), model.len());
                prop_assert_eq!(blocks.is_empty(), model.is_empty());
            }
            for value in model.iter().flat_map(|value| [*value, value + 1]) {
                let found = blocks.search(|other| other.cmp(&value));
                for block in 0..=blocks.block_count() {
                    prop_assert_eq!(blocks.search_near(BlockPosition::new(block, 0), |other| other.cmp(&value)), found);
                }
            }
            prop_assert!(blocks.iter().eq(model.iter().copied()));
            prop_assert!(blocks.iter().rev().eq(model.iter().rev().copied()));
            prop_assert!(blocks.slices().flatten().eq(model.iter()));
            prop_assert!(model.iter().copied().collect::<Small>().iter().eq(blocks.iter()));

            let (from, to) = (cut.0.index(model.len() + 1), cut.1.index(model.len() + 1));
            let (start, end) = (position(&blocks, from), position(&blocks, to));
            prop_assert_eq!(blocks.get(start), model.get(from).copied());
            let expected = model.get(from..to).unwrap_or_default();
            prop_assert!(blocks.range(start, end).eq(expected.iter().copied()));
            prop_assert!(blocks.range(start, end).rev().eq(expected.iter().rev().copied()));
            let (low, high) = blocks.range(start, end).size_hint();
            prop_assert!(low <= expected.len() && high.is_none_or(|high| high == expected.len()));
            // Iterating from both ends alternately must yield every element exactly once.
            let mut both = blocks.range(start, end);
            let (mut forwards, mut backwards) = (Vec::new(), Vec::new());
            while let Some(item) = both.next() {
                forwards.push(item);
                backwards.extend(both.next_back());
            }
            forwards.extend(backwards.into_iter().rev());
            prop_assert_eq!(forwards, expected);
        }

        /// `replace_at` returns the old element and leaves all other elements unchanged.
        #[test]
        fn replace_at_changes_one_element(n in 1..100_u32, index in any::<prop::sample::Index>()) {
            let mut blocks: Small = (0..n).map(|v| 2 * v).collect();
            let index = index.index(n as usize);
            let at = position(&blocks, index);
            prop_assert_eq!(blocks.replace_at(at, 2 * index as u32 + 1), 2 * index as u32);
            prop_assert!(blocks.iter().eq((0..n).map(|v| 2 * v + u32::from(v as usize == index))));
        }
    }

    /// Benchmarks operations on 100,000 elements for several block sizes. Run it with `--release
    /// --ignored --nocapture` to choose [`BLOCK`].
    #[test]
    #[ignore = "a measurement, which needs a release build and a person to read it"]
    fn choice_of_block_size() {
        measure::<64>();
        measure::<128>();
        measure::<256>();
        measure::<512>();
        measure::<1024>();
    }

    fn measure<const B: usize>() {
        const N: u32 = 100_000;
        let scattered: Vec<u32> = (0..N).map(|i| i.wrapping_mul(0x9E37_79B1)).collect();
        let per_element = |start: std::time::Instant| start.elapsed().as_nanos() / u128::from(N);

        let start = std::time::Instant::now();
        let mut blocks = Blocks::<u32, B>::new();
        for item in &scattered {
            let at = blocks.search(|other| other.cmp(item)).unwrap_err();
            blocks.insert_at(at, *item);
        }
        let insert = per_element(start);
        let bytes = blocks.heap_bytes() as f64 / f64::from(N);
        let start = std::time::Instant::now();
        let found = scattered.iter().rev().filter(|&item| blocks.search(|other| other.cmp(item)).is_ok()).count();
        let search = per_element(start);
        assert_eq!(found, N as usize);
        let start = std::time::Instant::now();
        let sum: u64 = blocks.iter().map(u64::from).sum();
        let iterate = start.elapsed().as_micros();
        assert_eq!(sum, scattered.iter().copied().map(u64::from).sum::<u64>());
        let start = std::time::Instant::now();
        for item in &scattered {
            let at = blocks.search(|other| other.cmp(item)).unwrap();
            blocks.remove_at(at);
        }
        let remove = per_element(start);
        let start = std::time::Instant::now();
        let ascending: Blocks<u32, B> = (0..N).collect();
        let append = per_element(start);
        println!(
            "{B:4}: insert {insert} ns, {bytes:.2} B each; search {search} ns; iterate all {iterate} us; \
             remove {remove} ns; append {append} ns, {:.2} B each",
            ascending.heap_bytes() as f64 / f64::from(N)
        );
    }
}
