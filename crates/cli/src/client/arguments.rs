//! Command-line arguments and value parsers shared by the client commands.

use std::time::Duration;

use clap::Args;
use dayfly_common::http::confirm::LEVELS;

use super::access::AccessArgs;
use super::url;

/// Connection options: the cluster's URL, the target replica, the timeout and credentials.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Cluster")]
pub struct ClusterArgs {
    /// Base URL of the cluster (http:// or https://)
    #[arg(long, env = "DAYFLY_URL", hide_env_values = true, value_name = "URL", default_value = url::DEFAULT_URL)]
    pub url: String,

    /// Send requests only to this replica (`dayfly members` lists the names)
    #[arg(long, value_name = "NAME")]
    pub replica: Option<String>,

    /// Response timeout in seconds (0.1 to 3600)
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = seconds)]
    pub timeout: Duration,

    #[command(flatten)]
    pub access: AccessArgs,
}

/// Connection options, plus a session token whose writes the responding replica must have seen.
#[derive(Clone, Debug, Args)]
pub struct RequestArgs {
    /// Require a replica that has seen the writes of this session token (from `update
    /// --show-context`)
    #[arg(long, value_name = "TOKEN", value_parser = token)]
    pub after: Option<String>,

    /// Make each read return every write that was acknowledged anywhere before it
    #[arg(long)]
    pub fresh: bool,

    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// Options for the confirmation and the session token of a write.
#[derive(Clone, Debug, Default, Args)]
pub struct ContextArgs {
    /// Session token of your earlier writes, to merge into the token of this write
    #[arg(long, value_name = "TOKEN", value_parser = token)]
    pub context: Option<String>,

    /// Print the session token of this write, merged with --context, for use with --after
    #[arg(long)]
    pub show_context: bool,

    /// What the write waits for; best-effort waits briefly for the broker, and succeeds without it
    /// too [default: the server's setting]
    #[arg(long, value_name = "WHEN", value_parser = LEVELS)]
    pub confirm: Option<String>,
}

pub fn seconds(text: &str) -> Result<Duration, String> {
    match text.parse::<f64>() {
        Ok(seconds) if (0.1..=3600.0).contains(&seconds) => Ok(Duration::from_secs_f64(seconds)),
        _ => Err("expected a number of seconds from 0.1 to 3600".to_owned()),
    }
}

/// Parses a duration between one second and one year: a number with an optional `s`, `m` or `h`
/// suffix, in seconds by default.
pub fn duration(text: &str) -> Result<Duration, String> {
    let (number, unit_s) = match text.chars().last() {
        Some('s') => (&text[..text.len() - 1], 1.0),
        Some('m') => (&text[..text.len() - 1], 60.0),
        Some('h') => (&text[..text.len() - 1], 3_600.0),
        _ => (text, 1.0),
    };
    match number.parse::<f64>().map(|number| number * unit_s) {
        Ok(seconds) if (1.0..=31_536_000.0).contains(&seconds) => Ok(Duration::from_secs_f64(seconds)),
        _ => Err("expected a duration such as 90s, 10m or 2h, between one second and one year".to_owned()),
    }
}

/// Checks that a session token is a valid header value. Its content is opaque to the client.
fn token(text: &str) -> Result<String, String> {
    let fits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
    if fits { Ok(text.to_owned()) } else { Err("expected a session token, as printed by --show-context".to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_must_be_in_range() {
        assert_eq!(seconds("0.5"), Ok(Duration::from_millis(500)));
        for wrong in ["0", "-1", "0.01", "3601", "inf", "NaN", "1s", ""] {
            assert!(seconds(wrong).is_err(), "{wrong}");
        }
    }
}
