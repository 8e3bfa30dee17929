//! Reads the lines of an export file in batches.

use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use crate::Failure;
use crate::input::{InputLine, LineReader};

const FOREIGN: &str = "the file is not from `dayfly export`; for data from Redis, Workers KV or elsewhere, see docs/guides/moving-data.md";

/// A line without its line ending.
pub struct BackupLine {
    /// The offset after this line, in UTF-8.
    pub end: u64,
    pub text: String,
}

/// Creates a file with a unique name beside `path`. Only its owner can read it.
pub fn create_temporary(path: &Path) -> io::Result<(File, PathBuf)> {
    let random = getrandom::u32().map_err(|error| io::Error::other(error.to_string()))?;
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{random:08x}.partial"));
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    Ok((options.read(true).write(true).create_new(true).open(&name)?, name.into()))
}

/// Opens the input, which is stdin for `-`. An import reads it several times, so a pipe is copied
/// to a temporary file.
pub fn open(path: &Path) -> anyhow::Result<File> {
    let unreadable = |error: io::Error| Failure::Usage(format!("cannot read {}: {error}", path.display()));
    let mut pipe: Box<dyn Read> = match path {
        _ if path == Path::new("-") => Box::new(io::stdin().lock()),
        _ if path.is_file() => return Ok(File::open(path).map_err(unreadable)?),
        _ if path.is_dir() => bail!(unreadable(io::ErrorKind::IsADirectory.into())),
        _ => Box::new(File::open(path).map_err(unreadable)?),
    };
    let directory = std::env::temp_dir();
    let copy = create_temporary(&directory.join("dayfly-import")).and_then(|(mut copy, name)| {
        fs::remove_file(name)?;
        io::copy(&mut pipe, &mut copy).map(|_| copy)
    });
    copy.with_context(|| format!("cannot copy the input to {}; set TMPDIR to another directory", directory.display()))
}

/// Reads the lines from the start of `input`.
pub fn lines(mut input: impl Read + Seek) -> anyhow::Result<impl Iterator<Item = anyhow::Result<BackupLine>>> {
    input.rewind()?;
    let (mut input, mut end) = (LineReader::new(input)?, 0);
    let mut next = move || {
        let Some(InputLine { number, bytes, text }) = input.next()? else { return Ok(None) };
        end += bytes;
        match text.map(String::from_utf8) {
            Ok(Ok(text)) => Ok(Some(BackupLine { end, text })),
            _ if number == 1 => bail!(FOREIGN),
            Ok(Err(_)) => bail!("line {number} is cut off or not UTF-8"),
            Err(reason) => bail!("line {number} is {reason}, so it is not from an export"),
        }
    };
    Ok(std::iter::from_fn(move || next().transpose()))
}

/// Passes the lines to `send` in batches of at most `max_bytes`, or of one longer line. After a
/// batch for which `send` returns false, the next ones are smaller. They thus depend only on the
/// lines and the frame size, which lets replicas recognize those of a repeated import.
pub fn in_batches(
    lines: impl Iterator<Item = anyhow::Result<BackupLine>>,
    max_bytes: usize,
    mut send: impl FnMut(&[BackupLine]) -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let (mut batch, mut bytes, mut limit) = (Vec::new(), 0, max_bytes);
    for line in lines {
        let line = line?;
        if bytes > 0 && bytes + line.text.len() > limit {
            let has_fit = send(&std::mem::take(&mut batch))?;
            limit = if has_fit { max_bytes.min(limit + limit.div_ceil(16)) } else { bytes / 2 };
            bytes = 0;
        }
        bytes += line.text.len() + 1;
        batch.push(line);
    }
    if batch.is_empty() { Ok(()) } else { send(&batch).map(drop) }
}
