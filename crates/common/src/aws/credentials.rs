//! Loads AWS credentials from the environment or the shared credentials file.

use std::fmt;
use std::path::PathBuf;

use super::sigv4::KeyPair;

/// An AWS access key, with an optional session token.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The public identifier of the key.
    pub access_key_id: String,
    /// The secret that signs requests.
    pub secret_access_key: String,
    /// The session token, present only for temporary credentials.
    pub session_token: Option<String>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the secret key and the session token.
        f.debug_struct("Credentials").field("access_key_id", &self.access_key_id).finish_non_exhaustive()
    }
}

impl Credentials {
    /// Returns dummy credentials for emulators, which do not verify signatures.
    pub fn for_emulator() -> Self {
        Self { access_key_id: "emulator".to_owned(), secret_access_key: "emulator".to_owned(), session_token: None }
    }

    /// Borrows the credentials for signing.
    pub fn key_pair(&self) -> KeyPair<'_> {
        let Self { access_key_id, secret_access_key, session_token } = self;
        KeyPair { access_key_id, secret_access_key, session_token: session_token.as_deref() }
    }

    /// Looks up a key pair in the same order as the AWS tools.
    ///
    /// `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `AWS_SESSION_TOKEN` take precedence.
    /// Otherwise the profile `AWS_PROFILE` (or `default`) is read from
    /// `AWS_SHARED_CREDENTIALS_FILE` (or `~/.aws/credentials`).
    ///
    /// # Errors
    /// Fails if the key pair is incomplete, or the named profile has none.
    pub fn find_in(variable: impl Fn(&str) -> Option<String>) -> Result<Option<Self>, String> {
        match (variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY")) {
            (Some(access_key_id), Some(secret_access_key)) => {
                let session_token = variable("AWS_SESSION_TOKEN");
                return Ok(Some(Self { access_key_id, secret_access_key, session_token }));
            }
            (Some(_), None) => return Err("AWS_ACCESS_KEY_ID is set, but AWS_SECRET_ACCESS_KEY is not".to_owned()),
            (None, _) => {}
        }
        let profile = variable("AWS_PROFILE");
        let file = variable("AWS_SHARED_CREDENTIALS_FILE")
            .map(PathBuf::from)
            .or_else(|| Some(PathBuf::from(variable("HOME")?).join(".aws").join("credentials")));
        let name = profile.as_deref().unwrap_or("default");
        let content = match file.as_ref().map(std::fs::read_to_string) {
            Some(Ok(content)) => content,
            Some(Err(error)) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(format!("cannot read the shared credentials file: {error}"));
            }
            Some(Err(_)) | None => String::new(),
        };
        match (Self::from_profile(&content, name)?, &profile) {
            (None, Some(name)) => Err(format!(
                "AWS_PROFILE names {name}, which has no key pair in the shared credentials file; for other kinds of \
                 profile, run eval \"$(aws configure export-credentials --format env)\" and unset AWS_PROFILE"
            )),
            (found, _) => Ok(found),
        }
    }

    /// Extracts a profile's key pair from the content of a credentials file. Returns `None` if the
    /// profile has no keys.
    fn from_profile(content: &str, profile: &str) -> Result<Option<Self>, String> {
        let (mut id, mut secret, mut session_token) = (None, None, None);
        let mut within = false;
        for line in
            content.trim_start_matches('\u{feff}').lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']))
        {
            if let Some(name) = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
                within = name.trim() == profile;
            } else if let Some((name, value)) = line.split_once('=').filter(|_| within) {
                let value = Some(value.trim().to_owned()).filter(|value| !value.is_empty());
                match name.trim() {
                    "aws_access_key_id" => id = value,
                    "aws_secret_access_key" => secret = value,
                    "aws_session_token" => session_token = value,
                    _ => {}
                }
            }
        }
        match (id, secret) {
            (Some(access_key_id), Some(secret_access_key)) => {
                Ok(Some(Self { access_key_id, secret_access_key, session_token }))
            }
            (None, None) => Ok(None),
            _ => Err(format!("the profile {profile} in the shared credentials file has an incomplete key pair")),
        }
    }
}

#[cfg(test)]
mod tests {
    use dayfly_test_support::ScratchPath;

    use super::*;

    fn found(variables: &[(&str, &str)]) -> Result<Option<Credentials>, String> {
        let variables: Vec<(String, String)> =
            variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Credentials::find_in(|wanted| variables.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.clone()))
    }

    fn pair(id: &str, secret: &str, token: Option<&str>) -> Credentials {
        Credentials {
            access_key_id: id.to_owned(),
            secret_access_key: secret.to_owned(),
            session_token: token.map(str::to_owned),
        }
    }

    #[test]
    fn environment_overrides_credentials_file() {
        let file = ScratchPath::new("credentials");
        let content = "# mine\n[default]\naws_access_key_id = D\naws_secret_access_key=d=d\n\n[ other ]\n\
                       aws_access_key_id = O\naws_secret_access_key = o\naws_session_token = t\n[half]\n\
                       aws_access_key_id = H\n";
        std::fs::write(&file, content).expect("the temporary directory is writable");
        let path = ("AWS_SHARED_CREDENTIALS_FILE", file.to_str().expect("UTF-8"));
        let keys = [("AWS_ACCESS_KEY_ID", "E"), ("AWS_SECRET_ACCESS_KEY", "e"), ("AWS_SESSION_TOKEN", "s")];
        let with = |more: &[(&str, &str)]| found(&[&[path], more].concat());
        assert_eq!(with(&keys), Ok(Some(pair("E", "e", Some("s")))));
        assert_eq!(with(&[]), Ok(Some(pair("D", "d=d", None))));
        assert_eq!(with(&[&keys[..], &[("AWS_PROFILE", "other")]].concat()), with(&keys));
        assert_eq!(with(&[("AWS_PROFILE", "other")]), Ok(Some(pair("O", "o", Some("t")))));
        let error = |outcome: Result<Option<Credentials>, String>| outcome.expect_err("the lookup fails");
        assert!(error(with(&[("AWS_PROFILE", "half")])).contains("incomplete key pair"));
        assert!(error(with(&[("AWS_PROFILE", "none")])).contains("AWS_PROFILE names none"));
        assert!(error(with(&keys[..1])).contains("AWS_SECRET_ACCESS_KEY is not"));
        std::fs::remove_file(&file).expect("it was written");
        assert_eq!(with(&[]), Ok(None), "no file, no credentials");
    }

    #[test]
    fn debug_output_omits_secrets() {
        let text = format!("{:?}", pair("ID", "hidden", Some("hidden")));
        assert!(text.contains("ID") && !text.contains("hidden"), "{text}");
    }
}
