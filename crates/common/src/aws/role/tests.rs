use super::*;

const JSON: &str = r#"{"AccessKeyId":"I","SecretAccessKey":"s","Token":"t","Expiration":"1970-01-01T01:00:00Z"}"#;
const XML: &str = "<R xmlns='x'><Credentials><SessionToken>\n t </SessionToken><SecretAccessKey>s</SecretAccessKey>\
    <Expiration>1970-01-01T01:00:00.123Z</Expiration><AccessKeyId>I</AccessKeyId></Credentials></R>";
const HOUR_MS: u64 = 3_600_000;
const FULL_URI: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";

fn source(variables: &[(&str, &str)]) -> Result<Option<RoleSource>, String> {
    RoleSource::find(|wanted| variables.iter().find(|(name, _)| *name == wanted).map(|it| it.1.to_owned()))
}

fn keys(id: &str) -> Credentials {
    Credentials { access_key_id: id.to_owned(), secret_access_key: "s".to_owned(), session_token: Some("t".to_owned()) }
}

/// Runs the steps of a source with these results, and describes each step.
fn steps(variables: &[(&str, &str)], results: &[&str]) -> Vec<String> {
    let (source, results) = (source(variables).unwrap().unwrap(), results.iter().map(|it| (*it).to_owned()));
    let results: Vec<String> = results.collect();
    assert!(matches!(source.step(&results), Ok(RoleStep::Done(found, HOUR_MS)) if found == keys("I")));
    let describe = |count| match source.step(&results[..count]).unwrap() {
        RoleStep::ReadFile(path) => format!("read {path}"),
        RoleStep::Fetch(it) => {
            let headers: String = it.headers.iter().map(|(name, value)| format!(" {name}={value}")).collect();
            format!("{} {}{headers} {}", it.method, it.url, it.body).trim_end().to_owned()
        }
        RoleStep::Done(..) => "done".to_owned(),
    };
    (0..results.len()).map(describe).collect()
}

#[test]
fn a_container_sends_its_token_and_prefers_the_file() {
    let snap_start = [(FULL_URI, "http://127.0.0.1:9001/c"), ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "a")];
    assert_eq!(steps(&snap_start, &[JSON]), ["GET http://127.0.0.1:9001/c authorization=a"]);
    let with_file = [&snap_start[..], &[("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "/f")]].concat();
    assert_eq!(steps(&with_file, &["b\n", JSON]), ["read /f", "GET http://127.0.0.1:9001/c authorization=b"]);
    assert_eq!(steps(&[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2")], &[JSON]), ["GET http://169.254.170.2/v2"]);
}

#[test]
fn a_container_token_is_never_sent_in_the_clear_to_another_host() {
    for url in ["http://example.com/c", "http://169.254.170.2.example.com/", "ftp://127.0.0.1/", "c", "http://["] {
        assert!(source(&[(FULL_URI, url)]).is_err(), "{url}");
    }
    assert!(source(&[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "@example.com/")]).is_err());
    for url in ["https://example.com/c", "http://[fd00:ec2::23]/v1", "http://localhost:1/"] {
        assert!(source(&[(FULL_URI, url)]).is_ok(), "{url}");
    }
}

#[test]
fn a_web_identity_token_is_exchanged_in_the_region() {
    let variables = [("AWS_WEB_IDENTITY_TOKEN_FILE", "/f"), ("AWS_ROLE_ARN", "arn:r"), ("AWS_REGION", "eu-north-1")];
    let post = "POST https://sts.eu-north-1.amazonaws.com/ content-type=application/x-www-form-urlencoded \
        Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn=arn%3Ar&RoleSessionName=dayfly&WebIdentityToken=a%26b";
    assert_eq!(steps(&variables, &["a&b\n", XML]), ["read /f", post]);
    assert!(source(&variables[..1]).is_err_and(|reason| reason.contains("AWS_ROLE_ARN")));
    let denied = check_status(403, "<ErrorResponse><Error><Code>AccessDenied</Code></Error></ErrorResponse>");
    assert_eq!(denied, Err("it responded with 403 AccessDenied".to_owned()));
}

#[test]
fn the_instance_metadata_service_is_used_only_on_request() {
    let endpoint = ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://e/");
    assert!(source(&[]) == Ok(None) && source(&[endpoint, ("AWS_EC2_METADATA_DISABLED", "TRUE")]) == Ok(None));
    assert!(source(&[("AWS_EC2_METADATA_DISABLED", "false")]).unwrap().is_some());
    let expected = [
        "PUT http://e/latest/api/token x-aws-ec2-metadata-token-ttl-seconds=60",
        "GET http://e/latest/meta-data/iam/security-credentials/ x-aws-ec2-metadata-token=k",
        "GET http://e/latest/meta-data/iam/security-credentials/role x-aws-ec2-metadata-token=k",
    ];
    assert_eq!(steps(&[endpoint], &["k", "role\n", JSON]), expected);
}

#[test]
fn a_response_without_credentials_is_an_error_that_quotes_no_secret() {
    let source = source(&[(FULL_URI, "http://localhost/")]).unwrap().unwrap();
    for (body, reason) in [
        ("<html>", "its response has no AccessKeyId"),
        (r#"{"AccessKeyId":"I","SecretAccessKey":""}"#, "its response has no SecretAccessKey"),
        (r#"{"AccessKeyId":"I","SecretAccessKey":"s","Expiration":"soon"}"#, "its response has a malformed Expiration"),
    ] {
        assert_eq!(source.step(&[body.to_owned()]).err().as_deref(), Some(reason));
    }
}

#[test]
fn credentials_are_refreshed_early_and_survive_a_failed_refresh_until_they_expire() {
    let (mut cache, failed) = (RoleCache::new(), || Err("down".to_owned()));
    assert_eq!(cache.current(0), None);
    assert_eq!(cache.refreshed(Ok((keys("A"), HOUR_MS)), 0), Ok(keys("A")));
    let due_ms = HOUR_MS - REFRESH_AHEAD_MS;
    assert_eq!((cache.current(due_ms - 1), cache.current(due_ms)), (Some(&keys("A")), None));
    assert_eq!(cache.refreshed(failed(), due_ms), Ok(keys("A")));
    assert!(cache.current(due_ms + 1).is_some() && cache.current(due_ms + REFRESH_PAUSE_MS).is_none());
    assert_eq!(cache.refreshed(failed(), HOUR_MS), Err("down".to_owned()));
    assert_eq!(cache.refreshed(Ok((keys("B"), 2 * HOUR_MS)), HOUR_MS), Ok(keys("B")));
}
