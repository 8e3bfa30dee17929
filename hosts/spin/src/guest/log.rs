//! Logging to the application's stderr through WASI streams.

use std::fmt::Display;

use spin_sdk::wasip3::cli::stderr::write_via_stream;
use spin_sdk::wasip3::wit_stream;

/// Writes lines to stderr.
pub async fn write(lines: impl IntoIterator<Item = impl Display>) {
    let text: Vec<_> = lines.into_iter().map(|line| format!("dayfly: {line}\n")).collect();
    let (mut writer, reader) = wit_stream::new();
    let written = write_via_stream(reader);
    writer.write_all(text.concat().into_bytes()).await;
    drop(writer);
    // A failure to log cannot be reported anywhere, so ignore it.
    let _ = written.await;
}
