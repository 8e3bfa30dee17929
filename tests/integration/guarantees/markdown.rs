//! Parses the subset of Markdown that the reference pages use. Any other syntax is an error, so
//! that no guarantee is silently skipped because of its formatting.

use anyhow::{Context, Result, bail, ensure};

/// A top-level element of a section.
#[derive(Debug, PartialEq, Eq)]
pub enum MarkdownBlock {
    /// A paragraph or list item, joined into one line.
    Text(String),
    /// The rows of a table, starting with the header row.
    Table(Vec<Vec<String>>),
}

/// Returns the text between the heading `## TITLE` and the next second-level heading. If `title` is
/// `None`, returns the introduction before the first such heading.
pub fn section<'a>(document: &'a str, title: Option<&str>) -> Result<&'a str> {
    let from = match title {
        Some(title) => {
            let heading = format!("\n## {title}\n");
            document.find(&heading).with_context(|| format!("no section \"{title}\""))? + heading.len()
        }
        None => {
            ensure!(document.starts_with("# "), "the document begins with its title");
            document.find('\n').context("a document of one line")?
        }
    };
    let rest = &document[from..];
    Ok(&rest[..rest.find("\n## ").unwrap_or(rest.len())])
}

/// Returns the titles of all second-level headings.
pub fn titles(document: &str) -> Vec<&str> {
    document.lines().filter_map(|line| line.strip_prefix("## ")).collect()
}

/// Parses a section into blocks. Subheadings and fenced examples state no guarantee and are
/// skipped.
pub fn blocks(section: &str) -> Result<Vec<MarkdownBlock>> {
    let mut blocks = Vec::new();
    let mut is_open = false;
    let mut in_example = false;
    for line in section.lines() {
        let is_fence = line.starts_with("```");
        in_example ^= is_fence;
        if is_fence || in_example || line.starts_with("### ") {
            is_open = false;
            continue;
        }
        let begins = ["#", ">", "* ", "1. ", "<"].iter().any(|mark| line.starts_with(mark));
        ensure!(!begins, "neither a paragraph, an item nor a table: {line:?}");
        if line.trim().is_empty() {
            is_open = false;
        } else if line.starts_with('|') {
            let row = cells(line)?;
            match blocks.last_mut() {
                Some(MarkdownBlock::Table(rows)) if is_open => rows.push(row),
                _ => blocks.push(MarkdownBlock::Table(vec![row])),
            }
            is_open = true;
        } else if let Some(item) = line.strip_prefix("- ") {
            blocks.push(MarkdownBlock::Text(item.trim().to_owned()));
            is_open = true;
        } else {
            match blocks.last_mut() {
                Some(MarkdownBlock::Text(text)) if is_open => *text = format!("{text} {}", line.trim()),
                Some(MarkdownBlock::Table(_)) if is_open => bail!("a table does not end before {line:?}"),
                _ => blocks.push(MarkdownBlock::Text(line.trim().to_owned())),
            }
            is_open = true;
        }
    }
    ensure!(!in_example, "a code block is not closed");
    blocks
        .into_iter()
        .map(|block| if let MarkdownBlock::Table(rows) = block { table(rows) } else { Ok(block) })
        .collect()
}

/// Validates a table and removes the separator row below its header.
fn table(mut rows: Vec<Vec<String>>) -> Result<MarkdownBlock> {
    let head = rows.first().context("an empty table")?.clone();
    ensure!(rows.len() > 2 && rows[1].iter().all(|cell| cell == "---"), "no table with a head: {head:?}");
    rows.remove(1);
    for row in &rows {
        ensure!(row.len() == head.len(), "{} cells in a row of a table of {}: {row:?}", row.len(), head.len());
    }
    Ok(MarkdownBlock::Table(rows))
}

/// Splits a table row into cells, ignoring `|` in inline code.
pub fn cells(line: &str) -> Result<Vec<String>> {
    let mut cells = vec![String::new()];
    let mut in_code = false;
    for character in line.trim_end().chars() {
        match character {
            '|' if !in_code => cells.push(String::new()),
            other => {
                in_code ^= other == '`';
                cells.last_mut().context("there is a cell")?.push(other);
            }
        }
    }
    ensure!(!in_code, "unclosed inline code: {line:?}");
    let (first, last) = (cells.remove(0), cells.pop());
    ensure!(first.is_empty() && last.is_some_and(|last| last.is_empty()), "a row begins and ends with `|`: {line:?}");
    Ok(cells.iter().map(|cell| cell.trim().to_owned()).collect())
}

