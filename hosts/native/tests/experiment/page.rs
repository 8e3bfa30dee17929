//! Tests the content of HTML experiment reports, and that they load no scripts or external
//! resources.

use std::collections::BTreeSet;
use std::fs;

use quick_xml::Reader;
use quick_xml::events::{BytesStart, Event};

use crate::experiment::{file, run_experiment, stdout_of};

/// HTML and SVG elements that can load a resource or run code.
const ACTIVE: &[&str] = &[
    "audio", "base", "embed", "feimage", "form", "frame", "iframe", "image", "img", "input", "link", "object",
    "picture", "script", "source", "use", "video",
];
/// Attributes that refer to a resource by URL.
const FETCHING: &[&str] = &["action", "background", "data", "formaction", "href", "poster", "src", "srcdoc", "srcset"];

/// The text, element names and `aria-label` values of an HTML report.
#[derive(Default)]
struct ParsedHtmlReport {
    text: String,
    elements: Vec<String>,
    labels: Vec<String>,
}

impl ParsedHtmlReport {
    /// Parses `html`, and asserts that it is well-formed XML without scripts or external resources.
    #[track_caller]
    fn read(html: &str) -> Self {
        assert!(html.starts_with("<!DOCTYPE html>\n"), "{}", &html[..100]);
        let mut page = Self::default();
        let mut reader = Reader::from_str(html);
        let mut ids = BTreeSet::new();
        let mut depth = 0;
        loop {
            match reader.read_event().unwrap_or_else(|error| panic!("at {}: {error}", reader.error_position())) {
                Event::Eof => break,
                Event::Start(element) => {
                    depth += 1;
                    page.element(&element, &mut ids);
                }
                Event::Empty(element) => page.element(&element, &mut ids),
                Event::End(_) => depth -= 1,
                Event::Text(text) => page.text.push_str(&text),
                Event::GeneralRef(name) => match &*name {
                    "lt" => page.text.push('<'),
                    "gt" => page.text.push('>'),
                    "amp" => page.text.push('&'),
                    "quot" => page.text.push('"'),
                    "apos" => page.text.push('\''),
                    other => panic!("unknown XML entity {other:?}"),
                },
                Event::DocType(_) => {}
                other => panic!("unexpected {other:?}"),
            }
        }
        assert_eq!(depth, 0, "elements are open at the end");
        for fetching in ["@import", "url("] {
            assert!(!page.text.contains(fetching), "{fetching} appears in the stylesheet");
        }
        page
    }

    fn element(&mut self, element: &BytesStart<'_>, ids: &mut BTreeSet<String>) {
        let name = element.name().as_ref().to_lowercase();
        assert!(!ACTIVE.contains(&name.as_str()), "there is a <{name}>");
        for attribute in element.attributes() {
            let attribute = attribute.expect("well-formed attributes");
            let key = attribute.key.as_ref().to_lowercase();
            let value = attribute.normalized_value(quick_xml::XmlVersion::Explicit1_0).expect("escaped").into_owned();
            let local = key.rsplit(':').next().unwrap_or_default();
            assert!(!FETCHING.contains(&local) && !local.starts_with("on"), "<{name}> has {key}={value:?}");
            assert!(key == "xmlns" || !value.contains("//") && !value.contains("url("), "<{name}> has {key}={value:?}");
            match key.as_str() {
                "id" => assert!(ids.insert(value.clone()), "duplicate id {value}"),
                "aria-label" => self.labels.push(value),
                _ => {}
            }
        }
        self.elements.push(name);
    }

    fn count(&self, name: &str) -> usize {
        self.elements.iter().filter(|element| *element == name).count()
    }

    #[track_caller]
    fn assert_contains(&self, parts: &[&str]) {
        parts.iter().for_each(|part| assert!(self.text.contains(part), "{part:?} is missing in the page"));
    }

    #[track_caller]
    fn assert_has_plots(&self, plots: &[&str]) {
        for plot in plots {
            assert!(self.labels.iter().any(|label| label == plot), "no {plot:?} in {:?}", self.labels);
        }
    }
}

