//! A growable list stored in fixed-size pages. Unlike a `Vec`, it never copies elements when it
//! grows, and wastes less than one page of memory.

use std::ops::Range;

/// Number of elements per page, which is also the longest contiguous slice of the list.
pub const PAGE: usize = 128;

/// A paged list whose elements do not move in memory when it grows.
#[derive(Clone, Debug)]
pub struct Pages<T> {
    /// Invariant: every page except the last is full.
    pages: Vec<Vec<T>>,
}

impl<T> Default for Pages<T> {
    fn default() -> Self {
        Self { pages: Vec::new() }
    }
}

impl<T> Pages<T> {
    /// Creates a list whose first page grows like a `Vec`, so that a short list stays small.
    pub fn small() -> Self {
        Self { pages: vec![Vec::new()] }
    }

    pub fn len(&self) -> usize {
        self.pages.last().map_or(0, |last| (self.pages.len() - 1) * PAGE + last.len())
    }

    pub fn push(&mut self, element: T) -> u32 {
        let index = self.len();
        if index == self.pages.len() * PAGE {
            self.pages.push(Vec::with_capacity(PAGE));
        }
        self.pages.last_mut().expect("a page with free space exists").push(element);
        u32::try_from(index).expect("2^32 elements do not fit in memory")
    }

    pub fn pop(&mut self) {
        if let Some(last) = self.pages.last_mut() {
            last.pop();
            if last.is_empty() {
                self.pages.pop();
            }
        }
    }

    pub fn swap(&mut self, one: u32, other: u32) {
        let (one, other) = (one.min(other) as usize, one.max(other) as usize);
        if one / PAGE == other / PAGE {
            self.pages[one / PAGE].swap(one % PAGE, other % PAGE);
        } else {
            let (before, from) = self.pages.split_at_mut(other / PAGE);
            std::mem::swap(&mut before[one / PAGE][one % PAGE], &mut from[0][other % PAGE]);
        }
    }

    pub fn last(&self) -> Option<&T> {
        self.pages.last().and_then(|page| page.last())
    }

    pub fn get(&self, index: u32) -> &T {
        let index = index as usize;
        &self.pages[index / PAGE][index % PAGE]
    }

    pub fn get_mut(&mut self, index: u32) -> &mut T {
        let index = index as usize;
        &mut self.pages[index / PAGE][index % PAGE]
    }

    /// Returns the index of the first element of the page that contains `index`, and that page as a
    /// mutable slice.
    pub fn page_mut(&mut self, index: u32) -> (u32, &mut [T]) {
        let page = index as usize / PAGE;
        ((page * PAGE) as u32, &mut self.pages[page])
    }

    /// Works like `slice::partition_point` on the first `count` elements: returns the length of the
    /// prefix for which `is_true` holds.
    pub fn partition_point(&self, count: usize, is_true: impl Fn(&T) -> bool) -> usize {
        // Check the first and last element first. The predicate often holds for all or none, and
        // the search can then be skipped.
        let Some(last) = count.checked_sub(1).filter(|_| is_true(&self.pages[0][0])) else { return 0 };
        if is_true(&self.pages[last / PAGE][last % PAGE]) {
            return count;
        }
        let page = self.pages[..=last / PAGE].partition_point(|page| is_true(&page[0])) - 1;
        let run = &self.pages[page][..(count - page * PAGE).min(PAGE)];
        page * PAGE + run.partition_point(is_true)
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> + '_ {
        self.pages.iter().flatten()
    }

    /// Iterates over the elements in `indices` as one slice per page. The range must be within
    /// bounds.
    pub fn range(&self, indices: Range<u32>) -> impl Iterator<Item = &[T]> + '_ {
        let (first, last) = (indices.start as usize, indices.end as usize);
        let pages = if first < last { first / PAGE..last.div_ceil(PAGE) } else { 0..0 };
        pages.map(move |page| {
            let before = page * PAGE;
            &self.pages[page][first.saturating_sub(before)..(last - before).min(PAGE)]
        })
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> + '_ {
        self.pages.iter_mut().flatten()
    }

    /// Returns the heap bytes used by the pages, excluding any memory owned by the elements.
    pub fn heap_bytes(&self) -> usize {
        self.pages.len() * PAGE * size_of::<T>() + self.pages.capacity() * size_of::<Vec<T>>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_operations_work_across_pages() {
        let mut pages = Pages::default();
        assert_eq!(pages.len(), 0);
        let count = 2 * PAGE as u32 + 1;
        for n in 0..count {
            assert_eq!(pages.push(n), n);
        }
        assert!(pages.iter().copied().eq(0..count));
        for indices in [0..count, 1..3, 5..PAGE as u32, 7..PAGE as u32 + 1, PAGE as u32..PAGE as u32, 200..count] {
            assert!(pages.range(indices.clone()).flatten().copied().eq(indices));
        }
        for limit in [0, 1, PAGE, PAGE + 1, 2 * PAGE + 1] {
            for least in [0, 1, PAGE - 1, PAGE, PAGE + 1, 2 * PAGE, 2 * PAGE + 1] {
                assert_eq!(pages.partition_point(limit, |n| (*n as usize) < least), least.min(limit));
            }
        }
        *pages.get_mut(PAGE as u32) += 1;
        assert_eq!((*pages.get(PAGE as u32), pages.last()), (PAGE as u32 + 1, Some(&(count - 1))));
        assert_eq!(pages.page_mut(count - 1), (count - 1, &mut [count - 1][..]));
        pages.swap(0, 1);
        pages.swap(1, count - 1);
        assert_eq!((*pages.get(0), *pages.get(1), *pages.get(count - 1)), (1, count - 1, 0));
        pages.pop();
        assert_eq!((pages.len(), pages.last()), (2 * PAGE, Some(&(count - 2))), "the empty page is dropped");
    }
}
