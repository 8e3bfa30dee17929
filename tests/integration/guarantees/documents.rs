//! Extracts the guarantees from the documents. A sentence or table row names its id in a comment,
//! as in `Bodies are JSON<!--json-bodies-->.` Adjacent sentences may share an id. Routes, headers,
//! error codes and WIT items are identified by their names. A sentence that elaborates on a route,
//! header or status uses that name as its id, as in `<!--dayfly-after-->`, and shares its proofs.

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow, bail, ensure};
use wit_parser::{Resolve, SourceMap, TypeDefKind};

use crate::markdown::{MarkdownBlock, blocks, code, only_table, pieces, section, sentences, titles};

/// Header row of the table in `docs/reference/guarantees.md` that lists which events a write
/// survives.
const SURVIVES_HEAD: [&str; 2] = ["event", "outcome for an acknowledged write"];

/// Title of the section that contains the durability table.
const SURVIVES_TITLE: &str = "What a write survives";

/// The expected sections of `docs/reference/http-api.md`. A new section must be added to the
/// parser.
const HTTP_TITLES: [&str; 6] = ["Keys and types", "Requests", "Headers", "Large values", "Waiting", "Errors"];

/// The last section of the HTTP API page. It differs between hosts, so no guarantees are extracted
/// from it.
const HOST_ROUTES_TITLE: &str = "Host routes";

/// Header row of the error table in the HTTP API page.
const ERRORS_HEAD: [&str; 3] = ["status", "code", "meaning"];

/// Words that are recognized as the unit of a numeric limit.
const UNITS: [&str; 8] = ["bytes", "KiB", "MiB", "deep", "operations", "fields", "writers", "writes"];

/// A group of guarantees from one document.
#[derive(Debug)]
pub struct Chapter {
    /// The heading of this group in the generated report.
    pub title: &'static str,
    /// The ids of the guarantees, in document order.
    pub guarantees: Vec<String>,
}

/// Extracts the guarantees from `docs/reference/guarantees.md`.
pub fn guarantees(document: &str) -> Result<Vec<Chapter>> {
    let survives = blocks(section(document, Some(SURVIVES_TITLE))?)?;
    let mut guarantees = Vec::new();
    for row in only_table(&survives, &SURVIVES_HEAD)? {
        guarantees.push(format!("survives: {}", split_id(&row[0])?.0));
    }
    for sentence in statements(&survives) {
        guarantees.push(format!("says: {}", split_id(&sentence)?.0));
    }
    guarantees.dedup();
    let types = blocks(section(document, Some("Types"))?)?;
    let mut concurrent = Vec::new();
    for row in only_table(&types, &["type", "operations", "concurrent writes"])? {
        concurrent.extend(code(&row[0])?.iter().map(|name| format!("concurrent: {name}")));
    }
    let chapters = vec![
        Chapter { title: "docs/reference/guarantees.md, what a write survives", guarantees },
        Chapter { title: "docs/reference/guarantees.md, concurrent writes by type", guarantees: concurrent },
    ];
    checked(chapters)
}

