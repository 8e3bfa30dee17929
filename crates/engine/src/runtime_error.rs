//! Why a component cannot be run here.

/// Why there is no runtime.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RuntimeError {
    /// The limits are out of bounds: the text says which.
    #[error("{0}")]
    Limits(&'static str),
    /// The machine cannot give what the limits ask for, or has no such processor.
    #[error("cannot create a WebAssembly engine with these limits on this machine: {0}")]
    Engine(String),
    /// These bytes are no component that can be compiled.
    #[error("cannot compile the WebAssembly component: {0}")]
    Compile(String),
    /// It is a component, but not one of the world `dayfly:replica/replica`, or it imports more than clock and
    /// randomness.
    #[error("not a replica component: {0}")]
    Contract(String),
    /// The artefact is missing or broken, or was made by another version, for another processor or with other limits:
    /// make it anew.
    #[error("the precompiled component cannot be used: {0}")]
    Artefact(String),
}