/// Returns the body rows of the only table in `blocks`, after checking that its header equals
/// `head`.
pub fn only_table(blocks: &[MarkdownBlock], head: &[&str]) -> Result<Vec<Vec<String>>> {
    let mut tables =
        blocks.iter().filter_map(|block| if let MarkdownBlock::Table(rows) = block { Some(rows) } else { None });
    let rows = tables.next().context("no table")?;
    ensure!(tables.next().is_none(), "a second table");
    ensure!(rows[0] == head, "a table of {:?} in place of {head:?}", rows[0]);
    Ok(rows[1..].to_vec())
}

/// Splits `text` at backticks into `(is_code, parenthesis_depth, text)` spans.
pub fn pieces(text: &str) -> Result<Vec<(bool, usize, String)>> {
    let parts: Vec<&str> = text.split('`').collect();
    ensure!(parts.len() % 2 == 1, "unclosed inline code: {text:?}");
    let mut depth = 0_usize;
    let mut pieces = Vec::new();
    for (number, part) in parts.iter().enumerate() {
        let is_code = number % 2 == 1;
        pieces.push((is_code, depth, (*part).to_owned()));
        for character in part.chars().filter(|_| !is_code) {
            match character {
                '(' => depth += 1,
                ')' => depth = depth.checked_sub(1).with_context(|| format!("`)` without `(` in {text:?}"))?,
                _ => {}
            }
        }
    }
    ensure!(depth == 0, "`(` without `)` in {text:?}");
    Ok(pieces)
}

/// Returns the inline code spans in `text`.
pub fn code(text: &str) -> Result<Vec<String>> {
    Ok(pieces(text)?.into_iter().filter(|(is_code, _, _)| *is_code).map(|(_, _, part)| part).collect())
}

/// Splits `text` into sentences at each period that is followed by a space and is not in inline
/// code.
pub fn sentences(text: &str) -> Vec<String> {
    let mut sentences = vec![String::new()];
    let mut in_code = false;
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        in_code ^= character == '`';
        if let Some(sentence) = sentences.last_mut() {
            sentence.push(character);
        }
        if character == '.' && !in_code && characters.peek() == Some(&' ') {
            characters.next();
            sentences.push(String::new());
        }
    }
    sentences.retain(|sentence| !sentence.is_empty());
    sentences
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_are_found_by_their_titles() {
        let document = "# Title\n\nintro\n\n## One\n\na\n\n## Two\n\nb\n";
        assert_eq!(titles(document), ["One", "Two"]);
        assert_eq!(section(document, Some("One")).expect("there").trim(), "a");
        assert_eq!(section(document, None).expect("there").trim(), "intro");
        assert!(section(document, Some("Three")).is_err());
    }

    #[test]
    fn section_is_split_into_blocks() {
        let text = "one\ntwo\n\n- item\n  goes on\n- next\n\n| a | `|` |\n|---|---|\n| 1 | 2 |\n";
        let row = |first: &str, second: &str| vec![first.to_owned(), second.to_owned()];
        let expected = [
            MarkdownBlock::Text("one two".to_owned()),
            MarkdownBlock::Text("item goes on".to_owned()),
            MarkdownBlock::Text("next".to_owned()),
            MarkdownBlock::Table(vec![row("a", "`|`"), row("1", "2")]),
        ];
        assert_eq!(blocks(text).expect("the input is valid"), expected);
    }

    #[test]
    fn subheadings_and_examples_are_skipped() {
        let text = "one\n### Heading\ntwo\n```\n| code\n```\nthree\n";
        assert_eq!(
            blocks(text).expect("valid"),
            ["one", "two", "three"].map(|text| MarkdownBlock::Text(text.to_owned()))
        );
    }

    #[test]
    fn unsupported_syntax_is_an_error() {
        for text in [
            "# heading",
            "```\ncode",
            "> quote",
            "| a | b |\n| 1 | 2 |\n| 3 | 4 |",
            "| a | b |\n|---|---|\n| 1 |",
            "| a | b |\n|---|---|\n| 1 | 2 |\ntext",
            "| a | b",
        ] {
            assert!(blocks(text).is_err(), "{text}");
        }
        assert!(pieces("`code").is_err());
        assert!(pieces("a) b").is_err());
        assert!(pieces("(a").is_err());
    }

    #[test]
    fn sentences_end_outside_of_code() {
        assert_eq!(sentences("One `a. b` c. Two 1.5 d."), ["One `a. b` c.", "Two 1.5 d."]);
    }
}
