//! Parses the targets of `dayfly keep`: AWS Lambda functions and HTTP endpoints, each with a
//! replica count.

use std::fmt;
use std::str::FromStr;

use crate::client::url;

/// Maximum number of replicas across all targets. Limited because each pending wake request needs a
/// thread.
pub const REPLICAS_MAX: usize = 1_000;
/// AWS's length limit for a function name or ARN, including its qualifier, in bytes.
const FUNCTION_BYTES_MAX: usize = 170;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WakeTarget {
    Lambda {
        /// The function's ARN, or its name with an optional `:VERSION` or `:ALIAS`.
        function: String,
        region: String,
    },
    /// Base URL of a host that serves `/v1/wake`, without a trailing slash.
    Url(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetSpec {
    pub target: WakeTarget,
    pub wanted: usize,
}

impl WakeTarget {
    pub fn url(&self) -> Option<&str> {
        if let Self::Url(url) = self { Some(url) } else { None }
    }

    /// Returns whether AWS Lambda pricing applies, because the target is a Lambda function or a URL
    /// on an AWS domain.
    pub fn is_billed(&self) -> bool {
        match self {
            Self::Lambda { .. } => true,
            Self::Url(url) => {
                let host = host_of(url).split(':').next().unwrap_or_default();
                [".on.aws", ".amazonaws.com", ".amazonaws.com.cn"].iter().any(|end| host.ends_with(end))
            }
        }
    }
}

fn host_of(url: &str) -> &str {
    url.split_once("://").map_or("", |(_, rest)| rest.split('/').next().unwrap_or_default())
}

impl fmt::Display for WakeTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lambda { function, region } => write!(f, "lambda:{function}@{region}"),
            Self::Url(url) => f.write_str(url),
        }
    }
}

impl FromStr for WakeTarget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(rest) = text.strip_prefix("lambda:") {
            let (function, region) = rest
                .rsplit_once('@')
                .ok_or("the region is missing: lambda:FUNCTION@REGION=N is the required format")?;
            let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | ':' | '$');
            if function.is_empty() || function.len() > FUNCTION_BYTES_MAX || !function.chars().all(fits) {
                return Err("expected a function's name or ARN: letters, digits, - and _".to_owned());
            }
            let fits = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
            if region.is_empty() || !region.chars().all(fits) {
                return Err("expected a region such as eu-west-1".to_owned());
            }
            return Ok(Self::Lambda { function: function.to_owned(), region: region.to_owned() });
        }
        if text.starts_with("http://") || text.starts_with("https://") {
            let (_, base) = url::parse(text)?;
            if host_of(text).contains('@') {
                return Err("expected a URL with only a host, a port and an optional path".to_owned());
            }
            return Ok(Self::Url(base));
        }
        Err("expected lambda:FUNCTION@REGION=N, http://HOST=N or https://HOST=N".to_owned())
    }
}

impl FromStr for TargetSpec {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (target, number) = text
            .rsplit_once('=')
            .ok_or("the number is missing: TARGET=N is required, where N is the number of replicas")?;
        let target = target.trim().parse()?;
        match number.trim().parse() {
            Ok(wanted) if wanted <= REPLICAS_MAX => Ok(Self { target, wanted }),
            _ => Err(format!("expected a number of replicas from 0 to {REPLICAS_MAX} after the last =")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(text: &str) -> Result<WakeTarget, String> {
        text.parse()
    }

    #[test]
    fn spec_parses_target_and_count() {
        let spec: TargetSpec = "lambda:dayfly@eu-west-1=8".parse().expect("a function");
        let lambda = WakeTarget::Lambda { function: "dayfly".to_owned(), region: "eu-west-1".to_owned() };
        assert_eq!(spec, TargetSpec { target: lambda, wanted: 8 });
        let spec: TargetSpec = "https://example.com:81/a=b/=2".parse().expect("a URL");
        assert_eq!(spec, TargetSpec { target: WakeTarget::Url("https://example.com:81/a=b".to_owned()), wanted: 2 });
        for text in ["lambda:f:live@eu-west-1", "lambda:arn:aws:lambda:eu-west-1:123456789012:function:f@eu-west-1"] {
            assert_eq!(target(text).expect(text).to_string(), text);
        }
    }

    #[test]
    fn invalid_specs_are_rejected_with_reason() {
        let cases = [
            ("lambda:f@eu-west-1", "the number is missing"),
            ("lambda:f=1", "the region is missing"),
            ("lambda:@eu-west-1=1", "expected a function's name"),
            ("lambda:f/g@eu-west-1=1", "expected a function's name"),
            ("lambda:f@EU=1", "expected a region"),
            ("lambda:f@eu-west-1=-1", "expected a number"),
            ("lambda:f@eu-west-1=1001", "expected a number"),
            ("http://=1", "expected a URL"),
            ("http://host/?a=1", "expected a URL"),
            ("http://me:secret@host=1", "expected a URL"),
            ("ftp://host=1", "expected lambda:"),
        ];
        for (text, part) in cases {
            let error = text.parse::<TargetSpec>().expect_err(text);
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    #[test]
    fn only_aws_targets_are_billed() {
        let billed = |text: &str| target(text).expect(text).is_billed();
        assert!(billed("lambda:f@eu-west-1"));
        assert!(billed("https://abc.lambda-url.eu-west-1.on.aws"));
        assert!(billed("https://abc.execute-api.eu-west-1.amazonaws.com/stage"));
        assert!(!billed("http://127.0.0.1:8080") && !billed("https://example.com/x.on.aws"));
    }
}
