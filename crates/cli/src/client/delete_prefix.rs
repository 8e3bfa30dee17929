//! `dayfly delete --prefix`, which lists keys page by page and deletes them in batches.

use std::io::{self, Write};

use anyhow::Context;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::arguments::{ContextArgs, RequestArgs};
use super::job::{JobClient, parsed};
use super::text::{counted, escaped, printable};
use super::{Failure, path};
use crate::progress::ProgressReporter;

#[derive(Deserialize)]
struct DeletionPage {
    keys: Vec<DeletionKey>,
    next: Option<String>,
}

#[derive(Deserialize, Serialize)]
struct DeletionKey {
    key: String,
    #[serde(rename = "type")]
    type_name: String,
}

/// Rejects an empty prefix, which usually comes from an unset shell variable.
pub fn non_empty(text: &str) -> Result<String, String> {
    if text.is_empty() { Err("an empty prefix would delete every key".to_owned()) } else { Ok(text.to_owned()) }
}

/// Prints the keys that [`run`] would delete.
pub fn dry_run(prefix: &str, request: &RequestArgs, json: bool) -> anyhow::Result<()> {
    let (mut out, mut count) = (io::stdout().lock(), 0);
    for_each_page(&mut JobClient::new(request)?, prefix, |_, keys| {
        count += keys.len() as u64;
        Ok(keys.iter().try_for_each(|key| match json {
            true => writeln!(out, "{}", escaped(&json!(key).to_string())),
            false => writeln!(out, "{} {}", printable(&key.type_name), printable(&key.key)),
        })?)
    })?;
    if !json {
        writeln!(out, "would delete {}", counted(count, "key"))?;
    }
    Ok(())
}

/// Deletes all keys that start with `prefix`.
pub fn run(prefix: &str, request: &RequestArgs, session: &ContextArgs, json: bool) -> anyhow::Result<()> {
    let (mut client, mut count) = (JobClient::new(request)?, 0);
    client.context.clone_from(&session.context);
    client.confirm.clone_from(&session.confirm);
    let progress = ProgressReporter::begin(json, None, "{spinner} {msg}");
    let outcome = for_each_page(&mut client, prefix, |client, keys| {
        delete(client, keys, &mut count)?;
        progress.update(count, || format!("deleted {}", counted(count, "key")));
        Ok(())
    });
    progress.end();
    outcome.with_context(|| format!("stopped after deleting {}", counted(count, "key")))?;
    let (mut out, context) = (io::stdout().lock(), client.context.filter(|_| session.show_context));
    if json {
        let mut result = json!({"prefix": prefix, "deleted": count});
        if let Some(context) = context {
            result["context"] = context.into();
        }
        return Ok(writeln!(out, "{}", escaped(&result.to_string()))?);
    }
    writeln!(out, "deleted {}", counted(count, "key"))?;
    Ok(context.map_or(Ok(()), |context| writeln!(out, "dayfly-context: {context}"))?)
}

fn for_each_page(
    client: &mut JobClient,
    prefix: &str,
    mut visit: impl FnMut(&mut JobClient, &[DeletionKey]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut after = None;
    loop {
        let query = [("prefix", Some(prefix.to_owned())), ("limit", Some("1000".to_owned())), ("after", after)];
        let page: DeletionPage = parsed(&client.read("GET", &path::with_query("/v1/keys", &query), None)?)?;
        if page.keys.iter().any(|listed| !listed.key.starts_with(prefix)) {
            let reason = "the listing has keys without the prefix; a proxy may be dropping the query string";
            return Err(Failure::InvalidResponse(reason.to_owned()).into());
        }
        if !page.keys.is_empty() {
            visit(client, &page.keys)?;
        }
        after = page.next;
        if after.is_none() {
            return Ok(());
        }
    }
}

fn delete(client: &mut JobClient, keys: &[DeletionKey], count: &mut u64) -> Result<(), Failure> {
    let batch: Value = keys.iter().map(|it| json!({"type": it.type_name, "key": it.key, "delete": true})).collect();
    match client.write("POST", "/v1/batch", Some(&batch.to_string())) {
        Err(Failure::Rejected(error)) if error.status == 413 => match keys {
            // Unlike a batch, a `DELETE` may span several frames.
            [large] => client.write("DELETE", &path::data(&large.type_name, &large.key), None)?,
            _ => return keys.chunks(keys.len().div_ceil(2)).try_for_each(|half| delete(client, half, count)),
        },
        outcome => outcome?,
    };
    *count += keys.len() as u64;
    Ok(())
}
