//! Reads values from the XML responses of AWS.

use quick_xml::Reader;
use quick_xml::events::Event;

/// Iterates over the texts of the elements with this name, up to the first syntax error.
pub fn xml_texts(xml: &str, name: &str) -> impl Iterator<Item = String> {
    let mut reader = Reader::from_str(xml);
    std::iter::from_fn(move || {
        loop {
            match reader.read_event().ok()? {
                Event::Start(start) if start.local_name().as_ref() == name => {
                    return Some(reader.read_text(start.name()).ok()?.trim().to_owned());
                }
                Event::Eof => return None,
                _ => {}
            }
        }
    })
}
