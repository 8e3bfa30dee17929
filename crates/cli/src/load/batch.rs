//! Groups consecutive input lines into batches, each sent as one `POST /v1/batch` request.

use super::item::LoadOperation;
use super::tracker::LineRange;

/// Maximum number of operations that the API accepts in one batch.
pub const MAX_OPERATIONS: i64 = 10_000;

/// Initial size limit of a batch, in bytes of JSON.
///
/// The delta that a batch produces must fit in one broker message, which is 72 KiB by default. A
/// delta is smaller than its JSON unless the operations overwrite many entries. If the server
/// rejects a batch as too large, both the batch and this limit are halved.
pub const BATCH_BYTES: usize = 56 * 1024;

/// The operations from a range of input lines. Blank and invalid lines in the range count as done
/// once the batch is done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    pub range: LineRange,
    pub bytes: u64,
    pub items: Vec<LoadOperation>,
    /// Whether an earlier attempt had an unknown outcome, so the batch may already be applied.
    pub in_doubt: bool,
}

impl Batch {
    /// Builds the JSON body for `POST /v1/batch`, appending the operation `more` if given.
    pub fn body(&self, more: Option<&str>) -> String {
        let operations = || self.items.iter().map(|item| item.json.as_str()).chain(more);
        let mut body = String::with_capacity(operations().map(|json| json.len() + 1).sum::<usize>() + 2);
        for (index, json) in operations().enumerate() {
            body.push(if index == 0 { '[' } else { ',' });
            body.push_str(json);
        }
        body.push(']');
        body
    }

    /// Splits the batch before the operation at `index`. The two halves cover the original line
    /// range, and each must contain at least one operation.
    pub fn split(mut self, index: usize) -> (Self, Self) {
        assert!(
            0 < index && index < self.items.len(),
            "splitting a batch must leave at least one operation in each part"
        );
        let items = self.items.split_off(index);
        let cut = items[0].line - 1;
        // Divide the batch's input bytes between the halves. The result is approximate, because
        // blank and invalid lines are all counted towards the second half.
        let front_bytes = self.items.iter().map(|item| item.json.len() as u64 + 1).sum::<u64>().min(self.bytes);
        let bytes = self.bytes - front_bytes;
        let back =
            Self { range: LineRange { first: cut + 1, last: self.range.last }, bytes, items, in_doubt: self.in_doubt };
        self.range.last = cut;
        self.bytes = front_bytes;
        (self, back)
    }

    /// Returns whether the batch is idempotent, and so safe to resend after an unknown outcome.
    pub fn is_idempotent(&self) -> bool {
        self.items.iter().all(|item| item.idempotent)
    }
}

/// Accumulates consecutive input lines into batches of bounded size.
#[derive(Debug)]
pub struct Batcher {
    max_items: usize,
    open: Option<Batch>,
    json_bytes: usize,
}

impl Batcher {
    pub fn new(max_items: usize) -> Self {
        Self { max_items: max_items.max(1), open: None, json_bytes: 0 }
    }

    /// Adds the next line and its operation, if it has one.
    ///
    /// If the operation would exceed the operation limit or `max_bytes` of JSON, returns the
    /// current batch and starts a new one. An operation larger than `max_bytes` is sent alone.
    pub fn push(&mut self, number: u64, bytes: u64, item: Option<LoadOperation>, max_bytes: usize) -> Option<Batch> {
        let length = item.as_ref().map_or(0, |item| item.json.len() + 1);
        let full = item.is_some()
            && self.open.as_ref().is_some_and(|open| {
                open.items.len() >= self.max_items || (!open.items.is_empty() && self.json_bytes + length > max_bytes)
            });
        let finished = if full { self.flush() } else { None };
        let range = LineRange { first: number, last: number };
        let empty = || Batch { range, bytes: 0, items: Vec::new(), in_doubt: false };
        let open = self.open.get_or_insert_with(empty);
        open.range.last = number;
        open.bytes += bytes;
        open.items.extend(item);
        self.json_bytes += length;
        finished
    }

    pub fn flush(&mut self) -> Option<Batch> {
        self.json_bytes = 0;
        self.open.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(line: u64, length: usize) -> LoadOperation {
        LoadOperation { line, json: "j".repeat(length), idempotent: true }
    }

    /// Batches `lines` and returns the first line, last line and operation count of each batch.
    fn cut(lines: &[Option<usize>], max_items: usize, max_bytes: usize) -> Vec<(u64, u64, usize)> {
        let mut batcher = Batcher::new(max_items);
        let mut batches = Vec::new();
        for (number, length) in (1..).zip(lines) {
            batches.extend(batcher.push(number, 1, length.map(|length| item(number, length)), max_bytes));
        }
        batches.extend(batcher.flush());
        assert_eq!(batches.iter().map(|batch| batch.bytes).sum::<u64>(), lines.len() as u64);
        batches.into_iter().map(|batch| (batch.range.first, batch.range.last, batch.items.len())).collect()
    }

    #[test]
    fn batches_respect_count_and_size_limits() {
        assert_eq!(cut(&[], 2, 100), []);
        assert_eq!(cut(&[Some(9); 5], 2, 100), [(1, 2, 2), (3, 4, 2), (5, 5, 1)]);
        assert_eq!(cut(&[Some(9); 5], 100, 30), [(1, 3, 3), (4, 5, 2)]);
        assert_eq!(cut(&[Some(9), Some(500), Some(9)], 100, 30), [(1, 1, 1), (2, 2, 1), (3, 3, 1)]);
    }

    #[test]
    fn blank_lines_do_not_count_towards_limits() {
        assert_eq!(cut(&[None, Some(9), None, Some(9), None, None], 1, 100), [(1, 3, 1), (4, 6, 1)]);
        assert_eq!(cut(&[None, None], 1, 100), [(1, 2, 0)]);
    }

    #[test]
    fn split_halves_cover_the_original_range() {
        let items = vec![item(2, 9), item(5, 9), item(9, 9)];
        let whole = Batch { range: LineRange { first: 1, last: 12 }, bytes: 50, items, in_doubt: true };
        let (front, back) = whole.split(2);
        assert_eq!((front.range.first, front.range.last, front.items.len()), (1, 8, 2));
        assert_eq!((back.range.first, back.range.last, back.items.len()), (9, 12, 1));
        assert_eq!(front.bytes + back.bytes, 50);
        assert!(front.in_doubt && back.in_doubt);
    }

    #[test]
    fn the_body_is_a_json_array_of_the_lines() {
        let items =
            ["{\"a\":1.0}", "{}"].map(|json| LoadOperation { line: 1, json: json.to_owned(), idempotent: true });
        let batch = Batch { range: LineRange { first: 1, last: 1 }, bytes: 0, items: items.to_vec(), in_doubt: false };
        assert_eq!(batch.body(None), "[{\"a\":1.0},{}]");
        assert_eq!(batch.body(Some("{\"m\":1}")), "[{\"a\":1.0},{},{\"m\":1}]");
    }
}
