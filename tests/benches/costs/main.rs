//! Measures how the cost of a small write depends on the amount of other data, at two sizes. Run it
//! with `cargo xtask bench costs`.

mod bucket;
mod latency;

use anyhow::Result;
use clap::Parser;
use dayfly_benches::BenchmarkArguments;

fn main() -> Result<()> {
    let arguments = BenchmarkArguments::parse();
    let scales: &[usize] = if arguments.quick { &[1] } else { &[1, 10] };
    for (name, size, measure) in latency::CASES.into_iter().chain(bucket::CASES) {
        for size in scales.iter().map(|scale| scale * size) {
            let name = format!("costs/{name}/{size}");
            if arguments.is_selected(&name) {
                let mut result = measure(size)?;
                if arguments.json {
                    result["case"] = name.into();
                    println!("{result}");
                } else {
                    println!("{name}: {result}");
                }
            }
        }
    }
    Ok(())
}

/// A benchmark case: its name, its default size, and the function that measures it at a given size.
type CostCase = (&'static str, usize, fn(usize) -> Result<serde_json::Value>);
