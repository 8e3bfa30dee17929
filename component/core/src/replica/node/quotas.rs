//! Limits the memory that the holder of an access token may fill.
//!
//! A quota applies to all keys that its grant covers, whoever wrote them. Measuring them takes time
//! in proportion to the quota, so a replica reuses a recent measurement and adds its own writes.
//! The writes of peers in that time can exceed the quota.

use std::cell::Cell as SharedCell;

use dayfly_crypto::AccessGrant;

use crate::error::RequestError;
use crate::store::{Store, name_bytes};
use crate::structures::recent::Recent;
use crate::time::Timestamp;
use crate::types::operation::Operation;
use crate::values::cell::{Cell, DataType};

/// How long a measurement is reused.
const REUSE_MS: u64 = 1_000;
/// How many measurements are kept, at least.
const MEASUREMENTS: u64 = 1_024;
/// The share of the store up to which writes with a quota may add data. The rest is for servers.
const STORE_PERCENT: u64 = 90;

/// The keys that a grant covers: its prefix, key and types.
type Coverage = (String, Option<String>, Option<Vec<String>>);

#[derive(Clone, Copy)]
struct Measurement {
    bytes: i64,
    at: Timestamp,
}

/// The recent measurements of a replica.
pub struct QuotaUsage(Recent<Coverage, Measurement>);

/// The quotas of one write.
#[derive(Default)]
pub struct WriteQuotas<'g> {
    /// For each operation, the index of its quota. Empty if the token has no quota.
    of_operation: Vec<Option<usize>>,
    quotas: Vec<Quota<'g>>,
}

struct Quota<'g> {
    grant: &'g AccessGrant,
    limit_bytes: i64,
    before: Measurement,
    /// The bytes that the current attempt of the transaction has added.
    growth: SharedCell<i64>,
}

impl Default for QuotaUsage {
    fn default() -> Self {
        Self(Recent::with_weight(MEASUREMENTS))
    }
}

impl QuotaUsage {
    /// Returns the quotas that apply to `operations`.
    pub fn quotas_for<'g>(
        &mut self,
        grants: &'g [AccessGrant],
        operations: &[(String, DataType, Operation)],
        store: &Store,
        now: Timestamp,
    ) -> WriteQuotas<'g> {
        let mut write = WriteQuotas::default();
        for operation in operations.iter().take_while(|_| !grants.is_empty()) {
            let index = limiting_grant(grants, operation).map(|(grant, limit_bytes)| {
                write.quotas.iter().position(|quota| quota.grant == grant).unwrap_or_else(|| {
                    let before = self.measurement(grant, limit_bytes, store, now);
                    write.quotas.push(Quota { grant, limit_bytes, before, growth: SharedCell::new(0) });
                    write.quotas.len() - 1
                })
            });
            write.of_operation.push(index);
        }
        write
    }

    fn measurement(&mut self, grant: &AccessGrant, limit_bytes: i64, store: &Store, now: Timestamp) -> Measurement {
        let recent = self.0.get(&coverage(grant)).filter(|found| now.0.abs_diff(found.at.0) < REUSE_MS);
        recent.copied().unwrap_or_else(|| Measurement { bytes: measure(store, grant, limit_bytes), at: now })
    }

    /// Records the usage after a write has been committed.
    pub fn note_committed(&mut self, write: &WriteQuotas<'_>) {
        for Quota { grant, limit_bytes, before, growth } in &write.quotas {
            // A measurement stops at the limit, so it is only a lower bound from there on.
            if before.bytes <= *limit_bytes {
                self.0.insert(coverage(grant), Measurement { bytes: before.bytes + growth.get(), ..*before }, 1);
            }
        }
    }
}

impl WriteQuotas<'_> {
    /// Returns whether no operation has a quota.
    pub fn is_empty(&self) -> bool {
        self.quotas.is_empty()
    }

    /// Begins an attempt of the transaction.
    pub fn begin(&self) {
        self.quotas.iter().for_each(|quota| quota.growth.set(0));
    }

    /// Records that the operation at `index` has changed the store's data by `bytes`.
    pub fn note_growth(&self, index: usize, bytes: impl FnOnce() -> i64) {
        if let Some(&Some(quota)) = self.of_operation.get(index) {
            self.quotas[quota].growth.update(|growth| growth + bytes());
        }
    }

    /// Checks the store, with the transaction's changes. A write that adds nothing always passes.
    pub fn check(&self, store: &Store, store_bytes: u64) -> Result<(), RequestError> {
        for Quota { grant, limit_bytes, before, growth } in self.quotas.iter().filter(|it| it.growth.get() > 0) {
            // Others may have deleted keys since the measurement, so repeat it before a rejection.
            if before.bytes + growth.get() > *limit_bytes && measure(store, grant, *limit_bytes) > *limit_bytes {
                return Err(RequestError::QuotaExceeded(grant.common_prefix().to_owned(), *limit_bytes));
            }
            if store.limited_bytes() as u64 > store_bytes / 100 * STORE_PERCENT {
                return Err(RequestError::AboveQuotaShare);
            }
        }
        Ok(())
    }
}

/// Returns the most specific grant for an operation and its quota, unless a grant has no quota.
fn limiting_grant<'g>(
    grants: &'g [AccessGrant],
    (name, data_type, operation): &(String, DataType, Operation),
) -> Option<(&'g AccessGrant, i64)> {
    let covering = grants.iter().filter(|grant| grant.covers(name, Some(data_type.name())));
    let grant = covering.max_by_key(|grant| (grant.quota.is_none(), grant.common_prefix().len(), grant.quota))?;
    let quota = grant.quota.filter(|_| *operation != Operation::Delete)?;
    Some((grant, i64::try_from(quota).unwrap_or(i64::MAX)))
}

fn coverage(grant: &AccessGrant) -> Coverage {
    (grant.prefix.clone(), grant.key.clone(), grant.types.clone())
}

/// Returns the memory of the keys that `grant` covers. Stops once it exceeds `limit_bytes`.
fn measure(store: &Store, grant: &AccessGrant, limit_bytes: i64) -> i64 {
    let (mut bytes, mut last_name) = (0, None);
    for (cell, found) in store.cells_from(&Cell::of_key(grant.common_prefix(), DataType::ALL[0])) {
        let is_within = grant.key.as_ref().map_or(cell.name.starts_with(&grant.prefix), |key| *cell.name == **key);
        if !is_within || bytes > limit_bytes {
            break;
        }
        if grant.covers(&cell.name, Some(cell.key_type.name())) {
            let is_new_name = last_name.replace(&cell.name) != Some(&cell.name);
            bytes += (store.bytes_of_cell(found) + if is_new_name { name_bytes(&cell.name) } else { 0 }) as i64;
        }
    }
    bytes
}
