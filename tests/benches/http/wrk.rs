//! Generates HTTP load with single-threaded `wrk` and parses its results.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use dayfly_test_support::ScratchPath;

/// A temporary Lua script that makes `wrk` build requests and print its results.
pub struct WrkScript(ScratchPath);

/// The results of one `wrk` run.
pub struct WrkResults {
    /// Completed requests per second.
    pub requests_a_second: f64,
    /// Median response time in milliseconds.
    pub latency_ms: f64,
    /// CPU time per request in microseconds, for the whole machine: server, broker, clients and
    /// kernel.
    pub cpu_us: f64,
}

const PRINT_RESULTS: &str = "
function done(summary, latency, requests)
  local e = summary.errors
  local failed = e.connect + e.read + e.write + e.status + e.timeout
  io.write(string.format('result %d %d %d %d\\n', summary.requests, summary.duration, latency:percentile(50), failed))
end
";

/// Number of keys from which each request picks one at random.
pub const KEYS: u32 = 10_000;

const INCREMENT_HEAD: &str = r"content-type: application/json\r\ncontent-length: 15\r\n";
const INCREMENT_BODY: &str = r#"{"increment":1}"#;

/// Lua code that generates idempotency keys from a client id and a sequence number. A `wrk` script
/// cannot identify its connection, so it cycles through many more ids than there are connections,
/// to avoid two requests in flight with the same id. Sequence numbers start from the clock, so that
/// they keep increasing across runs.
const SEQUENCED_KEYS: &str = "
local sent, first = 0, os.time() % 1000000 * 1000
local function next_key()
  sent = sent + 1
  local scattered = sent % ids * 2654435761 % 2^32
  return string.format('dayfly-seq:%08x%016x:%d', scattered, sent % ids, first + math.floor(sent / ids))
end
";

impl WrkScript {
    /// Creates a script that sends increments without an idempotency key or a session token.
    pub fn increments() -> Result<Self> {
        Self::write("", "POST /v1/data/gcounter/", INCREMENT_HEAD, INCREMENT_BODY)
    }

    /// Creates a script that sends increments from `ids` client ids, with the default headers of
    /// the JavaScript and Python clients.
    pub fn default_client(token: &str, ids: u32) -> Result<Self> {
        let session = format!(r"prefer: wait=5\r\ndayfly-after: {token}\r\n");
        let headers = format!(r"{INCREMENT_HEAD}{session}idempotency-key: ' .. next_key() .. '\r\n");
        Self::write(&format!("local ids = {ids}{SEQUENCED_KEYS}"), "POST /v1/data/gcounter/", &headers, INCREMENT_BODY)
    }

    /// Creates a script that sends GET requests to `prefix` followed by a random key.
    pub fn gets(prefix: &str) -> Result<Self> {
        Self::write("", &format!("GET {prefix}"), "", "")
    }

    /// Writes the script file. `start`, `headers` and `body` are inserted into a single-quoted Lua
    /// string.
    fn write(definitions: &str, start: &str, headers: &str, body: &str) -> Result<Self> {
        let request = format!(
            r"'{start}key-' .. math.random(0, {KEYS} - 1) .. ' HTTP/1.1\r\nhost: localhost\r\n{headers}\r\n{body}'"
        );
        let (file, text) = (
            ScratchPath::new("requests.lua"),
            format!("{definitions}function request() return {request} end{PRINT_RESULTS}"),
        );
        fs::write(&file, text).with_context(|| file.display().to_string())?;
        Ok(Self(file))
    }

    /// Runs the script against `url` with `clients` connections for `seconds` seconds.
    pub fn run(&self, url: &str, clients: u32, seconds: u32) -> Result<WrkResults> {
        let mut wrk = Command::new("wrk");
        wrk.args(["-t1", &format!("-c{clients}"), &format!("-d{seconds}s"), "-s"]).arg(&*self.0).arg(url);
        let busy_before_us = busy_us()?;
        let output = wrk.output().context("wrk")?;
        let cpu_us = busy_us()? - busy_before_us;
        let text = String::from_utf8_lossy(&output.stdout);
        let summary =
            text.lines().find_map(|line| line.strip_prefix("result ")).with_context(|| format!("wrk {url}: {text}"))?;
        let numbers: Vec<f64> = summary.split(' ').map(str::parse).collect::<Result<_, _>>()?;
        let [requests, duration_us, latency_us, failed] = numbers[..] else {
            bail!("unexpected wrk output: {summary}")
        };
        ensure!(failed == 0.0 && requests > 0.0, "{url}: {failed} of {requests} requests failed");
        Ok(WrkResults {
            requests_a_second: requests * 1e6 / duration_us,
            latency_ms: latency_us / 1e3,
            cpu_us: cpu_us / requests,
        })
    }
}

/// Returns the busy time of all CPUs since boot, in microseconds.
fn busy_us() -> Result<f64> {
    /// `/proc/stat` counts in hundredths of a second.
    const TICK_US: f64 = 10_000.0;
    let stat = fs::read_to_string("/proc/stat").context("/proc/stat")?;
    let ticks: Vec<f64> = stat.split_whitespace().skip(1).map_while(|field| field.parse().ok()).collect();
    let [user, nice, system, _idle, _iowait, irq, softirq, ..] = ticks[..] else {
        bail!("/proc/stat does not begin with the CPU times");
    };
    Ok((user + nice + system + irq + softirq) * TICK_US)
}
