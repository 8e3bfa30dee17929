//! Authentication and TLS options for requests to a deployment: access token, extra headers, AWS
//! request signing and trusted certificates.

use std::path::PathBuf;

use clap::Args;
use dayfly_amqp::Secret;
use dayfly_common::aws::Credentials;
use dayfly_common::aws::sign_for_lambda;
use dayfly_common::http::outbound;
use ureq::http::request::Builder;
use ureq::http::{HeaderName, HeaderValue, Request, Uri};
use ureq::tls::TlsConfig;

use super::Failure;

#[derive(Clone, Debug, Args)]
pub struct AccessArgs {
    /// Access token from `dayfly token make`. Prefer the environment variable to the flag
    #[arg(long, env = "DAYFLY_TOKEN", hide_env_values = true, value_name = "JWT")]
    token: Option<Secret>,

    /// Extra header for every request, such as `x-api-key: …`; repeatable
    #[arg(long, value_name = "NAME: VALUE")]
    header: Vec<Secret>,

    /// Sign requests for a Lambda function URL with the auth type AWS_IAM. The region defaults to
    /// the one in the URL
    #[arg(long, value_name = "REGION", require_equals = true)]
    aws_iam: Option<Option<String>>,

    /// PEM file of certificate authorities to trust for HTTPS instead of the public ones
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
}

impl AccessArgs {
    /// Validates the options. With `--aws-iam`, also verifies that a request to each of `urls` can
    /// be signed.
    pub fn check<'u>(&self, urls: impl IntoIterator<Item = &'u str>) -> Result<Access, Failure> {
        let usage_error = |flag: &'static str| move |why: String| Failure::Usage(format!("{flag}: {why}"));
        let headers: Result<Vec<_>, _> = self.header.iter().map(|line| header(line.expose())).collect();
        let mut headers = headers.map_err(usage_error("--header"))?;
        let has_authorization = headers.iter().any(|(name, _)| name == "authorization");
        if has_authorization && self.aws_iam.is_some() {
            return Err(usage_error("--header")(
                "--aws-iam sets the authorization header itself; pass the access token with --token".into(),
            ));
        }
        if let Some(token) =
            self.token.as_ref().map(|token| strip_bom_and_whitespace(token.expose())).filter(|token| !token.is_empty())
        {
            let authorization_in_use = has_authorization || self.aws_iam.is_some();
            let name = if authorization_in_use { "dayfly-authorization" } else { "authorization" };
            headers.push(header(&format!("{name}: Bearer {token}")).map_err(usage_error("--token"))?);
        }
        let tls = outbound::tls(self.ca_file.as_deref()).map_err(usage_error("--ca-file"))?;
        let access = Access { headers, aws_iam: self.aws_iam.clone(), tls };
        if self.aws_iam.is_some() {
            for url in urls {
                access.authorize(Request::get(url), &[]).map_err(usage_error("--aws-iam"))?;
            }
        }
        Ok(access)
    }
}

/// Validated authentication and TLS options, ready to be applied to requests.
#[derive(Clone, Debug)]
pub struct Access {
    headers: Vec<(HeaderName, HeaderValue)>,
    aws_iam: Option<Option<String>>,
    pub tls: TlsConfig,
}

impl Access {
    /// Adds the configured headers to `request` and, with `--aws-iam`, signs it together with
    /// `body`.
    pub fn authorize(&self, request: Builder, body: &[u8]) -> Result<Builder, String> {
        let request = self.headers.iter().fold(request, |request, (name, value)| request.header(name, value));
        let Some(region) = &self.aws_iam else { return Ok(request) };
        let region = region.clone().or_else(|| region_of(request.uri_ref()?));
        let region = region.ok_or(
            "the URL is not of the form ID.lambda-url.REGION.on.aws, so the region is unknown: use --aws-iam=REGION",
        )?;
        Ok(sign_for_lambda(request, body, &region, &Credentials::find()?))
    }
}

/// Strips the byte-order mark and surrounding whitespace that text read from a file may have.
fn strip_bom_and_whitespace(text: &str) -> &str {
    text.trim_start_matches('\u{feff}').trim()
}

/// Parses `NAME: VALUE`. Errors never include the input, because it may contain a secret.
fn header(line: &str) -> Result<(HeaderName, HeaderValue), String> {
    let (name, value) = line.split_once(':').ok_or("expected NAME: VALUE")?;
    let (Ok(name), Ok(mut value)) = (strip_bom_and_whitespace(name).parse(), value.trim().parse::<HeaderValue>())
    else {
        return Err("not a valid HTTP header name or value".to_owned());
    };
    value.set_sensitive(true);
    Ok((name, value))
}

fn region_of(function_url: &Uri) -> Option<String> {
    let (_, rest) = function_url.host()?.split_once(".lambda-url.")?;
    rest.strip_suffix(".on.aws").map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_checked() {
        let (name, value) = header("Authorization: Bearer a:b").unwrap();
        assert!(name == "authorization" && value == "Bearer a:b" && value.is_sensitive());
        for wrong in ["authorization", "a b: c", ": c", "a: b\nc"] {
            assert!(header(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn region_is_parsed_only_from_function_urls() {
        let region = |url| region_of(&Uri::from_static(url));
        assert_eq!(region("https://abc.lambda-url.eu-west-1.on.aws/v1/status").as_deref(), Some("eu-west-1"));
        assert_eq!(region("https://abc.lambda-url.eu-west-1.on.aws.example/"), None);
        assert_eq!(region("http://127.0.0.1:8080"), None);
    }
}
