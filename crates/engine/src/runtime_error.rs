//! Why a component cannot be run here.

use std::fmt;

/// Why there is no runtime.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RuntimeError {
    /// The limits are out of bounds: the text says which.
    Limits(&'static str),
    /// The machine cannot give what the limits ask for, or has no such processor.
    Engine(String),
    /// These bytes are no component that can be compiled.
    Compile(String),
    /// It is a component, but not one of the world `dayfly:replica/replica`, or it imports more than clock and
    /// randomness.
    Contract(String),
    /// The artefact is missing or broken, or was made by another version, for another processor or with other limits:
    /// make it anew.
    Artefact(String),
}

impl fmt::Display for RuntimeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Limits(bound) => write!(f, "{bound}"),
            Self::Engine(detail) => write!(f, "no engine with these limits on this machine: {detail}"),
            Self::Compile(detail) => write!(f, "not a component that compiles: {detail}"),
            Self::Contract(detail) => write!(f, "not a replica component: {detail}"),
            Self::Artefact(detail) => write!(f, "the precompiled component cannot be used: {detail}"),
        }
    }
}

impl std::error::Error for RuntimeError {}
