//! Generates the settings reference page and Spin's manifest entries from the settings table.

use super::{SPIN, Setting, SettingDefault, SettingKind, spin_variable, table};

/// Renders the body of `docs/reference/settings.md`.
pub fn manual() -> String {
    let mut page = String::new();
    for section in table::ALL.chunk_by(|a, b| a.heading == b.heading) {
        page +=
            &format!("\n## {}\n\n| setting | used by | default | meaning |\n|---|---|---|---|\n", section[0].heading);
        page.extend(section.iter().map(|setting| row(setting)));
    }
    page + "\n"
}

fn row(setting: &Setting) -> String {
    let shown = |default: SettingDefault| match default {
        SettingDefault::Is(value) if !value.is_empty() => format!("`{value}`"),
        SettingDefault::Is(_) | SettingDefault::Described(_) => default.text().to_owned(),
    };
    let others = setting.overrides.iter().filter(|(.., default)| *default != setting.default);
    let others: String = others.map(|(host, _, default)| format!("; {host}: {}", shown(*default))).collect();
    let aliases: String = setting.names[1..].iter().map(|name| format!(" (alias `{name}`)")).collect();
    format!(
        "| `{}` {}{aliases} | {} | {}{others} | {} |\n",
        setting.key,
        setting.value_name.replace('|', "\\|"),
        setting.users.join(", "),
        shown(setting.default),
        setting.long_help(),
    )
}

/// Renders the `[variables]` entries of `spin.toml`.
pub fn spin_variables() -> String {
    let mut text = String::new();
    for setting in table::used_by(SPIN) {
        let (kind, default) = setting.on(SPIN);
        let value = match default {
            _ if kind == SettingKind::BrokerUrl => "required = true".to_owned(),
            // Settings with aliases get an empty default, since a default under one name would
            // shadow a value set under another.
            SettingDefault::Is(value) if setting.names.len() == 1 => format!("default = {value:?}"),
            SettingDefault::Is(_) | SettingDefault::Described(_) => "default = \"\"".to_owned(),
        };
        let secret = if matches!(kind, SettingKind::BrokerUrl | SettingKind::Secret) { ", secret = true" } else { "" };
        let mut description = format!("{}. Default: {}", setting.long_help(), default.text());
        for name in setting.names.iter().map(|name| spin_variable(name)) {
            text += &format!("{name} = {{ {value}{secret}, description = {description:?} }}\n");
            description = format!("Alias of {name}");
        }
    }
    text
}

/// Renders the `spin.toml` entries that pass the variables to the guest component.
pub fn spin_bindings() -> String {
    let names = table::used_by(SPIN).flat_map(|setting| setting.names).map(|name| spin_variable(name));
    names.map(|name| format!("{name} = \"{{{{ {name} }}}}\"\n")).collect()
}
