//! Checks that the generated tables in `docs/` match the code.

use std::fs;
use std::path::Path;

/// The comments that mark the start and end of a generated table.
const MARKS: [&str; 2] = ["<!-- table: made by the program -->\n", "<!-- end of the table -->\n"];

/// Asserts that a page in `docs/` contains this generated table. If `DAYFLY_BLESS` is set, updates
/// the page instead.
pub fn assert_has_table(page: &str, table: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(page);
    let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let parts = text.split_once(MARKS[0]).and_then(|(before, rest)| Some((before, rest.split_once(MARKS[1])?)));
    let (before, (found, after)) = parts.unwrap_or_else(|| panic!("{} lacks the marks of its table", path.display()));
    if std::env::var_os("DAYFLY_BLESS").is_some() {
        fs::write(&path, [before, MARKS[0], table, MARKS[1], after].concat()).expect("the page can be written");
    } else {
        assert!(found == table, "docs/{page} is outdated: run this test with DAYFLY_BLESS=1 to regenerate its table");
    }
}
