//! How every host reaches an S3 bucket, whether `broker` or `data` names it.

use http::Uri;

use super::table::{
    BUCKET_ACCESS_KEY_ID, BUCKET_ADDRESSING, BUCKET_ENDPOINT, BUCKET_REGION, BUCKET_SECRET_ACCESS_KEY,
    BUCKET_SESSION_TOKEN,
};
use super::{Setting, SettingError, SettingValues};
use crate::aws::Credentials;

/// A value, with the name of the setting or variable that has it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct NamedValue {
    name: String,
    text: String,
}

/// The `bucket-*` settings, which take precedence over the `AWS_*` variables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreSettings {
    region: Option<NamedValue>,
    endpoint: Option<NamedValue>,
    is_virtual: Option<bool>,
    /// The credentials, unless the host's AWS credentials apply.
    pub credentials: Option<Credentials>,
}

/// Where the requests for a bucket go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketAddress {
    /// `http` or `https`.
    pub scheme: String,
    /// The `host` header, without a default port.
    pub host: String,
    /// The path of the bucket, without a final slash. It is empty for a virtual host.
    pub root: String,
    /// The region for which requests are signed.
    pub region: String,
}

impl StoreSettings {
    /// Reads the settings.
    ///
    /// # Errors
    /// Fails if the credentials are incomplete.
    pub fn new(values: &SettingValues) -> Result<Self, SettingError> {
        let named = |setting: &Setting| {
            Some(NamedValue { name: values.name(setting), text: values.text_given(setting)?.to_owned() })
        };
        let secret = |setting| values.secret_given(setting).map(|secret| secret.expose().to_owned());
        let requires = |setting, other| Err(values.reject(setting, &format!("requires {}", values.name(other))));
        let (id, session_token) = (values.text_given(&BUCKET_ACCESS_KEY_ID), secret(&BUCKET_SESSION_TOKEN));
        let credentials = match (id, secret(&BUCKET_SECRET_ACCESS_KEY)) {
            (Some(id), Some(secret_access_key)) => {
                Some(Credentials { access_key_id: id.to_owned(), secret_access_key, session_token })
            }
            (Some(_), None) => return requires(&BUCKET_ACCESS_KEY_ID, &BUCKET_SECRET_ACCESS_KEY),
            (None, Some(_)) => return requires(&BUCKET_SECRET_ACCESS_KEY, &BUCKET_ACCESS_KEY_ID),
            (None, None) if session_token.is_some() => return requires(&BUCKET_SESSION_TOKEN, &BUCKET_ACCESS_KEY_ID),
            (None, None) => None,
        };
        let is_virtual = values.text_given(&BUCKET_ADDRESSING).map(|style| style == "virtual");
        Ok(Self { region: named(&BUCKET_REGION), endpoint: named(&BUCKET_ENDPOINT), is_virtual, credentials })
    }

