//! General-purpose data structures and encodings that do not depend on the rest of Dayfly.

pub mod blocks;
pub mod bytes;
pub mod codec;
pub mod pages;
pub mod recent;
pub mod rice;
pub mod sketch;
