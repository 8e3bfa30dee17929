//! Writes the conformance report as JUnit XML for CI systems. Each scenario file becomes a test
//! suite. Scenarios that cannot run are marked `skipped`, and those that got no response `error`.

use std::io::Cursor;

use quick_xml::Writer;
use quick_xml::events::BytesText;

use super::report::{ConformanceReport, ScenarioOutcome, ScenarioResult};

pub fn document(report: &ConformanceReport) -> std::io::Result<Vec<u8>> {
    let mut writer = Writer::new_with_indent(Cursor::new(Vec::new()), ' ', 2);
    let count = |cases: &[&ScenarioResult], word: &str| {
        cases.iter().filter(|case| case.outcome.label() == word).count().to_string()
    };
    let mut files: Vec<&str> = report.cases.iter().map(|case| case.file.as_str()).collect();
    files.dedup();
    writer.create_element("testsuites").with_attribute(("name", "dayfly conformance")).write_inner_content(
        |writer| {
            for file in files {
                let cases: Vec<&ScenarioResult> = report.cases.iter().filter(|case| case.file == file).collect();
                let seconds: f64 = cases.iter().map(|case| case.took.as_secs_f64()).sum();
                writer
                    .create_element("testsuite")
                    .with_attribute(("name", file))
                    .with_attribute(("tests", cases.len().to_string().as_str()))
                    .with_attribute(("failures", count(&cases, "failed").as_str()))
                    .with_attribute(("errors", count(&cases, "no reply").as_str()))
                    .with_attribute(("skipped", count(&cases, "skipped").as_str()))
                    .with_attribute(("hostname", printable(&report.url).as_str()))
                    .with_attribute(("time", format!("{seconds:.3}").as_str()))
                    .write_inner_content(|writer| cases.iter().try_for_each(|case| write_case(writer, case)))?;
            }
            Ok(())
        },
    )?;
    Ok(writer.into_inner().into_inner())
}

fn write_case(writer: &mut Writer<Cursor<Vec<u8>>>, case: &ScenarioResult) -> std::io::Result<()> {
    let time = format!("{:.3}", case.took.as_secs_f64());
    let element = writer
        .create_element("testcase")
        .with_attribute(("name", case.name.as_str()))
        .with_attribute(("classname", case.file.trim_end_matches(".toml")))
        .with_attribute(("time", time.as_str()));
    let kind = match case.outcome {
        ScenarioOutcome::Passed => return element.write_empty().map(|_| ()),
        ScenarioOutcome::Failed(_) => "failure",
        ScenarioOutcome::NoResponse(_) => "error",
        ScenarioOutcome::Skipped(_) => "skipped",
    };
    let reason = printable(case.outcome.reason().unwrap_or_default());
    element.write_inner_content(|writer| {
        let first = reason.lines().next().unwrap_or_default();
        let element = writer.create_element(kind).with_attribute(("message", first));
        let text = format!("{}\n{reason}", printable(&case.checks));
        element.write_text_content(BytesText::new(&text)).map(|_| ())
    })?;
    Ok(())
}

/// Replaces characters that XML 1.0 forbids (section 2.2) with U+FFFD.
fn printable(text: &str) -> String {
    let fits = |c: char| matches!(c, '\t' | '\n' | '\r' | ' '..='\u{d7ff}' | '\u{e000}'..='\u{fffd}' | '\u{10000}'..);
    text.chars().map(|c| if fits(c) { c } else { char::REPLACEMENT_CHARACTER }).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quick_xml::events::Event;
    use quick_xml::{Reader, XmlVersion};
    use serde_json::json;

    use super::*;

    #[test]
    fn xml_is_well_formed_for_any_message() {
        let mut report = ConformanceReport::begin("http://127.0.0.1:1/", &json!({}), true);
        let odd = "<a href=\"x\">&\u{0}\u{b}\u{ffff}]]>\nsecond line";
        let outcomes = [
            ScenarioOutcome::Passed,
            ScenarioOutcome::Failed(odd.to_owned()),
            ScenarioOutcome::NoResponse("timeout".to_owned()),
            ScenarioOutcome::Skipped("no hold".to_owned()),
        ];
        for (number, outcome) in outcomes.into_iter().enumerate() {
            let (name, file) = (format!("case_{number}"), "sets.toml".to_owned());
            let case =
                ScenarioResult { name, file, checks: "a < b".to_owned(), outcome, took: Duration::from_millis(5) };
            report.add(case).expect("nothing is printed");
        }
        let document = document(&report).expect("writing to memory cannot fail");
        let mut reader = Reader::from_reader(document.as_slice());
        let (mut elements, mut message) = (Vec::new(), None);
        loop {
            match reader.read_event().expect("well-formed") {
                Event::Eof => break,
                Event::Start(element) | Event::Empty(element) => {
                    let name = element.name().as_ref().to_owned();
                    if name == "failure" {
                        let attribute = element.try_get_attribute("message").expect("attributes").expect("a message");
                        message =
                            Some(attribute.normalized_value(XmlVersion::Explicit1_0).expect("escaped").into_owned());
                    }
                    elements.push(name);
                }
                _ => {}
            }
        }
        let expected =
            ["testsuites", "testsuite", "testcase", "testcase", "failure", "testcase", "error", "testcase", "skipped"];
        assert_eq!(elements, expected);
        assert_eq!(message.as_deref(), Some("<a href=\"x\">&\u{fffd}\u{fffd}\u{fffd}]]>"));
    }
}
