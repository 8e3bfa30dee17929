//! Deprecated aliases that keep hosts written against an earlier release compiling.

/// The former name of [`AccessClaims`](crate::AccessClaims).
#[deprecated(note = "renamed to `AccessClaims`")]
pub type Claims = crate::AccessClaims;

/// The former name of [`AccessGrant`](crate::AccessGrant).
#[deprecated(note = "renamed to `AccessGrant`")]
pub type Grant = crate::AccessGrant;
