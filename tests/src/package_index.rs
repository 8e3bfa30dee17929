//! A realistic workload that stores a package index as counters, sets and registers. The index
//! comes from apt or is generated.

use std::io::BufRead;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use crate::rng::SimRng;

/// One entry of a package index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Package {
    /// The package name.
    pub name: String,
    /// The package version.
    pub version: String,
    /// The archive section, such as `net`.
    pub section: String,
    /// The maintainer's name and email address.
    pub maintainer: String,
}

/// Parses a package index in the format of `apt-cache dumpavail`, skipping incomplete entries.
pub fn read(index: impl BufRead) -> Result<Vec<Package>> {
    let mut packages = Vec::new();
    let mut package = Package::default();
    for line in index.lines() {
        let line = line.context("the index cannot be read")?;
        if line.is_empty() {
            push(&mut packages, std::mem::take(&mut package));
            continue;
        }
        let Some((field, value)) = line.split_once(": ") else { continue };
        match field {
            "Package" => package.name = value.to_owned(),
            "Version" => package.version = value.to_owned(),
            "Section" => package.section = value.to_owned(),
            "Maintainer" => package.maintainer = value.to_owned(),
            _ => {}
        }
    }
    push(&mut packages, package);
    if packages.is_empty() {
        bail!("there is no package in this index");
    }
    Ok(packages)
}

fn push(packages: &mut Vec<Package>, package: Package) {
    let fields = [&package.name, &package.version, &package.section, &package.maintainer];
    if fields.iter().all(|field| !field.is_empty()) {
        packages.push(package);
    }
}

/// Generates an index of `count` packages. The result depends only on the arguments.
pub fn generate(count: usize, seed: u64) -> Vec<Package> {
    let mut rng = SimRng::new(seed, "package index");
    let sections = ["admin", "devel", "games", "libs", "net", "non-free/games", "python", "science", "utils", "web"];
    (0..count)
        .map(|number| Package {
            name: format!("package-{number}"),
            version: format!("{}.{}~rc1-{}", rng.below(10), rng.below(100), rng.below(9)),
            section: sections[pick(&mut rng, sections.len())].to_owned(),
            // Skew the distribution, since in real indexes a few maintainers own most packages.
            maintainer: {
                let bound = 1 + rng.below(40);
                format!("Máintainer {} <m@example.org>", rng.below(bound))
            },
        })
        .collect()
}

fn pick(rng: &mut SimRng, count: usize) -> usize {
    usize::try_from(rng.below(count as u64)).unwrap_or(0)
}

/// Returns the operations that store an index, three per package.
pub fn operations(packages: &[Package]) -> Vec<Value> {
    let for_package = |package: &Package| {
        [
            json!({"type": "gcounter", "key": format!("section/{}", package.section), "increment": 1}),
            json!({"type": "orset", "key": format!("maintainer/{}", package.maintainer), "add": [package.name]}),
            json!({"type": "lwwregister", "key": format!("package/{}", package.name), "set": package.version}),
        ]
    };
    packages.iter().flat_map(for_package).collect()
}

/// Generates later changes to `packages`: new versions, new maintainers and removals. Later
/// operations overwrite earlier ones, so their order matters.
pub fn changes(packages: &[Package], seed: u64) -> Vec<Value> {
    let mut rng = SimRng::new(seed, "package changes");
    let mut now = packages.to_vec();
    let mut operations = Vec::new();
    for round in 0..packages.len() / 4 {
        let chosen = pick(&mut rng, now.len());
        let package = &mut now[chosen];
        match rng.below(3) {
            0 => {
                package.version = format!("{}+update{round}", package.version);
                let key = format!("package/{}", package.name);
                operations.push(json!({"type": "lwwregister", "key": key, "set": package.version}));
            }
            1 => {
                let key = format!("maintainer/{}", package.maintainer);
                operations.push(json!({"type": "orset", "key": key, "remove": [package.name]}));
                package.maintainer = format!("Máintainer {} <m@example.org>", rng.below(40));
                let key = format!("maintainer/{}", package.maintainer);
                operations.push(json!({"type": "orset", "key": key, "add": [package.name]}));
            }
            _ => {
                let key = format!("maintainer/{}", package.maintainer);
                operations.push(json!({"type": "orset", "key": key, "remove": [package.name]}));
                let key = format!("package/{}", package.name);
                operations.push(json!({"type": "lwwregister", "key": key, "delete": true}));
                now.swap_remove(chosen);
            }
        }
    }
    operations
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stanzas_are_read() {
        let index = "Package: a\nVersion: 1\nSection: net\nMaintainer: M <m@x>\nTag: one,\n two\n\nPackage: half\n\n";
        let packages = read(index.as_bytes()).expect("an index");
        assert_eq!(packages.len(), 1);
        assert_eq!(packages[0].maintainer, "M <m@x>");
        assert!(read(b"".as_slice()).is_err());
    }

    #[test]
    fn generated_index_is_deterministic() {
        assert_eq!(generate(100, 1), generate(100, 1));
        assert_ne!(generate(100, 1), generate(100, 2));
        assert_eq!(operations(&generate(100, 1)).len(), 300);
    }
}