    /// Locates a bucket. `variable` looks up an AWS environment variable.
    ///
    /// # Errors
    /// Fails if the region or the endpoint is malformed, or the bucket is of S3 Express.
    pub fn address(&self, bucket: &str, variable: impl Fn(&str) -> Option<String>) -> Result<BucketAddress, String> {
        // Only directory buckets may have this suffix. They need `CreateSession`, and list
        // unordered.
        if bucket.ends_with("--x-s3") {
            return Err(format!("{bucket} is an S3 Express directory bucket: use a general purpose bucket"));
        }
        let first_of = |names: [&str; 2]| {
            names.into_iter().find_map(|name| Some(NamedValue { name: name.to_owned(), text: variable(name)? }))
        };
        let region = self.region.clone().or_else(|| first_of(["AWS_REGION", "AWS_DEFAULT_REGION"]));
        let region = region.map_or_else(|| Ok("us-east-1".to_owned()), checked_region)?;
        let endpoint = self.endpoint.clone().or_else(|| first_of(["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]));
        // AWS's wildcard certificate does not cover bucket names with dots.
        let is_virtual = self.is_virtual.unwrap_or(endpoint.is_none() && !bucket.contains('.'));
        let mut address = match &endpoint {
            Some(NamedValue { name, text }) => parse_endpoint(text, region)
                .ok_or_else(|| format!("{name} must be http://HOST:PORT or https://HOST"))?,
            None => amazon_endpoint(region),
        };
        if !is_virtual {
            address.root = format!("{}/{bucket}", address.root);
        } else if endpoint.is_none() || !address.host.starts_with(&format!("{bucket}.")) {
            address.host = format!("{bucket}.{}", address.host);
        }
        Ok(address)
    }
}

fn checked_region(NamedValue { name, text }: NamedValue) -> Result<String, String> {
    match !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
        true => Ok(text),
        false => Err(format!("{name} must be a region name such as eu-west-1, not {text:?}")),
    }
}

fn amazon_endpoint(region: String) -> BucketAddress {
    let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
    BucketAddress { scheme: "https".to_owned(), host: format!("s3.{region}.{domain}"), root: String::new(), region }
}

fn parse_endpoint(url: &str, region: String) -> Option<BucketAddress> {
    let uri: Uri = url.parse().ok().filter(|_| !url.contains(['?', '#', '@']))?;
    let (scheme, authority) = (uri.scheme_str()?, uri.authority()?.as_str().to_ascii_lowercase());
    let (_, default_port) = [("http", ":80"), ("https", ":443")].into_iter().find(|(it, _)| *it == scheme)?;
    let host = authority.strip_suffix(default_port).unwrap_or(&authority).to_owned();
    Some(BucketAddress { scheme: scheme.to_owned(), host, root: uri.path().trim_end_matches('/').to_owned(), region })
}

impl BucketAddress {
    /// Returns the URL of the bucket, without a final slash.
    pub fn url(&self) -> String {
        format!("{}://{}{}", self.scheme, self.host, self.root)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{LAMBDA, SettingOrigin};

    /// Names in capitals are AWS variables, and the others are settings.
    fn locate(bucket: &str, given: &[(&str, &str)]) -> Result<String, String> {
        let find = |name: &str| given.iter().find(|it| it.0 == name).map(|it| it.1.to_owned());
        let values = SettingValues::read(LAMBDA, |name| Some((find(name)?, SettingOrigin::Variable(name.into()))))?;
        let address = StoreSettings::new(&values)?.address(bucket, find)?;
        Ok(format!("{} {}", address.url(), address.region))
    }

    #[test]
    fn settings_override_the_variables() {
        let (reserved, is_virtual) = (("AWS_REGION", "us-west-2"), ("bucket-addressing", "virtual"));
        for (bucket, given, expected) in [
            ("b", &[reserved][..], "https://b.s3.us-west-2.amazonaws.com us-west-2"),
            ("s3", &[reserved, ("bucket-region", "cn-1")], "https://s3.s3.cn-1.amazonaws.com.cn cn-1"),
            ("b.c", &[], "https://s3.us-east-1.amazonaws.com/b.c us-east-1"),
            ("b", &[("AWS_ENDPOINT_URL", "http://Store:80/")], "http://store/b us-east-1"),
            ("b", &[("AWS_ENDPOINT_URL", "http://x"), ("bucket-endpoint", "https://b.y")], "https://b.y/b us-east-1"),
            ("b", &[is_virtual, ("bucket-endpoint", "https://y:9")], "https://b.y:9 us-east-1"),
            ("b", &[is_virtual, ("bucket-endpoint", "https://b.y")], "https://b.y us-east-1"),
        ] {
            assert_eq!(locate(bucket, given).unwrap(), expected);
        }
    }

    #[test]
    fn errors_name_their_source() {
        for url in ["store:9000", "ftp://store", "http://me:secret@store", "http://a b"] {
            assert!(locate("b", &[("AWS_ENDPOINT_URL", url)]).unwrap_err().starts_with("AWS_ENDPOINT_URL must"));
        }
        assert!(locate("b", &[("bucket-region", "a/b")]).unwrap_err().contains("BUCKET_REGION must"));
        for half in ["bucket-access-key-id", "bucket-secret-access-key", "bucket-session-token"] {
            assert!(locate("b", &[(half, "x")]).unwrap_err().contains("requires"), "{half}");
        }
    }
}
