//! The error type for compiling or loading the replica component.

/// The reason why a runtime could not be created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RuntimeError {
    /// A limit is out of bounds. The message names the limit.
    #[error("{0}")]
    Limits(&'static str),
    /// This machine cannot provide the requested limits, or the target CPU is not supported.
    #[error("cannot create a WebAssembly engine with these limits on this machine: {0}")]
    Engine(String),
    /// The bytes are not a valid WebAssembly component.
    #[error("cannot compile the WebAssembly component: {0}")]
    Compile(String),
    /// The component does not implement the world `dayfly:replica/replica`, or imports more than
    /// the clock and randomness.
    #[error("not a replica component: {0}")]
    Contract(String),
    /// The precompiled component is missing, corrupt, or built for another version, CPU or memory
    /// layout. Precompile it again.
    #[error("the precompiled component cannot be used: {0}")]
    Artefact(String),
}
