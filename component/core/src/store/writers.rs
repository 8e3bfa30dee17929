//! The writers of a store.

use std::cmp::Ordering;
use std::ops::Range;

use super::writer::Writer;
use crate::ids::dot::WriterId;
use crate::structures::pages::Pages;

/// Nearly all are sorted by id, so that a frame or a repair with many writers passes through them sequentially. New
/// ones are appended, and sorted in when that has become worth the cost.
#[derive(Default)]
pub(super) struct Writers {
    writers: Pages<Writer>,
    /// How many are sorted, from the first one on.
    ordered: u32,
    /// The indices of the appended ones, by id.
    late: Vec<u32>,
    /// The cost so far of not sorting, in writers that could have been moved in that time.
    detours: usize,
    /// How many use heap memory, as of their last [`Self::refresh`].
    full_count: usize,
}

/// The position at which to insert a writer that was not found.
#[derive(Clone, Copy)]
pub(super) struct Absent {
    /// Among the appended ones.
    place: usize,
    /// How many there were.
    late: usize,
}

/// The cost of an appended writer: when it is added, and each time that all writers are visited.
const LATE_COST: usize = 8;

impl Writers {
    pub fn len(&self) -> usize {
        self.writers.len()
    }

    pub fn find(&self, id: WriterId) -> Option<u32> {
        self.search(id).ok()
    }

    /// The index of a writer, or the position for [`Self::insert`].
    pub fn search(&self, id: WriterId) -> Result<u32, Absent> {
        self.search_all([id].into_iter()).next().expect("it is sought")
    }

    /// The same for several ascending ids.
    pub fn search_all(&self, ids: impl Iterator<Item = WriterId>) -> impl Iterator<Item = Result<u32, Absent>> {
        let mut last = None;
        ids.map(move |id| {
            let (index, place) = match last {
                None => self.places(id),
                // With many ids the next is close behind.
                Some((index, place)) => (
                    partition_point_behind(index..self.ordered as usize, |index| self.get(index as u32).id < id),
                    partition_point_behind(place..self.late.len(), |place| self.get(self.late[place]).id < id),
                ),
            };
            last = Some((index, place));
            let found = [(index < self.ordered as usize).then_some(index as u32), self.late.get(place).copied()];
            let absent = Absent { place, late: self.late.len() };
            found.into_iter().flatten().find(|index| self.get(*index).id == id).ok_or(absent)
        })
    }

    /// The index of a writer, which is added if it is new.
    pub fn find_or_insert(&mut self, id: WriterId) -> u32 {
        self.search(id).unwrap_or_else(|absent| self.insert(id, absent))
    }

    /// Inserts a writer that was not found, and gives its index. Since the search only writers with lesser ids may have
    /// been inserted or removed.
    pub fn insert(&mut self, id: WriterId, absent: Absent) -> u32 {
        let index = self.writers.push(Writer::new(id));
        self.late.insert(absent.place + self.late.len() - absent.late, index);
        self.detours += LATE_COST;
        index
    }

    /// Removes the latest writer if it is this one and none of its dots was seen.
    pub fn forget_unused(&mut self, id: WriterId) {
        if self.writers.last().is_some_and(|last| last.id == id && last.is_unused()) {
            // Never sorted in while it is unused.
            self.late.remove(self.places(id).1);
            self.writers.pop();
        }
    }

    /// Notes that all writers are about to be visited.
    pub fn expect_walk(&mut self) {
        self.detours += LATE_COST * self.late.len();
    }

    /// Sorts all writers, if that costs no more than the appended ones did. `others`: how many other places hold
    /// indices of writers. Gives the new indices by the old ones, if there are such places.
    pub fn put_in_order(&mut self, others: usize) -> Option<Vec<u32>> {
        if self.late.is_empty() || self.detours < self.len() + others {
            return None;
        }
        self.detours = 0;
        let indices = (others > 0).then(|| {
            let (mut indices, mut places) = (vec![0; self.len()], 0..);
            self.iter().in_runs(|first, run| {
                indices[first as usize..][..run.len()]
                    .iter_mut()
                    .zip(&mut places)
                    .for_each(|(index, new)| *index = new);
            });
            indices
        });
        let late = std::mem::take(&mut self.late).into_iter();
        let mut late: Vec<Writer> = late.map(|index| self.writers.get_mut(index).take()).collect();
        // Backwards, since the free places are at the end.
        let mut to = self.len() as u32;
        while let Some(last) = late.pop() {
            while self.ordered > 0 && self.get(self.ordered - 1).id > last.id {
                (self.ordered, to) = (self.ordered - 1, to - 1);
                self.writers.swap(self.ordered, to);
            }
            to -= 1;
            *self.get_mut(to) = last;
        }
        self.ordered = self.len() as u32;
        indices
    }

    /// Removes all others, and sorts the rest. Gives the new indices by the old ones.
    pub fn retain(&mut self, keep: impl Fn(WriterId) -> bool) -> Vec<u32> {
        let kept: Vec<u32> = self.iter().filter(|(_, writer)| keep(writer.id)).map(|(index, _)| index).collect();
        let mut before = std::mem::take(self);
        let mut indices = vec![0; before.len()];
        for index in kept {
            self.full_count += usize::from(before.get(index).is_full());
            indices[index as usize] = self.writers.push(before.get_mut(index).take());
        }
        self.ordered = self.len() as u32;
        indices
    }

    pub fn get(&self, index: u32) -> &Writer {
        self.writers.get(index)
    }

