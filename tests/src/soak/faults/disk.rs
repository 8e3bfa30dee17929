//! A fault that fills a native replica's disk, and checks that the replica reports itself as not
//! ready.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::{FaultContext, FaultGroup, SoakFaultKind, start};
use crate::client::RawHttpClient;
use crate::process::program_file;
use crate::soak::canary;
use crate::soak::write::SoakHost;

pub(super) const KIND: SoakFaultKind =
    SoakFaultKind { name: "full-disk", group: FaultGroup::Replicas, weight: 1, is_long: false, inject };

/// A shell script that mounts a small tmpfs and then execs its arguments. It runs in a private
/// mount namespace, so the mount disappears with the process.
const ON_A_SMALL_DISK: &str = "mount -t tmpfs -o size=32m tmpfs /mnt && exec \"$@\"";
/// The size of the file that fills the disk. It is larger than the tmpfs that serves as the disk.
const FILLER_BYTES: usize = 33 << 20;
/// The range of the time for which the disk stays full, in milliseconds.
const DURATION_MS: (u64, u64) = (3_000, 10_000);
/// The time allowed for `/readyz` to report the full disk.
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(100);

/// Replaces a node with one that saves to a small disk, and fills that disk. Schedules a later
/// check that the node reports the failure, and the cleanup.
fn inject(context: &mut FaultContext<'_>) -> Result<Option<String>> {
    let (slot, duration) = (context.killable_slot(SoakHost::Native), context.between(DURATION_MS));
    let Some(previous) = context.take_awake(slot) else { return Ok(None) };
    previous.kill()?;
    let fleet = context.fleet;
    start(|| {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-c", ON_A_SMALL_DISK, "sh"]).arg(program_file()?);
        fleet.start_native_by(slot, command, &["--data", "/mnt/data", "--save-seconds", "1"])
    })?;
    let mut guard = fleet.slot(slot);
    let node = guard.node.as_ref().context("the node was just started")?;
    let (name, url) = (node.name().to_owned(), node.url().to_owned());
    let filler = PathBuf::from(format!("/proc/{}/root/mnt/filler", node.id()));
    fill(&filler)?;
    guard.is_disk_full = true;
    drop(guard);
    let description = format!("the disk of {name} is full for {:.1} s", duration.as_secs_f64());
    let generation = fleet.generation();
    context.later(duration, move |fleet| {
        let is_there = || {
            let guard = fleet.slot(slot);
            guard.frozen.is_none() && guard.node.as_ref().is_some_and(|node| node.name() == name)
        };
        if !is_there() {
            return Ok(format!("{name} was frozen or stopped while its disk was full"));
        }
        let reported = await_not_ready(&url, generation, &filler);
        fs::remove_file(&filler).with_context(|| filler.display().to_string())?;
        fleet.slot(slot).is_disk_full = false;
        reported.map(|()| format!("the disk of {name} has room again"))
    });
    Ok(Some(description))
}

/// Appends to the filler file until the disk is full.
fn fill(filler: &Path) -> Result<()> {
    let file = fs::File::options().create(true).append(true).open(filler);
    let written = file.and_then(|mut file| file.write_all(&vec![0; FILLER_BYTES]));
    let is_full = written.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::StorageFull);
    ensure!(is_full, "{} does not fill the disk: {written:?}", filler.display());
    Ok(())
}

/// Writes to the replica until its `/readyz` reports a failure.
fn await_not_ready(url: &str, generation: u64, filler: &Path) -> Result<()> {
    // Rewrite a key's existing value, so that the replica has a change to save.
    let (key, data_type) = canary::key(generation, 0);
    let write = json!([{"type": data_type.name(), "key": key, "set": key}]);
    let until = Instant::now() + TIMEOUT;
    loop {
        // Refill the disk: a save that was in progress may have freed space by replacing files.
        fill(filler)?;
        // Ignore failures, since the broker may be down.
        let _ = canary::write(url, &write);
        if RawHttpClient::new(url)?.get("/readyz")?.status != 200 {
            return Ok(());
        }
        ensure!(Instant::now() < until, "the disk is full, but /readyz still returns 200");
        thread::sleep(POLL);
    }
}
