//! The position of an import in its file. The client passes it from one request to the next, so
//! that any replica can number the lines and check the file as a whole.

use super::export_line::ExportLine;
use super::page::KeyCursor;
use crate::error::{RequestError, quoted};
use crate::values::cell::Cell;
use crate::views::query::bad_request;

const FOREIGN: &str = "the file is not a Dayfly export; for data from Redis, Workers KV or elsewhere, see \
    docs/guides/moving-data.md";
const PARTIAL_HINT: &str = "to import its lines anyway, use the option `partial`";

/// Where a line is relative to the header and the end marker. A file may hold several exports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Section {
    #[default]
    Start,
    Inside,
    AfterEnd,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportPosition {
    /// The number of lines so far, including blank ones.
    pub lines: u64,
    section: Section,
    /// The last set, map or pair that the import has deleted in order to replace it.
    replaced: Option<KeyCursor>,
}

impl ImportPosition {
    pub fn parse(text: &str) -> Option<Self> {
        let [lines, section, replaced] = text.split('-').collect::<Vec<_>>()[..] else { return None };
        let sections = [Section::Start, Section::Inside, Section::AfterEnd];
        Some(Self {
            lines: lines.parse::<u32>().ok()?.into(),
            section: *sections.get(section.parse::<usize>().ok()?)?,
            replaced: if replaced.is_empty() { None } else { Some(KeyCursor::from_text(replaced).ok()?) },
        })
    }

    pub fn to_text(&self) -> String {
        let replaced = self.replaced.as_ref().map(KeyCursor::to_text).unwrap_or_default();
        format!("{}-{}-{replaced}", self.lines, self.section as usize)
    }

    /// Parses the next line of a file that must consist of whole exports.
    pub fn parse_in_whole_file(&mut self, text: &str) -> Result<ExportLine, RequestError> {
        let is_foreign = self.section == Section::Start && !text.starts_with(r#"{"dayfly_export"#);
        let line = ExportLine::parse(text).map_err(|error| match error {
            _ if is_foreign => bad_request(&format!("{FOREIGN}. For a file of operations, use `dayfly load`")),
            error => error,
        })?;
        self.section = match (&line, self.section) {
            (ExportLine::Header, Section::Inside) => {
                return Err(bad_request(&format!("the export before this line is incomplete; {PARTIAL_HINT}")));
            }
            (ExportLine::End, Section::Inside) => Section::AfterEnd,
            (ExportLine::Header, _) | (_, Section::Inside) => Section::Inside,
            (_, Section::Start | Section::AfterEnd) => {
                return Err(bad_request(&format!("no export header precedes this line; {PARTIAL_HINT}")));
            }
        };
        Ok(line)
    }

    /// Checks that a file of whole exports may end here.
    pub fn check_end(&self) -> Result<(), RequestError> {
        match self.section {
            Section::Start => Err(bad_request("the file is empty")),
            Section::Inside => Err(bad_request(&format!(
                "the export is incomplete: its last line, {{\"end\":true}}, is missing after line {}; {PARTIAL_HINT}",
                self.lines
            ))),
            Section::AfterEnd => Ok(()),
        }
    }

    /// Lets a later export in the same file replace the keys of an earlier one.
    pub fn begin_export(&mut self) {
        self.replaced = None;
    }

    /// Returns whether `cell` is the first of its key. Keys must ascend, since a key that came back
    /// would be deleted again, with the lines that were already imported.
    pub fn enter_key(&mut self, cell: &Cell) -> Result<bool, RequestError> {
        let key = (&*cell.name, cell.key_type);
        match self.replaced.as_ref().filter(|last| (&*last.name, last.data_type) >= key) {
            Some(last) if (&*last.name, last.data_type) == key => Ok(false),
            Some(last) => Err(bad_request(&format!(
                "to replace sets, maps and pairs, their lines must be in the order of an export; move the {} {} \
                before the {} {}",
                cell.key_type.name(),
                quoted(&cell.name),
                last.data_type.name(),
                quoted(&last.name),
            ))),
            None => {
                self.replaced = Some(KeyCursor { name: cell.name.to_string(), data_type: cell.key_type });
                Ok(true)
            }
        }
    }
}
