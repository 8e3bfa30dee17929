//! Creates reproducible zip archives: the same inputs always produce the same bytes.

use std::io::{Cursor, Write};

use anyhow::Result;
use zip::write::SimpleFileOptions;
use zip::{DateTime, ZipWriter};

/// A file to add to a zip archive.
pub struct ZipEntry<'a> {
    /// The file's path in the archive.
    pub name: &'a str,
    pub bytes: &'a [u8],
    pub is_executable: bool,
}

pub fn archive(entries: &[ZipEntry<'_>]) -> Result<Vec<u8>> {
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    let options = SimpleFileOptions::default().compression_level(Some(9)).last_modified_time(DateTime::default());
    for entry in entries {
        archive.start_file(entry.name, options.unix_permissions(if entry.is_executable { 0o755 } else { 0o644 }))?;
        archive.write_all(entry.bytes)?;
    }
    Ok(archive.finish()?.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_compressed_and_keep_their_mode_but_no_time() -> Result<()> {
        let bytes = archive(&[ZipEntry { name: "bootstrap", bytes: &[7; 100_000], is_executable: true }])?;
        assert!(bytes.len() < 1_000);
        let mut archive = zip::ZipArchive::new(Cursor::new(bytes))?;
        let file = archive.by_name("bootstrap")?;
        assert_eq!((file.size(), file.unix_mode()), (100_000, Some(0o100_755)));
        assert_eq!(file.last_modified(), Some(DateTime::default()));
        Ok(())
    }
}
