//! A journal: a file to which one instance appends its deltas, with one flush for each.
//!
//! | bytes of a record | field |
//! |---|---|
//! | 1 | the format version, `0xf1` |
//! | 4 | the length of the bundle |
//! | 4 | the CRC-32 of the bundle |
//! | 4 | the CRC-32 of the fields above |
//! | any | a bundle of parts |
//! | 1 | `0xf1` again |
//!
//! Only a *sealed* journal is read, merged or deleted. Sealing renames it. Its writer does that
//! when it is full, and states its length in the new name. Any instance that loads seals all
//! journals, since it cannot tell whose writers are alive. A writer's next append then fails, and
//! it stores that delta in a new journal.

use super::catalog::KnownValue;
use super::keys::KeyKind;
use super::{BundlePart, KeyValueBackend, KeyValueCheckpoints, bundle, join_all};

/// The first and last byte of a record. It is not zero, and UTF-8 text cannot imitate a header.
const MARK: u8 = 0xf1;
pub(super) const HEADER_BYTES: usize = 13;
/// A journal of this size is sealed. A start replays the open one, and a pass may follow each seal.
const FULL_BYTES: usize = 512 << 10;
/// A disk writes this many aligned bytes entirely or not at all.
const SECTOR_BYTES: usize = 512;

pub(super) struct OpenJournal {
    id: String,
    file_bytes: usize,
    pub contents: KnownValue,
}

/// Returns the record that holds these parts.
pub fn encode(parts: Vec<BundlePart>) -> Vec<u8> {
    let mut record = Vec::with_capacity(HEADER_BYTES + bundle::encoded_bytes(&parts) + 1);
    record.resize(HEADER_BYTES, MARK);
    bundle::encode_whole(&mut record, parts);
    let (header, bundle) = record.split_at_mut(HEADER_BYTES);
    let length = u32::try_from(bundle.len()).expect("a state fits in 32-bit WebAssembly memory");
    header[1..5].copy_from_slice(&length.to_le_bytes());
    header[5..9].copy_from_slice(&crc32fast::hash(bundle).to_le_bytes());
    let checksum = crc32fast::hash(&header[..9]);
    header[9..].copy_from_slice(&checksum.to_le_bytes());
    record.push(MARK);
    record
}

/// Returns the parts of all records, or `None` if the journal is damaged.
///
/// Without `sealed_bytes`, its writer may have crashed during an append, which is then ignored.
/// The first record is always whole, because the file is created with it.
pub fn decode(file: &[u8], sealed_bytes: Option<usize>) -> Option<Vec<BundlePart>> {
    let (mut parts, mut offset) = (Vec::new(), 0);
    while let Some((more, record_bytes)) = decode_record(&file[offset..]) {
        parts.extend(more);
        offset += record_bytes;
    }
    let is_intact = match sealed_bytes {
        Some(bytes) => offset == bytes && file.len() == bytes,
        None => offset == file.len() || is_torn(file, offset),
    };
    (offset > 0 && is_intact).then_some(parts)
}

struct Header {
    record_bytes: usize,
    checksum: u32,
}

fn decode_header(bytes: &[u8]) -> Option<Header> {
    let header: &[u8; HEADER_BYTES] = bytes.first_chunk().filter(|header| header[0] == MARK)?;
    let field = |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
    let record_bytes = (field(1) as usize).checked_add(HEADER_BYTES + 1)?;
    (crc32fast::hash(&header[..9]) == field(9)).then(|| Header { record_bytes, checksum: field(5) })
}

/// Returns the parts and the size of the record at the start of `bytes`.
fn decode_record(bytes: &[u8]) -> Option<(Vec<BundlePart>, usize)> {
    let Header { record_bytes, checksum } = decode_header(bytes)?;
    let bundle = bytes.get(HEADER_BYTES..record_bytes)?.strip_suffix(&[MARK])?;
    Some((bundle::decode(bundle).filter(|_| crc32fast::hash(bundle) == checksum)?, record_bytes))
}

