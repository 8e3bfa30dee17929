//! Logging.

use spin_sdk::wasip3::cli::stderr::write_via_stream;
use spin_sdk::wasip3::wit_stream;
use spin_sdk::wit_bindgen::spawn;

/// Writes a line to the standard error of the application, for whoever runs it.
pub fn tell(line: &str) {
    let line = format!("dayfly: {line}\n").into_bytes();
    spawn(async move {
        let (mut writer, reader) = wit_stream::new();
        let written = write_via_stream(reader);
        writer.write_all(line).await;
        drop(writer);
        // There is nobody to tell that it cannot be told.
        let _ = written.await;
    });
}