    pub fn get_mut(&mut self, index: u32) -> &mut Writer {
        self.writers.get_mut(index)
    }

    /// The block of memory with this writer, and the index of its first writer.
    pub fn around_mut(&mut self, index: u32) -> (u32, &mut [Writer]) {
        self.writers.around_mut(index)
    }

    pub fn compare(&self, one: u32, other: u32) -> Ordering {
        if one.max(other) < self.ordered { one.cmp(&other) } else { self.get(one).id.cmp(&self.get(other).id) }
    }

    /// How many use heap memory.
    pub fn full_count(&self) -> usize {
        self.full_count
    }

    /// Updates the digest and the representation of a writer.
    pub fn refresh(&mut self, index: u32) -> &Writer {
        let writer = self.writers.get_mut(index);
        writer.refresh(&mut self.full_count);
        writer
    }

    pub fn iter(&self) -> ById<'_> {
        ById { writers: self, ordered: 0..self.ordered, late: &self.late }
    }

    /// Those from one id to another, both included, with their indices, by id.
    pub fn range(&self, low: WriterId, high: WriterId) -> ById<'_> {
        let end = (self.ordered as usize, self.late.len());
        let (from, to) = (self.places(low), high.0.checked_add(1).map_or(end, |next| self.places(WriterId(next))));
        ById {
            writers: self,
            ordered: from.0 as u32..to.0 as u32,
            late: self.late.get(from.1..to.1).unwrap_or_default(),
        }
    }

    /// The writers next to this one by id, before and after it.
    pub fn neighbours(&self, id: WriterId) -> [Option<WriterId>; 2] {
        let before = id.0.checked_sub(1).and_then(|last| self.range(WriterId(0), WriterId(last)).next_back());
        let after = id.0.checked_add(1).and_then(|first| self.range(WriterId(first), WriterId(u128::MAX)).next());
        [before, after].map(|found| found.map(|(_, writer)| writer.id))
    }

    /// How many sorted and how many appended writers have lesser ids.
    fn places(&self, id: WriterId) -> (usize, usize) {
        (self.place_in_order(id), self.late.partition_point(|index| self.get(*index).id < id))
    }

    fn place_in_order(&self, id: WriterId) -> usize {
        self.writers.partition_point(self.ordered as usize, |writer| writer.id < id)
    }

    /// Checks the invariants by brute force.
    pub fn assert_sound(&self) {
        self.writers.iter().for_each(Writer::assert_sound);
        assert!(self.iter().map(|(_, writer)| writer.id).is_sorted_by(|a, b| a < b), "writers stand in order");
        assert_eq!(self.iter().count(), self.len(), "each stands there once");
        assert!(self.iter().all(|(index, writer)| self.find(writer.id) == Some(index)), "each is found");
        assert_eq!(
            self.writers.iter().filter(|writer| writer.is_full()).count(),
            self.full_count,
            "the full are counted"
        );
    }

    pub fn heap_bytes(&self) -> usize {
        self.writers.heap_bytes()
            + self.late.capacity() * size_of::<u32>()
            + self.writers.iter().map(Writer::heap_bytes).sum::<usize>()
    }
}

/// Like `partition_point`, but quick if the result is close to the start.
fn partition_point_behind(numbers: Range<usize>, is_true: impl Fn(usize) -> bool) -> usize {
    let (Range { start: mut from, end }, mut step) = (numbers, 1);
    while from + step <= end && is_true(from + step - 1) {
        from += step;
        step *= 2;
    }
    let mut to = end.min(from + step - 1);
    while from < to {
        let middle = from.midpoint(to);
        if is_true(middle) { from = middle + 1 } else { to = middle }
    }
    from
}

/// Writers with their indices, by id.
pub(super) struct ById<'a> {
    writers: &'a Writers,
    /// The sorted ones.
    ordered: Range<u32>,
    /// The appended ones.
    late: &'a [u32],
}

impl<'a> ById<'a> {
    /// Whether the sorted one comes first.
    fn comes_first(&self, ordered: u32, late: u32) -> bool {
        self.writers.get(ordered).id < self.writers.get(late).id
    }

    fn at(&self, index: u32) -> (u32, &'a Writer) {
        (index, self.writers.get(index))
    }

    /// Gives them in runs that are contiguous in memory, each with the index of its first.
    pub fn in_runs(self, mut give: impl FnMut(u32, &'a [Writer])) {
        let Self { writers, ordered, late } = self;
        let latecomers = late.iter().map(|late| (writers.place_in_order(writers.get(*late).id) as u32, Some(*late)));
        let mut from = ordered.start;
        for (to, late) in latecomers.chain([(ordered.end, None)]) {
            for run in writers.writers.range(from..to) {
                give(from, run);
                from += run.len() as u32;
            }
            if let Some(late) = late {
                give(late, std::slice::from_ref(writers.get(late)));
            }
        }
    }
}

impl<'a> Iterator for ById<'a> {
    type Item = (u32, &'a Writer);

    fn next(&mut self) -> Option<Self::Item> {
        if let [late, others @ ..] = self.late
            && (self.ordered.is_empty() || !self.comes_first(self.ordered.start, *late))
        {
            self.late = others;
            return Some(self.at(*late));
        }
        self.ordered.next().map(|index| self.at(index))
    }
}

impl DoubleEndedIterator for ById<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if let [others @ .., late] = self.late
            && (self.ordered.is_empty() || self.comes_first(self.ordered.end - 1, *late))
        {
            self.late = others;
            return Some(self.at(*late));
        }
        self.ordered.next_back().map(|index| self.at(index))
    }
}
