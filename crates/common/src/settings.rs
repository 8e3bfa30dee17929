//! The settings of all hosts. [`table`] declares each setting, and a host only supplies a function
//! that looks up values by name.
//!
//! ```
//! use dayfly_common::settings::{LAMBDA, SettingOrigin, SettingValues, environment_variable, table};
//!
//! let values = SettingValues::read(LAMBDA, |name| {
//!     let variable = environment_variable(name);
//!     (variable == "DAYFLY_STORE_MIB").then(|| ("128".to_owned(), SettingOrigin::Variable(variable)))
//! })?;
//! assert_eq!(values.number(&table::STORE_MIB), 128);
//! # Ok::<(), dayfly_common::settings::SettingError>(())
//! ```

pub mod access;
mod bucket_only;
pub mod durability;
mod kind;
mod names;
mod provider;
pub mod render;
mod replica;
mod setting;
mod store;
pub mod table;
mod values;

pub use bucket_only::{BucketOnlySettings, bucket_url, split_bucket_url};
pub use durability::Durability;
pub use kind::{SettingKind, SettingValue, is_name};
pub use names::{closest, environment_variable, spin_variable, unknown_variables};
pub use provider::{JwksSource, ProviderSettings};
pub use replica::{ReplicaSettings, queue_type};
pub use setting::{EMBEDDED, LAMBDA, NATIVE, SPIN, Setting, SettingDefault};
pub use store::{BucketAddress, StoreSettings};
pub use values::{SettingError, SettingOrigin, SettingValues};
