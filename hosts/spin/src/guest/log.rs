//! Logging to the application's stderr through WASI streams.

use spin_sdk::wasip3::cli::stderr::write_via_stream;
use spin_sdk::wasip3::wit_stream;
use spin_sdk::wit_bindgen::spawn;

/// Writes a line to stderr from a background task.
pub fn log_line(line: &str) {
    let line = format!("dayfly: {line}\n").into_bytes();
    spawn(async move {
        let (mut writer, reader) = wit_stream::new();
        let written = write_via_stream(reader);
        writer.write_all(line).await;
        drop(writer);
        // A failure to log cannot be reported anywhere, so ignore it.
        let _ = written.await;
    });
}
