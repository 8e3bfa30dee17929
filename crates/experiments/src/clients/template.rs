//! Expands the placeholders `{client}`, `{n}` and `{below:N}` in request templates.

use dayfly_engine::Rng;
use serde_json::{Map, Value};

pub struct TemplateExpander<'a> {
    /// The client's index within its group.
    pub client: u64,
    pub action: u64,
    pub rng: &'a mut Rng,
}

impl TemplateExpander<'_> {
    /// Replaces the placeholders in `template`. Other text in braces is left unchanged.
    pub fn text(&mut self, template: &str) -> String {
        let mut filled = String::with_capacity(template.len());
        let mut rest = template;
        while let Some((before, after)) = rest.split_once('{') {
            filled.push_str(before);
            match after.split_once('}').and_then(|(placeholder, after)| Some((self.placeholder(placeholder)?, after))) {
                Some((number, after)) => {
                    filled.push_str(&number.to_string());
                    rest = after;
                }
                None => {
                    filled.push('{');
                    rest = after;
                }
            }
        }
        filled.push_str(rest);
        filled
    }

    fn placeholder(&mut self, placeholder: &str) -> Option<u64> {
        match placeholder {
            "client" => Some(self.client),
            "n" => Some(self.action),
            _ => {
                let bound = placeholder.strip_prefix("below:")?.parse().ok().filter(|bound| *bound > 0)?;
                Some(self.rng.below(bound))
            }
        }
    }

    pub fn value(&mut self, template: &toml::Value) -> Value {
        match template {
            toml::Value::String(text) => Value::from(self.text(text)),
            toml::Value::Integer(number) => Value::from(*number),
            toml::Value::Float(number) => Value::from(*number),
            toml::Value::Boolean(is) => Value::from(*is),
            toml::Value::Datetime(time) => Value::from(time.to_string()),
            toml::Value::Array(values) => values.iter().map(|value| self.value(value)).collect(),
            toml::Value::Table(table) => {
                let filled = table.iter().map(|(key, value)| (self.text(key), self.value(value)));
                Value::Object(filled.collect::<Map<_, _>>())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_placeholders_are_expanded() {
        let mut rng = Rng::new(1);
        let mut expander = TemplateExpander { client: 7, action: 3, rng: &mut rng };
        assert_eq!(expander.text("c{client}-{n}"), "c7-3");
        assert_eq!(expander.text("{what} {below:0} {below:x} {n"), "{what} {below:0} {below:x} {n");
        let number: u64 = expander.text("{below:10}").parse().expect("a number");
        assert!(number < 10);
        let template: toml::Value = toml::from_str::<toml::Table>("add = ['{client}', 2]").expect("TOML").into();
        assert_eq!(expander.value(&template).to_string(), r#"{"add":["7",2]}"#);
    }
}