/// Runs an experiment and returns its HTML report.
#[track_caller]
fn page_of_run(name: &str, args: &[&str]) -> String {
    let path = file(name, "");
    stdout_of(&[&["run", "--quiet", "--html", &path], args].concat());
    fs::read_to_string(path).expect("it was written")
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn html_report_is_self_contained_and_deterministic() {
    let run =
        |name, seed, threads| page_of_run(name, &["gset", "--seconds", "8", "--seed", seed, "--threads", threads]);
    let html = run("one.html", "7", "1");
    assert!(html == run("two.html", "7", "3"), "two runs of one seed have different pages");
    assert!(html != run("other.html", "8", "3"), "runs of two seeds have the same page");
    let page = ParsedHtmlReport::read(&html);
    page.assert_has_plots(&[
        "Bytes by route",
        "Messages by route",
        "Staleness at other replicas, by time of write",
        "Bytes per second",
        "Replicas",
        "Final memory use (maximum per replica)",
        "delivered to others elements, compared with published results for the same cluster size",
        "delivered to others elements by cluster size, compared with published results",
    ]);
    assert_eq!(page.count("svg"), page.count("figure"), "each figure has its drawing");
    assert!(page.count("polyline") > 5 && page.count("rect") > 10, "something is drawn");
    page.assert_contains(&[
        // The page must cite the source of its published comparison values. One of them, 21,000, is
        // the minimum number of elements sent in a tree topology.
        "Dashed: published by Enes et al., ICDE 2019 (arXiv 1803.02750)",
        "Dayfly: measured over 18 s of virtual time.",
        "tree, delta+BP+RR",
        "21,000",
        // The version, seed and settings, which are needed to reproduce the run.
        "dayfly 0.",
        "seed = 7",
        "combine_ms = 1000",
        // Two of the names in the page's table of all metrics.
        "replica_context_writers_max",
        "broker.acknowledged",
    ]);
    // Wall-clock and memory measurements vary between runs, so the page must omit them.
    assert!(!page.text.contains("memory_peak_bytes"), "the page contains a nondeterministic value");
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn cluster_sizes_are_plotted_with_published_results() {
    let reports = ["5", "9", "17"].map(|replicas| {
        let path = file(&format!("advertisement-{replicas}.json"), "");
        let args = ["run", "advertisement-server", "-n", replicas, "--seconds", "120", "--quiet", "--out", &path];
        stdout_of(&args);
        path
    });
    let path = file("advertisements.html", "");
    let args: Vec<&str> = reports.iter().map(String::as_str).collect();
    stdout_of(&[&["report", "--html", &path], args.as_slice()].concat());
    let page = ParsedHtmlReport::read(&fs::read_to_string(&path).expect("it was written"));
    page.assert_has_plots(&[
        "delivered bytes by cluster size, compared with published results",
        "Convergence time by cluster size",
        "Bytes by cluster size",
    ]);
    page.assert_contains(&[
        "3 experiments",
        "published: hyparview, deltas",
        "Meiklejohn et al., PPDP 2017 (arXiv 1708.06423), figures 2 and 3, digitised, good to about 5 %",
        "1: 5 replicas, seed 1",
        "3: 17 replicas, seed 1",
    ]);
    assert_eq!(page.count("details"), 3);
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn invalid_report_is_rejected() {
    let (page, none) = (file("none.html", ""), file("none.json", r#"{ "schema": 99 }"#));
    let output = run_experiment(&["report", &none, "--html", &page]);
    let stderr = String::from_utf8(output.stderr).expect("UTF-8");
    assert!(output.status.code() == Some(2) && stderr.contains("has report schema 99"), "{stderr}");
    fs::write(&none, r#"{ "schema": 1, "scenario": { "title": "<script>" } }"#).expect("it can be written");
    let output = run_experiment(&["report", &none, "--html", &page]);
    let stderr = String::from_utf8(output.stderr).expect("UTF-8");
    assert!(output.status.code() == Some(2) && stderr.contains("none.json: its scenario cannot be read"), "{stderr}");
    assert_eq!(fs::read_to_string(&page).expect("it is there"), "", "nothing was written");
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn scenario_text_is_escaped() {
    let scenario = "title = '<script>1</script>'\nabout = '</p><img src=\"x\"/>'\nseconds = 2\n\
        [[places]]\nregion = 'eu'\nreplicas = 2\n\
        [[published]]\nfigure = 'published_bytes'\nof = '<b>&'\nvalue = 5\nsource = '<i>them</i>'\n";
    let page = ParsedHtmlReport::read(&page_of_run("markup.html", &[&file("markup.toml", scenario)]));
    page.assert_contains(&["<script>1</script>", "</p><img src=\"x\"/>", "<i>them</i>", "<b>&"]);
}
