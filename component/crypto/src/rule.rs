//! The entries of `token-rules`, which grant rights to every user of an identity provider.

use crate::{AccessGrant, Right};

/// The placeholder for a token's subject. It includes the slash, without which the prefix of the
/// user `ann` would cover the keys of `anna`.
const SUBJECT: &str = "{sub}/";
/// The rights that a rule can grant. `admin` is excluded, because it ignores the prefix.
const DATA_RIGHTS: [Right; 4] = [Right::Read, Right::Write, Right::Delete, Right::Watch];
/// Precedes the number of bytes of a quota, among a rule's rights.
const QUOTA: &str = "quota:";

/// A rule such as `users/{sub}/`, `read+watch=news/` or `write+quota:4096=votes/{sub}/`.
pub(crate) struct GrantRule {
    may: Vec<Right>,
    prefix: String,
    quota: Option<u64>,
}

impl GrantRule {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let right = |name: &str| {
            let found = DATA_RIGHTS.into_iter().find(|right| right.to_string() == name.trim());
            found.ok_or_else(|| format!("can grant only read, write, delete and watch, not {name:?}"))
        };
        let (rights, prefix) = text.split_once('=').map_or((None, text), |(rights, prefix)| (Some(rights), prefix));
        if prefix.replace(SUBJECT, "").contains(['{', '}']) {
            return Err("may contain only the placeholder {sub}, which must be followed by /".to_owned());
        }
        if prefix.ends_with('*') {
            return Err("must not end in *, since a prefix is not a pattern".to_owned());
        }
        let (mut may, mut quota) = (Vec::new(), None);
        for item in rights.into_iter().flat_map(|rights| rights.split('+')) {
            match item.trim().strip_prefix(QUOTA) {
                Some(bytes) => quota = Some(bytes.parse().map_err(|_| "must give its quota as a number of bytes")?),
                None => may.push(right(item)?),
            }
        }
        if may.is_empty() && !prefix.contains(SUBJECT) {
            return Err("must contain {sub}/ or list its rights, as in read+watch=news/".to_owned());
        }
        let may = if may.is_empty() { DATA_RIGHTS.to_vec() } else { may };
        Ok(Self { may, prefix: prefix.trim().to_owned(), quota })
    }

    /// Returns the rule's grant for a subject. The subject is escaped reversibly and then contains
    /// no slash, so the prefix of one subject never starts with that of another.
    pub(crate) fn grant(&self, subject: &str) -> AccessGrant {
        let segment = subject.replace('%', "%25").replace('/', "%2F") + "/";
        let prefix = self.prefix.replace(SUBJECT, &segment);
        AccessGrant { may: self.may.clone(), prefix, quota: self.quota, ..AccessGrant::default() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn unsafe_and_mistyped_rules_are_rejected() {
        for (rule, cause) in [
            ("users/{sub}", "followed by /"),
            ("users/{sub}-", "followed by /"),
            ("read=users/{email}/", "only the placeholder"),
            ("users/{sub}/*", "not a pattern"),
            ("admin=users/{sub}/", "not \"admin\""),
            ("=news/", "can grant only"),
            ("news/", "list its rights"),
            ("", "list its rights"),
            ("quota:9=news/", "list its rights"),
            ("quota:1MB=users/{sub}/", "number of bytes"),
        ] {
            assert!(GrantRule::parse(rule).is_err_and(|error| error.contains(cause)), "{rule}");
        }
    }

    #[test]
    fn quota_stands_among_the_rights() {
        for (rule, may) in [("quota:9=u/{sub}/", &DATA_RIGHTS[..]), ("write+quota:9=chat/", &[Right::Write])] {
            let grant = GrantRule::parse(rule).unwrap().grant("a");
            assert_eq!((&grant.may[..], grant.quota), (may, Some(9)));
        }
    }

    proptest! {
        #[test]
        fn prefixes_of_different_subjects_never_overlap(
            rule in r"(read=)?[a/%]{0,2}\{sub\}/(a|/|\{sub\}/){0,2}",
            subjects in prop::collection::vec(r"(a|/|%|%2F|%25|\{sub\}){1,3}", 30),
        ) {
            let rule = GrantRule::parse(&rule).unwrap();
            for one in &subjects {
                for other in &subjects {
                    prop_assert_eq!(rule.grant(one).prefix.starts_with(&rule.grant(other).prefix), one == other);
                }
            }
        }

        #[test]
        fn no_rule_grants_admin_or_keeps_a_placeholder(text in r"(read|admin|[=+/{}é ]|\{sub\}/){0,6}") {
            if let Ok(grant) = GrantRule::parse(&text).map(|rule| rule.grant("a")) {
                prop_assert!(!grant.may.contains(&Right::Admin) && !grant.prefix.contains('{'), "{:?}", grant);
            }
        }
    }
}
