//! Tables of the manual that say what the program says of itself.

use std::fs;
use std::path::Path;

/// What stands before and after such a table.
const MARKS: [&str; 2] = ["<!-- table: made by the program -->\n", "<!-- end of the table -->\n"];

/// Holds the table of a page in `docs/` against this one; with `DAYFLY_BLESS` set, writes it there.
pub fn assert_has_table(page: &str, table: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(page);
    let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let parts = text.split_once(MARKS[0]).and_then(|(before, rest)| Some((before, rest.split_once(MARKS[1])?)));
    let (before, (found, after)) = parts.unwrap_or_else(|| panic!("{} lacks the marks of its table", path.display()));
    if std::env::var_os("DAYFLY_BLESS").is_some() {
        fs::write(&path, [before, MARKS[0], table, MARKS[1], after].concat()).expect("the page can be written");
    } else {
        assert!(found == table, "docs/{page} is outdated: DAYFLY_BLESS=1 with this test writes its table anew");
    }
}