/// Returns whether the invalid record at `offset` is an unfinished append, as opposed to damage.
///
/// A kill or a full disk leaves it short. After a power loss, it can also have sectors of zeros.
fn is_torn(file: &[u8], offset: usize) -> bool {
    let rest = &file[offset..];
    let record_bytes = decode_header(rest).map(|header| header.record_bytes);
    if rest.len() < record_bytes.unwrap_or(HEADER_BYTES) {
        return true;
    }
    let (first, others) = rest.split_at(rest.len().min(SECTOR_BYTES - offset % SECTOR_BYTES));
    let has_hole = [first].into_iter().chain(others.chunks(SECTOR_BYTES)).any(|it| it.iter().all(|byte| *byte == 0));
    let is_last = match record_bytes {
        Some(bytes) => bytes == rest.len(),
        None => (1..rest.len()).all(|at| decode_header(&rest[at..]).is_none()),
    };
    has_hole && is_last
}

impl<V: KeyValueBackend> KeyValueCheckpoints<V> {
    /// Makes the next step seal the journal, and rewrite the state if files have been deleted. Call
    /// this before a shutdown or a backup. It has no effect on a key-value store.
    pub fn request_audit(&self) {
        self.catalog().needs_audit = self.keys.is_directory();
    }

    pub(super) async fn append_to_journal(&self, parts: Vec<BundlePart>) -> Result<(), String> {
        let (contents, record) = (KnownValue::of_journal(&parts), encode(parts));
        self.catalog().has_only_appended = false;
        let open = self.catalog().journal.take();
        if let Some(mut journal) = open {
            // A large record gets a file of its own, which spares the copy.
            if record.len() >= FULL_BYTES {
                self.seal(journal, true).await;
            } else if self.values.append(&self.keys.journal(&journal.id), record.clone()).await.is_ok() {
                journal.file_bytes += record.len();
                journal.contents.extend(contents);
                self.catalog().has_only_appended = journal.file_bytes < FULL_BYTES;
                self.keep_or_seal(journal).await;
                return Ok(());
            } else {
                // After a failed flush, a later one of the same file proves nothing.
                self.seal(journal, false).await;
                self.request_audit();
            }
        }
        let journal = OpenJournal { id: self.catalog().fresh_id(), file_bytes: record.len(), contents };
        self.values.set(&self.keys.journal(&journal.id), record).await.inspect_err(|_| self.request_audit())?;
        self.keep_or_seal(journal).await;
        Ok(())
    }

    async fn keep_or_seal(&self, journal: OpenJournal) {
        if journal.file_bytes < FULL_BYTES {
            self.catalog().journal = Some(journal);
        } else {
            self.seal(journal, true).await;
        }
    }

    /// Seals this instance's journal, unless an append is in progress.
    pub(super) async fn seal_own_journal(&self) {
        let open = self.catalog().journal.take();
        if let Some(journal) = open {
            self.seal(journal, true).await;
        }
    }

    async fn seal(&self, OpenJournal { id, file_bytes, contents }: OpenJournal, is_whole: bool) {
        let sealed = self.keys.sealed(&id, is_whole.then_some(file_bytes));
        // A journal that keeps its name is sealed by the next instance to start.
        if self.values.rename(&self.keys.journal(&id), &sealed).await.is_ok() {
            self.catalog().known.insert(sealed, contents);
        }
    }

    pub(super) async fn seal_all_journals(&self) -> Result<(), String> {
        let names = if self.keys.is_directory() { self.values.keys().await? } else { Vec::new() };
        let renamings = Vec::from_iter(names.iter().filter_map(|name| match self.keys.kind(name)? {
            KeyKind::Journal { id } => Some((name, self.keys.sealed(id, None))),
            _ => None,
        }));
        join_all(renamings.iter().map(|(from, to)| self.values.rename(from, to))).await.map(drop)
    }
}
