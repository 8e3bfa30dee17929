//! The load generator: `wrk`, one thread of it.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

/// What is sent, and how the figures come back.
pub struct Script(PathBuf);

/// What `wrk` saw.
pub struct Seen {
    /// Answers a second.
    pub requests_a_second: f64,
    /// The median time from a request to its answer.
    pub latency_ms: f64,
    /// The processor time of the whole machine for each answer: of server, broker, clients and kernel.
    pub processor_us: f64,
}

const TELL: &str = "
function done(summary, latency, requests)
  local e = summary.errors
  local failed = e.connect + e.read + e.write + e.status + e.timeout
  io.write(string.format('told %d %d %d %d\\n', summary.requests, summary.duration, latency:percentile(50), failed))
end
";

impl Script {
    /// Increments, as this API has them.
    pub fn increments() -> Result<Self> {
        Self::write(
            "increments",
            "wrk.method = 'POST'\nwrk.headers['content-type'] = 'application/json'\nwrk.body = '{\"increment\":1}'\n",
        )
    }

    /// Plain GETs.
    pub fn gets() -> Result<Self> {
        Self::write("gets", "")
    }

    fn write(name: &str, head: &str) -> Result<Self> {
        let file = std::env::temp_dir().join(format!("dayfly-bench-{}-{name}.lua", std::process::id()));
        fs::write(&file, format!("{head}{TELL}")).with_context(|| file.display().to_string())?;
        Ok(Self(file))
    }

    /// Has so many clients ask for so many seconds.
    pub fn run(&self, url: &str, clients: u32, seconds: u32) -> Result<Seen> {
        let mut wrk = Command::new("wrk");
        wrk.args(["-t1", &format!("-c{clients}"), &format!("-d{seconds}s"), "-s"]).arg(&self.0).arg(url);
        let busy_before_us = busy_us()?;
        let output = wrk.output().context("wrk")?;
        let processor_us = busy_us()? - busy_before_us;
        let text = String::from_utf8_lossy(&output.stdout);
        let told =
            text.lines().find_map(|line| line.strip_prefix("told ")).with_context(|| format!("wrk {url}: {text}"))?;
        let numbers: Vec<f64> = told.split(' ').map(str::parse).collect::<Result<_, _>>()?;
        let [requests, duration_us, latency_us, failed] = numbers[..] else { bail!("wrk told {told}") };
        ensure!(failed == 0.0 && requests > 0.0, "{url}: {failed} of {requests} requests failed");
        Ok(Seen {
            requests_a_second: requests * 1e6 / duration_us,
            latency_ms: latency_us / 1e3,
            processor_us: processor_us / requests,
        })
    }
}

/// For how long all processors together have worked since the machine started.
fn busy_us() -> Result<f64> {
    /// Linux counts in hundredths of a second.
    const TICK_US: f64 = 10_000.0;
    let stat = fs::read_to_string("/proc/stat").context("/proc/stat")?;
    let ticks: Vec<f64> = stat.split_whitespace().skip(1).map_while(|field| field.parse().ok()).collect();
    let [user, nice, system, _idle, _iowait, irq, softirq, ..] = ticks[..] else {
        bail!("/proc/stat does not begin with the times of the processors");
    };
    Ok((user + nice + system + irq + softirq) * TICK_US)
}

impl Drop for Script {
    fn drop(&mut self) {
        // One that stays behind harms nobody.
        let _ = fs::remove_file(&self.0);
    }
}
