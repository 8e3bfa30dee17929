//! `dayfly token`: generates keys, issues access tokens, and shows what a token permits.

use std::io::{self, Write};
use std::time::Duration;

use anyhow::{Result, anyhow};
use clap::{Args, Subcommand, ValueEnum};
use dayfly_cli::text::printable;
use dayfly_cli::{Failure, duration};
use dayfly_common::settings::ProviderSettings;
use dayfly_crypto::{
    AccessClaims, AccessGrant, ProviderTokenError, Right, TokenKeys, UnverifiedJwt, new_ed25519_keys, new_secret,
    read_unverified,
};
use dayfly_engine::{Secret, SystemWorld, World};

use crate::settings::table::TOKEN_KEYS;
use crate::settings::{SettingsArgs, Token};

const HELP: &str = "\
Examples:
  export DAYFLY_TOKEN_KEYS=$(dayfly token key)             the key that signs and verifies access tokens
  export DAYFLY_CLUSTER_KEYS=$(dayfly token key cluster)   the key that encrypts frames and checkpoints
  export DAYFLY_TOKEN=$(dayfly token make --may all)       an access token for the client commands
  dayfly token make --may read,write --prefix cart/anna/ --for 15m
  dayfly token make --may watch --prefix online --for 10m  a token for a browser's EventSource
  dayfly token make --may read,watch --type view           access to views but not to their source keys
  dayfly token explain

Exit codes: 0 success, 1 the token is not valid (`explain`), 2 usage error";

/// Create keys and access tokens, and inspect tokens
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct TokenArgs {
    #[command(subcommand)]
    command: TokenCommand,
}

