//! Moves a name that a proxy could alter from the path of a request to its query string.

/// Returns the query form of a path with an optional query, or `None` if it is safe as it is.
pub fn query_form(target: &str) -> Option<String> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let (parent, name) = path.rsplit_once('/')?;
    // `:` and `@` are common in keys, and decoding them is harmless.
    if !name.replace("%3A", "").replace("%40", "").contains('%') {
        return None;
    }
    let named = match parent {
        "/v1/views" => format!("/v1/view?name={name}"),
        "/v1/triggers" => format!("/v1/trigger?name={name}"),
        _ => format!("/v1/data/{}?key={name}", parent.strip_prefix("/v1/data/")?),
    };
    Some(if query.is_empty() { named } else { format!("{named}&{query}") })
}
