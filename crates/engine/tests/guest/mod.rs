//! WebAssembly components for the engine tests: the real replica, a guest that misbehaves
//! (`hostile.wat`), and a guest that counts replayed broker log messages (`scribe.wat`).

use std::path::Path;

use dayfly_engine::contract::Config;
use wit_component::{ComponentEncoder, StringEncoding, embed_component_metadata};
use wit_parser::abi::{AbiVariant, WasmType};
use wit_parser::{Resolve, WorldId, WorldItem};

/// The address of memory that neither guest writes to.
const ZEROED_AT: u32 = 1_800;
/// WIT for the only interface that the test guests may import.
const RANDOM_WIT: &str =
    "package wasi:random@0.2.0; interface random { get-random-bytes: func(len: u64) -> list<u8>; }";
const HOSTILE_WIT: &str = "package test:hostile;
world hostile { import wasi:random/random@0.2.0; include dayfly:replica/replica@0.1.0; }";

/// Builds the component for `hostile.wat`, whose exports trap, loop or return invalid data.
pub fn hostile_component() -> Vec<u8> {
    component(include_str!("hostile.wat"))
}

/// Builds the component for `scribe.wat`, which counts the broker log messages that it receives.
pub fn log_counter_component() -> Vec<u8> {
    component(include_str!("scribe.wat"))
}

fn component(text: &str) -> Vec<u8> {
    let mut resolve = Resolve::default();
    let wit = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../wit");
    resolve.push_path(wit).expect("wit/ is a package");
    resolve.push_str("random.wit", RANDOM_WIT).expect("it is WIT");
    let package = resolve.push_str("hostile.wit", HOSTILE_WIT).expect("it is WIT");
    let world = resolve.select_world(&[package], Some("hostile")).expect("it has that world");
    let fields = text.trim_end().strip_suffix(')').expect("the text is a module");
    let mut module = wat::parse_str(format!("{fields}{})", stubs(&resolve, world, text))).expect("it is a module");
    embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8, false)
        .expect("the module takes its metadata");
    let mut encoder = ComponentEncoder::default();
    encoder.validate(true);
    encoder.module(&module).expect("the module fits its world").encode().expect("a component")
}

/// Returns a function for each export of `world` that the module in `text` lacks. It returns zero,
/// or a pointer to zeroed memory, which decodes as an empty result of any call.
fn stubs(resolve: &Resolve, world: WorldId, text: &str) -> String {
    let core_type = |of: &WasmType| if *of == WasmType::I64 { " i64" } else { " i32" };
    let mut stubs = String::new();
    for (key, item) in &resolve.worlds[world].exports {
        let WorldItem::Interface { id, .. } = item else { continue };
        for function in resolve.interfaces[*id].functions.values() {
            let export = format!("(export \"{}#{}\")", resolve.name_world_key(key), function.name);
            if text.contains(&export) {
                continue;
            }
            let signature = resolve.wasm_signature(world, AbiVariant::GuestExport, function);
            let parameters: String = signature.params.iter().map(core_type).collect();
            let value = if signature.retptr { ZEROED_AT } else { 0 };
            let body = signature.results.first().map(core_type).map(|it| format!("(result{it}){it}.const {value}"));
            stubs += &format!("\n(func {export} (param{parameters}) {})", body.unwrap_or_default());
        }
    }
    stubs
}

/// Returns the real replica component.
pub fn replica_component() -> Vec<u8> {
    dayfly_embed::COMPONENT.to_vec()
}

/// Returns the default configuration for replica `name` in `cluster`.
pub fn config(cluster: &str, name: &str) -> Config {
    Config { name: Some(name.to_owned()), ..dayfly_engine::default_config(cluster) }
}