/// Extracts the guarantees from `docs/reference/http-api.md`.
pub fn http_api(document: &str) -> Result<Vec<Chapter>> {
    let expected = [&HTTP_TITLES[..], &[HOST_ROUTES_TITLE]].concat();
    ensure!(titles(document) == expected, "expected the sections {expected:?}, found {:?}", titles(document));
    let part = |title| blocks(section(document, title)?).with_context(|| format!("in {title:?}"));
    let [types, requests, headers, large, waiting, errors] = HTTP_TITLES.map(|title| part(Some(title)));
    let [types, requests, headers, large, waiting, errors] = [types?, requests?, headers?, large?, waiting?, errors?];
    let codes = error_codes(&errors)?;
    let mut says = Vec::new();
    let mut bounds = Vec::new();
    let is_status =
        |text: &str| ["200", "204", "304"].contains(&text) || codes.iter().any(|(status, _)| status == text);
    let request_rows = only_table(&requests, &["request", "response"])?;
    let header_rows = only_table(&headers, &["header", "on", "meaning"])?;
    let error_rows = only_table(&errors, &ERRORS_HEAD)?;
    let named = |row: &Vec<String>| Ok::<_, anyhow::Error>((first_code(&row[0])?, row[1..].join(" ")));
    let mut cells: Vec<(String, String)> = request_rows.iter().map(named).collect::<Result<_>>()?;
    cells.iter_mut().for_each(|(name, _)| *name = name.split('?').next().unwrap_or_default().to_owned());
    let header_cells: Vec<(String, String)> = header_rows.iter().map(named).collect::<Result<_>>()?;
    cells.extend(header_cells.into_iter().map(|(name, text)| (header_name(&name), text)));
    cells.extend(error_rows.iter().map(|row| (row[0].clone(), row[1..].join(" "))));
    for sentence in [&part(None)?, &types, &requests, &headers, &large, &waiting, &errors]
        .into_iter()
        .flat_map(|part| statements(part))
    {
        let (place, sentence) = split_id(&sentence)?;
        if !cells.iter().any(|(name, _)| name == place) {
            says.push(format!("says: {place}"));
        }
        bounds.extend(limits(&sentence, is_status)?.iter().map(|number| format!("bound: {place}: {number}")));
    }
    says.dedup();
    for (place, text) in &cells {
        bounds.extend(limits(text, is_status)?.iter().map(|number| format!("bound: {place}: {number}")));
    }
    let headers = header_rows.iter().map(|row| Ok(format!("header: {}", header_name(&first_code(&row[0])?))));
    let errors = codes.iter().map(|(status, code)| format!("error: {status} {code}")).collect();
    let chapters = vec![
        Chapter { title: "docs/reference/http-api.md, operations of each type", guarantees: operations(&types)? },
        Chapter { title: "docs/reference/http-api.md, requests", guarantees: request_guarantees(&request_rows)? },
        Chapter { title: "docs/reference/http-api.md, headers", guarantees: headers.collect::<Result<_>>()? },
        Chapter { title: "docs/reference/http-api.md, errors", guarantees: errors },
        Chapter { title: "docs/reference/http-api.md, bounds", guarantees: bounds },
        Chapter { title: "docs/reference/http-api.md, sentence by sentence", guarantees: says },
    ];
    checked(chapters)
}

/// Returns every (status, error code) pair in `docs/reference/http-api.md`, in document order.
pub fn codes(document: &str) -> Result<Vec<(String, String)>> {
    error_codes(&blocks(section(document, Some("Errors"))?)?)
}

/// Extracts one guarantee for each function, record field, and variant or enum case in the WIT
/// files.
pub fn wit(files: &[(String, String)]) -> Result<Vec<Chapter>> {
    let mut resolve = Resolve::default();
    let mut sources = SourceMap::default();
    for (name, text) in files {
        sources.push_str(name, text);
    }
    let parsed = sources.parse().map_err(|(_, error)| anyhow!("{error:#}"))?;
    resolve.push_group(parsed)?;
    let mut guarantees = Vec::new();
    for (_, interface) in &resolve.interfaces {
        let name = interface.name.as_deref().context("an interface without name")?;
        guarantees.extend(interface.functions.keys().map(|function| format!("wit: {name}.{function}")));
        for (name, id) in &interface.types {
            let parts: Vec<&str> = match &resolve.types[*id].kind {
                TypeDefKind::Record(record) => record.fields.iter().map(|field| field.name.as_str()).collect(),
                TypeDefKind::Variant(variant) => variant.cases.iter().map(|case| case.name.as_str()).collect(),
                TypeDefKind::Enum(cases) => cases.cases.iter().map(|case| case.name.as_str()).collect(),
                TypeDefKind::Type(_) => Vec::new(),
                other => bail!("wit/ has a {} now, {name}: define which guarantees it makes", other.as_str()),
            };
            guarantees.extend(parts.iter().map(|part| format!("wit: {name}.{part}")));
        }
    }
    ensure!(!guarantees.is_empty(), "wit/ has nothing in it");
    checked(vec![Chapter { title: "wit/*.wit, functions, fields and cases", guarantees }])
}

/// Returns `chapters` after checking that none is empty and that all ids are unique.
fn checked(chapters: Vec<Chapter>) -> Result<Vec<Chapter>> {
    let mut seen = BTreeSet::new();
    for chapter in &chapters {
        ensure!(!chapter.guarantees.is_empty(), "no guarantee in {}", chapter.title);
        for id in &chapter.guarantees {
            ensure!(seen.insert(id), "two guarantees have the id {id:?}");
        }
    }
    Ok(chapters)
}

