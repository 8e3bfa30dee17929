//! The `define` and `delete` subcommands shared by `dayfly view` and `dayfly trigger`.

use std::io;

use clap::Args;
use serde::Deserialize;
use serde_json::json;

use super::data::{WriteArgs, key_name};
use super::exact::JsonFields;
use super::other_types::{TypedKey, WrittenKeys};
use super::{Failure, path};

#[derive(Debug, Args)]
pub struct NameArgs {
    /// Name, 1 to 1,024 bytes of text
    #[arg(value_parser = key_name)]
    name: String,
}

#[derive(Debug, Args)]
pub struct DefineArgs {
    #[command(flatten)]
    named: NameArgs,

    /// The definition as a JSON object, or `-` to read it from standard input
    #[arg(value_name = "JSON")]
    definition: String,

    #[command(flatten)]
    write: WriteArgs,
}

#[derive(Debug, Args)]
pub struct RemoveArgs {
    #[command(flatten)]
    named: NameArgs,
    #[command(flatten)]
    write: WriteArgs,
}

impl NameArgs {
    /// Returns the API path of this view or trigger. `kind` is `"view"` or `"trigger"`.
    pub fn path(&self, kind: &str) -> String {
        format!("/v1/{kind}s/{}", path::segment(&self.name))
    }
}

/// The keys that a trigger will write. A view has none.
#[derive(Default, Deserialize)]
struct DefinedWrites {
    write: Vec<TypedKey>,
}

pub fn define(kind: &str, DefineArgs { named, definition, write }: &DefineArgs) -> anyhow::Result<()> {
    let read_error = |error| Failure::Usage(format!("cannot read standard input: {error}"));
    let definition = match definition.as_str() {
        "-" => io::read_to_string(io::stdin()).map_err(read_error)?,
        given => given.to_owned(),
    };
    if let Err(error) = serde_json::from_str::<JsonFields<'_>>(&definition) {
        let reason = if error.is_data() { String::new() } else { format!(": {error}") };
        return Err(Failure::Usage(format!("the definition is not a JSON object{reason}")).into());
    }
    write.change("PUT", &named.path(kind), Some(&definition), &json!({kind: named.name, "defined": true}))?;
    let mut written = WrittenKeys::default();
    for key in serde_json::from_str::<DefinedWrites>(&definition).unwrap_or_default().write {
        written.add(key);
    }
    write.warn_of_other_types(&written)
}

pub fn delete(kind: &str, RemoveArgs { named, write }: &RemoveArgs) -> anyhow::Result<()> {
    write.change("DELETE", &named.path(kind), None, &json!({kind: named.name, "deleted": true}))
}