#[derive(Debug, Subcommand)]
enum TokenCommand {
    /// Generate and print a key
    Key {
        #[arg(default_value = "hs256")]
        kind: GeneratedKeyKind,
    },
    /// Print a new access token, signed with the first key in --token-keys
    Make(MakeArgs),
    /// Show what an access token permits, and verify it if --token-keys or --token-jwks is set
    Explain {
        #[arg(env = "DAYFLY_TOKEN", hide_env_values = true)]
        token: Secret,
        #[command(flatten)]
        given: SettingsArgs<Token>,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum GeneratedKeyKind {
    /// A shared secret for --token-keys, which both signs and verifies tokens
    Hs256,
    /// A key pair for --token-keys on two lines: the private key for the token issuer, then the
    /// public key for replicas
    Ed25519,
    /// A key for --cluster-keys
    Cluster,
}

#[derive(Debug, Args)]
struct MakeArgs {
    /// Rights to grant, separated by commas
    #[arg(long, value_name = "RIGHT", required = true, value_delimiter = ',')]
    #[arg(value_parser = ["read", "write", "delete", "watch", "admin", "all"])]
    may: Vec<String>,

    /// Restrict the token to keys and views with this name prefix; repeatable
    #[arg(long, value_name = "TEXT")]
    prefix: Vec<String>,

    /// Restrict the token to the key or view with exactly this name; repeatable
    #[arg(long, value_name = "NAME")]
    key: Vec<String>,

    /// Memory that writes may fill under each prefix or key [default: 1048576 with --subject]
    #[arg(long, value_name = "BYTES")]
    quota: Option<u64>,

    /// Restrict the token to these data types, separated by commas; use `view` for views
    #[arg(long = "type", value_name = "TYPE", value_delimiter = ',')]
    types: Option<Vec<String>>,

    /// User that the token identifies. Idempotency keys are scoped to the subject
    #[arg(long, value_name = "TEXT")]
    subject: Option<String>,

    /// Restrict the token to web pages from this origin, such as `https://shop.example`; repeatable
    #[arg(long, value_name = "ORIGIN")]
    origin: Option<Vec<String>>,

    /// Restrict the token to the cluster with this name; repeatable
    #[arg(long, value_name = "CLUSTER")]
    audience: Option<Vec<String>>,

    /// Lifetime of the token, in seconds or with a unit: 90s, 10m, 2h; at most one year
    #[arg(long = "for", value_name = "DURATION", default_value = "1h", value_parser = duration)]
    lasts: Duration,

    #[command(flatten)]
    given: SettingsArgs<Token>,
}

pub fn run(args: &TokenArgs) -> Result<()> {
    let mut out = io::stdout().lock();
    match &args.command {
        TokenCommand::Key { kind } => Ok(writeln!(out, "{}", new_key(*kind))?),
        TokenCommand::Make(args) => Ok(writeln!(out, "{}", make(args)?)?),
        TokenCommand::Explain { token, given } => explain(token.expose().trim(), given, &mut out),
    }
}

fn new_key(kind: GeneratedKeyKind) -> String {
    let id = format!("{:08x}", SystemWorld.random_u64() >> 32);
    let mut random = [0; 32];
    random.as_chunks_mut().0.fill_with(|| SystemWorld.random_u64().to_le_bytes());
    match kind {
        GeneratedKeyKind::Hs256 => format!("{id}:hs256:{}", new_secret(random)),
        GeneratedKeyKind::Ed25519 => new_ed25519_keys(&id, random).join("\n"),
        GeneratedKeyKind::Cluster => new_secret(random),
    }
}

fn keys(given: &SettingsArgs<Token>) -> Result<Option<TokenKeys>, Failure> {
    let keys = crate::settings::load(given)
        .map_err(|error| Failure::Usage(error.0))?
        .secret_given(&TOKEN_KEYS)
        .map(|keys| TokenKeys::parse(keys.expose()));
    keys.transpose().map_err(Failure::Usage)
}

fn make(args: &MakeArgs) -> Result<String, Failure> {
    let missing = "no signing key: set DAYFLY_TOKEN_KEYS or --token-keys; create a key with `dayfly token key`";
    let keys = keys(&args.given)?.ok_or_else(|| Failure::Usage(missing.to_owned()))?;
    let is_named = |right: &Right| args.may.iter().any(|name| name == "all" || *name == right.to_string());
    let may = Right::ALL.into_iter().filter(is_named).collect();
    let whole = AccessGrant { may, types: args.types.clone(), quota: args.quota, ..AccessGrant::default() };
    let prefixes = args.prefix.iter().map(|prefix| AccessGrant { prefix: prefix.clone(), ..whole.clone() });
    let names = args.key.iter().map(|key| AccessGrant { key: Some(key.clone()), ..whole.clone() });
    let grants: Vec<AccessGrant> = prefixes.chain(names).collect();
    let claims = AccessClaims {
        exp: SystemWorld.now_ms().div_ceil(1_000) + args.lasts.as_secs(),
        nbf: None,
        aud: args.audience.clone(),
        sub: args.subject.as_deref().map(Into::into),
        origins: args.origin.clone(),
        grants: if grants.is_empty() { vec![whole] } else { grants },
    };
    keys.sign(&claims).map_err(Failure::Usage)
}

fn explain(token: &str, given: &SettingsArgs<Token>, out: &mut impl Write) -> Result<()> {
    let invalid = |reason| anyhow!("the token is not valid: {reason}");
    let (keys, provider) = (keys(given)?, ProviderSettings::new(&crate::settings::load(given)?)?);
    let decoded = UnverifiedJwt::parse(token).map_err(invalid)?;
    let provider = provider.filter(|_| decoded.is_from_provider());
    let claims = match &provider {
        Some(settings) => {
            let mut verifier = crate::provider::verifier(settings)?;
            verifier.set_keys(crate::provider::fetch_keys(settings).map_err(anyhow::Error::msg)?);
            verifier.verify(&decoded).map_err(
                |(ProviderTokenError::Claims(reason) | ProviderTokenError::Signature(reason))| invalid(reason),
            )?
        }
        None => read_unverified(token).map_err(invalid)?.1,
    };
    let all_or = |list: &Option<Vec<String>>| list.as_ref().map_or("all".to_owned(), |list| list.join(", "));
    let mut line = |title: &str, text: &str| writeln!(out, "{title:<10} {}", printable(text));
    line("key", decoded.key_id().unwrap_or("not named"))?;
    for grant in &claims.grants {
        let may: Vec<String> = grant.may.iter().map(Right::to_string).collect();
        let names = grant.key.as_ref().map_or(format!("prefix: {:?}", grant.prefix), |key| format!("key: {key:?}"));
        let quota = claims.quota_of(grant).map_or(String::new(), |bytes| format!("; quota: {bytes} bytes"));
        line("may", &format!("{} ({names}; types: {}{quota})", may.join(", "), all_or(&grant.types)))?;
    }
    if let Some(subject) = &claims.sub {
        line("subject", &subject.to_string())?;
    }
    if !decoded.is_from_provider() {
        line("clusters", &all_or(&claims.aud))?;
    }
    line("origins", &all_or(&claims.origins))?;
    let signature = match keys {
        _ if provider.is_some() => "right",
        Some(keys) => keys.verify_decoded(&decoded).map(|_| "right").map_err(invalid)?,
        None if decoded.is_from_provider() => "not checked: --token-jwks is not set",
        None => "not checked: --token-keys is not set",
    };
    line("signature", signature)?;
    let now = SystemWorld.now_ms() / 1_000;
    claims.check_times(now).map_err(invalid)?;
    Ok(line("expires", &format!("in {} s", claims.exp - now))?)
}