fn statements(blocks: &[MarkdownBlock]) -> Vec<String> {
    let texts = blocks.iter().filter_map(|block| if let MarkdownBlock::Text(text) = block { Some(text) } else { None });
    texts.flat_map(|text| sentences(text)).collect()
}

/// Splits a sentence or cell into its id and the remaining text.
fn split_id(text: &str) -> Result<(&str, String)> {
    let parts = text.split_once("<!--").and_then(|(before, rest)| Some((before, rest.split_once("-->")?)));
    let (before, (id, after)) = parts.with_context(|| format!("add an <!--id--> before the end of {text:?}"))?;
    ensure!(!after.contains("<!--"), "more than one id in {text:?}");
    Ok((id, [before, after].concat()))
}

fn first_code(text: &str) -> Result<String> {
    code(text)?.into_iter().next().with_context(|| format!("no code in {text:?}"))
}

fn header_name(text: &str) -> String {
    text.split(':').next().unwrap_or_default().to_owned()
}

/// Returns the operation name from JSON such as `{"increment": n}`.
fn operation_name(text: &str) -> Option<&str> {
    let (name, rest) = text.strip_prefix("{\"")?.split_once('"')?;
    rest.starts_with(':').then_some(name)
}

fn operations(blocks: &[MarkdownBlock]) -> Result<Vec<String>> {
    let mut guarantees = Vec::new();
    for row in only_table(blocks, &["type", "operations", "value", "meaning"])? {
        for name in code(&row[0])? {
            for operation in code(&row[1])? {
                let operation = operation_name(&operation).with_context(|| format!("no operation: {operation}"))?;
                guarantees.push(format!("operation: {name} {operation}"));
            }
        }
    }
    Ok(guarantees)
}

/// Returns guarantee ids for each route, its query parameters, its extra operations, and the
/// headers that its response column mentions.
fn request_guarantees(rows: &[Vec<String>]) -> Result<Vec<String>> {
    let mut guarantees = Vec::new();
    for row in rows {
        let request = first_code(&row[0])?;
        let (method, target) = request.split_once(' ').with_context(|| format!("no request: {request}"))?;
        ensure!(method.bytes().all(|byte| byte.is_ascii_uppercase()) && target.starts_with("/v1/"), "{request}?");
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let request = format!("request: {method} {path}");
        guarantees.push(request.clone());
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            let name = parameter.strip_suffix('=').with_context(|| format!("no parameter: {parameter}"))?;
            guarantees.push(format!("{request}?{name}"));
        }
        for operation in code(&row[0])?.iter().skip(1).filter_map(|code| operation_name(code)) {
            guarantees.push(format!("{request} with {operation}"));
        }
        let is_header = |text: &String| {
            text.split_once(": ").is_some_and(|(name, _)| name.bytes().all(|byte| byte.is_ascii_lowercase()))
        };
        guarantees.extend(
            code(&row[1])?
                .iter()
                .filter(|code| is_header(code))
                .map(|code| format!("{request} with {}", header_name(code))),
        );
    }
    Ok(guarantees)
}

/// Parses the error table into (status, code) pairs. Inline code in parentheses is explanatory and
/// is skipped.
fn error_codes(blocks: &[MarkdownBlock]) -> Result<Vec<(String, String)>> {
    let mut codes = Vec::new();
    for row in only_table(blocks, &ERRORS_HEAD)? {
        ensure!(row[0].len() == 3 && row[0].bytes().all(|byte| byte.is_ascii_digit()), "{:?} is not a status", row[0]);
        let is_code = |text: &str| text.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
        let pieces = pieces(&row[1])?.into_iter().filter(|(is_marked, depth, _)| *is_marked && *depth == 0);
        let found: Vec<_> = pieces.filter(|(_, _, text)| is_code(text)).collect();
        ensure!(!found.is_empty(), "{} has no code", row[0]);
        codes.extend(found.into_iter().map(|(_, _, text)| (row[0].clone(), text)));
    }
    Ok(codes)
}

