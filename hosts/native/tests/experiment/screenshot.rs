//! Checks that headless Chromium renders an experiment's HTML report in the light and dark colour
//! schemes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

/// Executable names of Chromium and Chrome, in order of preference.
const BROWSERS: &[&str] = &["chromium", "chromium-browser", "google-chrome", "google-chrome-stable", "chrome"];
/// Time limit for each child process, such as the browser.
const TIMEOUT: Duration = Duration::from_secs(180);
/// Minimum size ratio between a report's screenshot and a blank page's. PNG compresses a uniform
/// colour well, so a much larger file shows that something was drawn.
const MIN_SIZE_RATIO: u64 = 10;

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn browser_renders_report_in_both_schemes() -> Result<()> {
    let browser = browser().with_context(|| format!("none of these is installed: {}", BROWSERS.join(", ")))?;
    ["light", "dark"].into_iter().try_for_each(|scheme| check_rendering(&browser, scheme))
}

/// Returns the first of `BROWSERS` that is found in `PATH`.
fn browser() -> Option<PathBuf> {
    let directories: Vec<PathBuf> = std::env::split_paths(&std::env::var_os("PATH")?).collect();
    let found = |name: &&str| directories.iter().map(|directory| directory.join(name)).find(|path| path.is_file());
    BROWSERS.iter().find_map(found)
}

fn check_rendering(browser: &Path, scheme: &str) -> Result<()> {
    let directory = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("screenshot-{scheme}"));
    fs::create_dir_all(&directory)?;
    let (page, empty) = (directory.join("page.html"), directory.join("empty.html"));
    run(Command::new(env!("CARGO_BIN_EXE_dayfly"))
        .args(["experiment", "run", "gset", "--seconds", "8", "--quiet", "--html"])
        .arg(&page))?;
    // As a baseline, use the same page with an empty body.
    let html = fs::read_to_string(&page)?;
    let head = html.split_once("<body>").context("a page has a body")?.0;
    fs::write(&empty, format!("{head}<body></body></html>"))?;
    let (full, blank) = (screenshot(browser, &page, scheme)?, screenshot(browser, &empty, scheme)?);
    ensure!(
        full >= MIN_SIZE_RATIO * blank,
        "its picture has {full} bytes, that of an empty page {blank}: see {}",
        directory.display()
    );
    Ok(())
}

/// Takes a PNG screenshot of `page` and returns its size in bytes.
fn screenshot(browser: &Path, page: &Path, scheme: &str) -> Result<u64> {
    let picture = page.with_extension("png");
    // Remove the screenshot of an earlier run, if there is one.
    let _ = fs::remove_file(&picture);
    let scheme = if scheme == "dark" { 0 } else { 1 };
    run(Command::new(browser)
        // Many containers cannot create Chromium's sandbox, and the page is trusted. Name
        // resolution is disabled, because the page must be self-contained.
        .args(["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--hide-scrollbars"])
        .args(["--no-first-run", "--disable-extensions", "--host-resolver-rules=MAP * ~NOTFOUND"])
        .arg(format!("--user-data-dir={}", page.with_extension("profile").display()))
        .arg(format!("--blink-settings=preferredColorScheme={scheme}"))
        .arg("--window-size=1400,2600")
        .arg(format!("--screenshot={}", picture.display()))
        .arg(format!("file://{}", page.display())))?;
    let bytes = fs::read(&picture).with_context(|| picture.display().to_string())?;
    ensure!(bytes.starts_with(b"\x89PNG\r\n\x1a\n"), "{} is not a PNG", picture.display());
    Ok(bytes.len() as u64)
}

/// Runs `command`, and returns an error if it fails or exceeds `TIMEOUT`.
fn run(command: &mut Command) -> Result<()> {
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let began = Instant::now();
    while began.elapsed() < TIMEOUT {
        if let Some(status) = child.try_wait()? {
            ensure!(status.success(), "{command:?}: {status}");
            return Ok(());
        }
        sleep(Duration::from_millis(50));
    }
    child.kill()?;
    child.wait()?;
    bail!("{command:?} took longer than {TIMEOUT:?}")
}
