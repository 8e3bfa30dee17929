//! Adds the interfaces that the engine requires to an earlier component that lacks them. The tests
//! never call these, so the added functions trap.
//!
//! The engine allows one memory per component, which rules out a composition with a second one.
//! The definitions are therefore appended, and their indices continue those of the component.

use anyhow::Result;
use wasmparser::types::TypesRef;

const PREAMBLE_BYTES: usize = 8;

/// Adds `recovery`, which 0.3.0 lacks, and `resends`, which 0.2.0 lacks too.
pub fn complete(component: Vec<u8>) -> Result<Vec<u8>> {
    let component = with_interface(component, "dayfly:replica/recovery@0.1.0", recovery)?;
    with_interface(component, "dayfly:replica/resends@0.1.0", resends)
}

/// `define` returns definitions that end with the instance to export.
fn with_interface(mut component: Vec<u8>, name: &str, define: fn(TypesRef<'_>) -> String) -> Result<Vec<u8>> {
    if component.windows(name.len()).any(|bytes| bytes == name.as_bytes()) {
        return Ok(component);
    }
    let types = wasmparser::Validator::new().validate_all(&component)?;
    let (definitions, instance) = (define(types.as_ref()), types.as_ref().component_instance_count());
    let added = wat::parse_str(format!(r#"(component {definitions} (export "{name}" (instance {instance})))"#))?;
    component.extend(&added[PREAMBLE_BYTES..]);
    Ok(component)
}

fn recovery(types: TypesRef<'_>) -> String {
    let (module, core_instance) = (types.module_count(), types.core_instance_count());
    let [realloc, core_has_writer, core_has_seen] = [0, 1, 2].map(|at| types.function_count() + at);
    let [key, chunk, has_writer_type, has_seen_type] = [0, 1, 2, 3].map(|at| types.component_type_count() + at);
    let [has_writer, has_seen] = [0, 1].map(|at| types.component_function_count() + at);
    format!(
        r#"(core module
            (func (export "realloc") (param i32 i32 i32 i32) (result i32) unreachable)
            (func (export "has-writer") (param i32 i32 i32) (result i32) unreachable)
            (func (export "has-seen") (param i32 i32) (result i32) unreachable))
        (core instance (instantiate {module}))
        (alias core export {core_instance} "realloc" (core func))
        (alias core export {core_instance} "has-writer" (core func))
        (alias core export {core_instance} "has-seen" (core func))
        (type (option string))
        (type (list u8))
        (type (func (param "key" {key}) (result bool)))
        (type (func (param "chunk" {chunk}) (result bool)))
        (func (type {has_writer_type}) (canon lift (core func {core_has_writer}) (memory 0) (realloc {realloc})))
        (func (type {has_seen_type}) (canon lift (core func {core_has_seen}) (memory 0) (realloc {realloc})))
        (instance (export "has-writer" (func {has_writer})) (export "has-seen" (func {has_seen})))"#
    )
}

fn resends(types: TypesRef<'_>) -> String {
    let (module, core_instance) = (types.module_count(), types.core_instance_count());
    let (core_latest, latest) = (types.function_count(), types.component_function_count());
    let [pair, pairs, latest_type] = [0, 1, 2].map(|at| types.component_type_count() + at);
    format!(
        r#"(core module (func (export "latest") (result i32) unreachable))
        (core instance (instantiate {module}))
        (alias core export {core_instance} "latest" (core func))
        (type (tuple u64 u64))
        (type (list {pair}))
        (type (func (result {pairs})))
        (func (type {latest_type}) (canon lift (core func {core_latest}) (memory 0)))
        (instance (export "latest" (func {latest})))"#
    )
}
