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

use super::{Kind, Scene, Whom, start};
use crate::client::Client;
use crate::process::program_file;
use crate::soak::stock;

pub(super) const KIND: Kind = Kind { name: "full-disk", whom: Whom::Replicas, times: 1, is_long: false, strike };

/// A shell script that mounts a small tmpfs and then execs its arguments. It runs in a private
/// mount namespace, so the mount disappears with the process.
const ON_A_SMALL_DISK: &str = "mount -t tmpfs -o size=32m tmpfs /mnt && exec \"$@\"";
/// The size of the filler file, which exceeds the tmpfs.
const FILLER_BYTES: usize = 33 << 20;
/// The range of the time for which the disk stays full, in milliseconds.
const LASTS_MS: (u64, u64) = (3_000, 10_000);
/// The time allowed for `/readyz` to report the full disk.
const PATIENCE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(100);

/// Replaces a node with one on a small disk, fills that disk, and schedules the check and cleanup.
fn strike(scene: &mut Scene<'_>) -> Result<Option<String>> {
    let (slot, lasts) = (scene.mortal(), scene.between(LASTS_MS));
    let Some(former) = scene.take_awake(slot) else { return Ok(None) };
    former.kill()?;
    let fleet = scene.fleet;
    start(|| {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-c", ON_A_SMALL_DISK, "sh"]).arg(program_file()?);
        fleet.start_native_by(slot, command, &["--data", "/mnt/data", "--save-seconds", "1"])
    })?;
    let mut place = fleet.native(slot);
    let node = place.node.as_ref().context("the node was just started")?;
    let (name, url) = (node.name().to_owned(), node.url().to_owned());
    let filler = PathBuf::from(format!("/proc/{}/root/mnt/filler", node.id()));
    fill(&filler)?;
    place.is_disk_full = true;
    drop(place);
    let told = format!("the disk of {name} is full for {:.1} s", lasts.as_secs_f64());
    let generation = fleet.generation();
    scene.later(lasts, move |fleet| {
        let is_there = || {
            let place = fleet.native(slot);
            place.frozen.is_none() && place.node.as_ref().is_some_and(|node| node.name() == name)
        };
        if !is_there() {
            return Ok(format!("{name} was frozen or stopped while its disk was full"));
        }
        let says_so = await_complaint(&url, generation, &filler);
        fs::remove_file(&filler).with_context(|| filler.display().to_string())?;
        fleet.native(slot).is_disk_full = false;
        says_so.map(|()| format!("the disk of {name} has room again"))
    });
    Ok(Some(told))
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
fn await_complaint(url: &str, generation: u64, filler: &Path) -> Result<()> {
    // Rewrite a key's existing value, so that the replica has a change to save.
    let (key, data_type) = stock::key(generation, 0);
    let write = json!([{"type": data_type.name(), "key": key, "set": key}]);
    let until = Instant::now() + PATIENCE;
    loop {
        // Refill the disk: a save that was in progress may have freed space by replacing files.
        fill(filler)?;
        // Ignore failures, since the broker may be down.
        let _ = stock::write(url, &write);
        if Client::new(url)?.get("/readyz")?.status != 200 {
            return Ok(());
        }
        ensure!(Instant::now() < until, "the disk is full, but /readyz still returns 200");
        thread::sleep(POLL);
    }
}
