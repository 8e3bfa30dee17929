//! Groups the commands in `dayfly --help`, for which clap has only one heading.

use clap::Command;

const GROUPS: [(&str, &[&str]); 7] = [
    ("Run replicas", &["up", "node", "keep"]),
    ("Read and write", &["get", "update", "delete", "watch", "keys"]),
    ("Query", &["size", "contains", "page", "top", "rank", "view", "trigger"]),
    ("Load and back up", &["load", "export", "import", "save"]),
    ("Operate", &["status", "members", "usage", "doctor", "config", "token", "purge"]),
    ("Test", &["conformance", "experiment"]),
    ("Install", &["precompile", "completions", "man"]),
];

/// Replaces the list of commands in the help of `program`.
pub fn with_groups(program: Command) -> Command {
    let (heading, literal) = (program.get_styles().get_header(), program.get_styles().get_literal());
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        template += &format!("\n{heading}{title}:{heading:#}\n");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().unwrap_or_default();
            template += &format!("  {literal}{:<11}{literal:#}  {about}\n", command.get_name());
        }
    }
    template += &format!(
        "\n`dayfly help COMMAND` describes a command.\n\n{heading}Options:{heading:#}\n{{options}}{{after-help}}"
    );
    program.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn every_command_is_listed_once() {
        let program = crate::DayflyCli::command();
        let help = super::with_groups(program.clone()).render_help().to_string();
        for name in program.get_subcommands().map(|it| it.get_name()) {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name}: {help}");
        }
        assert!(help.contains("\nRun replicas:\n  up "), "{help}");
    }
}