/// Extracts the numeric limits and ranges in `text`, with their units. Skips status codes, years
/// and RFC numbers.
fn limits(text: &str, is_status: impl Fn(&str) -> bool) -> Result<Vec<String>> {
    // Replace inline code with a placeholder that is neither a word nor a number.
    let plain = pieces(text)?.into_iter().map(|(is_code, _, part)| if is_code { "`".to_owned() } else { part });
    let plain: String = plain.collect();
    let raw: Vec<&str> = plain.split_whitespace().collect();
    let mark = |c: char| "(),.;:`*".contains(c);
    let tokens: Vec<&str> = raw.iter().map(|word| word.trim_matches(mark)).collect();
    let ends = |at: usize| raw.get(at).is_none_or(|word| word.ends_with(mark));
    let mut found = Vec::new();
    let mut at = 0;
    while at < tokens.len() {
        let follows = ["RFC", "since"].iter().any(|word| at > 0 && tokens[at - 1] == *word);
        if follows || !is_number(tokens[at]) {
            at += 1;
            continue;
        }
        let (mut phrase, mut end) = number_at(&tokens, at, ends);
        if !ends(end) && tokens.get(end + 1).is_some_and(|word| ["to", "…"].contains(word)) {
            let to = tokens.get(end + 2).filter(|word| is_number(word));
            to.with_context(|| format!("a range without end: {phrase} {}", tokens[end + 1]))?;
            let (last, last_at) = number_at(&tokens, end + 2, ends);
            phrase = format!("{phrase} {} {last}", tokens[end + 1]);
            end = last_at;
        }
        let next =
            |ahead: usize| if ends(end + ahead - 1) { "" } else { tokens.get(end + ahead).copied().unwrap_or("") };
        if UNITS.contains(&next(1)) {
            phrase = format!("{phrase} {}", next(1));
        } else if next(1) == "if" && next(2) == "absent" {
            phrase.push_str(" if absent");
        }
        if !is_status(&phrase) {
            found.push(phrase);
        }
        at = end + 1;
    }
    Ok(found)
}

/// Parses a number or an expression such as `2^64 − 1`, and returns it with the index of its last
/// token.
fn number_at(tokens: &[&str], at: usize, ends: impl Fn(usize) -> bool) -> (String, usize) {
    let is_less =
        !ends(at) && tokens.get(at + 1) == Some(&"−") && tokens.get(at + 2).is_some_and(|word| is_number(word));
    if is_less { (format!("{} − {}", tokens[at], tokens[at + 2]), at + 2) } else { (tokens[at].to_owned(), at) }
}

