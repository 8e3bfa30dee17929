//! The text form in which HTTP headers cross `wit/runtime`. One string is cheaper to copy than a
//! list.

/// Parses `name: value` lines, and converts the names to lower case. Returns `None` if a line has
/// no colon.
pub fn parse_headers(block: &str) -> Option<Vec<(String, String)>> {
    let lines = block.lines().filter(|line| !line.is_empty()).map(|line| line.split_once(':'));
    lines.map(|line| line.map(|(name, value)| (name.to_ascii_lowercase(), value.trim_ascii().to_owned()))).collect()
}

/// Writes one `name: value` line per header.
pub fn format_headers(headers: &[(String, String)]) -> String {
    let mut block = String::with_capacity(headers.iter().map(|it| it.0.len() + it.1.len() + 3).sum());
    for (name, value) in headers {
        block.extend([name, ": ", value, "\n"]);
    }
    block
}