fn is_number(word: &str) -> bool {
    let digits = word.strip_prefix('−').unwrap_or(word);
    digits.starts_with(|c: char| c.is_ascii_digit()) && digits.chars().all(|c| c.is_ascii_digit() || ",^.".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(text: &str) -> Vec<String> {
        limits(text, |text| text == "404").expect("the input is valid")
    }

    #[test]
    fn limits_are_extracted_with_their_units() {
        assert_eq!(found("a name of 1 to 1,024 bytes once decoded"), ["1 to 1,024 bytes"]);
        assert_eq!(found("leaves −2^63 … 2^63 − 1 (a `gcounter`: 0 … 2^64 − 1)"), ["−2^63 … 2^63 − 1", "0 … 2^64 − 1"]);
        assert_eq!(found("from 0 to 2^64 − 1; 0 is accepted"), ["0 to 2^64 − 1", "0"]);
        assert_eq!(found("`limit` 1 to 1,000, 100 if absent"), ["1 to 1,000", "100 if absent"]);
        assert_eq!(found("else 404 `no_such_key` (RFC 7240), since 1970, UTF-8, `12 bytes`"), [""; 0]);
        assert_eq!(found("(10,000 writes or 4 MiB unsettled)"), ["10,000 writes", "4 MiB"]);
        assert!(limits("1 to many", |_| false).is_err());
    }

    const HTTP: &str = "# The API\n\nJSON only<!--json-->.\n\n## Keys and types\n\n\
        | type | operations | value | meaning |\n|---|---|---|---|\n| `gset`, `orset` | `{\"add\": [v]}` | x | y |\n\n\
        - `n` is at most 7 bytes<!--size-->. It is nice to have<!--nice-->.\n\n## Requests\n\n\
        | request | response |\n|---|---|\n| `GET /v1/keys?prefix=&limit=` | `limit` 1 to 9, else 400 |\n\
        | `POST /v1/x` `[…]`; may be `{\"delete\": true}` | with `prefer: return=minimal` 204 |\n\n\
        ## Headers\n\n| header | on | meaning |\n|---|---|---|\n| `dayfly-x: TOKEN` | all | at most 16 writers |\n\n\
        It has at most 9 bytes<!--dayfly-x-->.\n\n\
        ## Large values\n\n## Waiting\n\nSomebody waits for it<!--wait-->. It may take long<!--wait-->.\n\n## Errors\n\n\
        | status | code | meaning |\n|---|---|---|\n| 400 | `bad` (with `allow`), `worse` with `retry-after: 1` | over 2 KiB |\n\n\
        ## Host routes\n\nThis needs no id.\n";

    #[test]
    fn api_page_is_parsed() {
        let chapters = http_api(HTTP).expect("the input is valid");
        let all: Vec<_> = chapters.iter().flat_map(|chapter| &chapter.guarantees).map(String::as_str).collect();
        let expected = [
            "operation: gset add",
            "operation: orset add",
            "request: GET /v1/keys",
            "request: GET /v1/keys?prefix",
            "request: GET /v1/keys?limit",
            "request: POST /v1/x",
            "request: POST /v1/x with delete",
            "request: POST /v1/x with prefer",
            "header: dayfly-x",
            "error: 400 bad",
            "error: 400 worse",
            "bound: size: 7 bytes",
            "bound: dayfly-x: 9 bytes",
            "bound: GET /v1/keys: 1 to 9",
            "bound: dayfly-x: 16 writers",
            "bound: 400: 2 KiB",
            "says: json",
            "says: size",
            "says: nice",
            "says: wait",
        ];
        assert_eq!(all, expected);
    }

    #[test]
    fn malformed_api_page_is_an_error() {
        let changed = |from: &str, to: &str| {
            assert!(HTTP.contains(from), "{from}");
            http_api(&HTTP.replace(from, to))
        };
        assert!(changed("## Headers", "## Heads").is_err(), "another section");
        assert!(changed("| status | code |", "| status | codes |").is_err(), "another table");
        assert!(changed("`{\"add\": [v]}`", "add").is_err(), "a type without operation");
        assert!(changed("`bad` (with `allow`), `worse` with", "bad with").is_err(), "a status without code");
        assert!(changed("- `n`", "* `n`").is_err(), "another list");
        assert!(changed("<!--nice-->", "<!--json-->").is_err(), "a duplicate id");
        assert!(changed("<!--nice-->", "").is_err(), "a sentence without an id");
    }

    #[test]
    fn guarantee_ids_come_from_the_page() {
        let document = "# D\n\n## What a write survives\n\nIt lasts for long<!--lasts-->.\n\n\
            | event | outcome for an acknowledged write |\n|---|---|\n| `kill` comes<!--kill--> | survives |\n\n\
            ## Types\n\n| type | operations | concurrent writes |\n|---|---|---|\n| `a`, `b` | x | y |\n";
        let chapters = guarantees(document).expect("the input is valid");
        assert_eq!(chapters[0].guarantees, ["survives: kill", "says: lasts"]);
        assert_eq!(chapters[1].guarantees, ["concurrent: a", "concurrent: b"]);
        assert!(guarantees(&document.replace("| event |", "| cause |")).is_err());
    }

    #[test]
    fn interfaces_are_read() {
        let text = "package a:b;\ninterface c { record r { x: u8 }\nenum e { f }\nvariant v { g(u8) }\ntype t = u8;\n\
            h: func(); }";
        let chapters = wit(&[("a.wit".to_owned(), text.to_owned())]).expect("the input is valid");
        assert_eq!(chapters[0].guarantees, ["wit: c.h", "wit: r.x", "wit: e.f", "wit: v.g"]);
        let resource = text.replace("type t = u8;", "resource t;");
        assert!(wit(&[("a.wit".to_owned(), resource)]).is_err(), "something that is not understood");
        assert!(wit(&[("a.wit".to_owned(), "interface {".to_owned())]).is_err());
    }
}
