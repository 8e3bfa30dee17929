//! The link to a bucket, whose requests become signed `fetch` commands unless the host has a client
//! for them.

use dayfly_bucket_log::{BucketLink, BucketLog, LogLimits, ObjectOutcome, ObjectRequest, S3Location};

use crate::clock::Clock;
use crate::credentials::{CredentialSource, Lookup, RoleCredentials};
use crate::output::{CommandQueue, NativeCommand, PendingOperation, s3_command};
use crate::settings::RuntimeSettings;
use crate::wit::Outcome;

pub struct BucketAccess {
    pub link: BucketLink,
    /// The bucket's URL, for messages.
    pub name: String,
    /// `None` on a native host.
    signer: Option<(S3Location, CredentialSource)>,
    role: RoleCredentials,
    /// The requests that wait for credentials.
    unsigned: Vec<(u64, ObjectRequest)>,
}

impl BucketAccess {
    pub fn new(settings: &RuntimeSettings, url: &str, seed: u64) -> Result<Self, String> {
        let signer = settings.native.is_none().then(|| settings.locate_bucket(url)).transpose()?;
        let identity = settings.native.as_ref().and_then(|clients| clients.identity);
        Ok(Self {
            link: BucketLink::new(BucketLog::new(LogLimits::default(), identity, seed)),
            name: signer.as_ref().map_or(url, |(location, _)| &location.name).to_owned(),
            signer,
            role: RoleCredentials::default(),
            unsigned: Vec::new(),
        })
    }

    pub fn send(&mut self, number: u64, request: ObjectRequest, commands: &mut CommandQueue, clock: &Clock) {
        if self.signer.is_none() {
            return commands.begin(PendingOperation::Bucket(number), |id| NativeCommand::Bucket(id, request));
        }
        self.unsigned.push((number, request));
        if self.unsigned.len() == 1 {
            self.sign(None, commands, clock);
        }
    }

    /// Looks up the AWS credentials, and then sends the requests that wait for them. `outcome` is
    /// that of the lookup's previous step.
    pub fn sign(&mut self, outcome: Option<Outcome>, commands: &mut CommandQueue, clock: &Clock) {
        let Some((location, credentials)) = &self.signer else { return };
        let found = match self.role.look_up(credentials, outcome, clock.wall_ms()) {
            Lookup::Needs(command) => return commands.begin(PendingOperation::BucketCredentials, command),
            Lookup::Done(found) => found,
        };
        for (number, request) in self.unsigned.drain(..) {
            match found.as_ref().map(|credentials| location.request(request, credentials, clock.wall_ms())) {
                Ok(signed) => commands.begin(PendingOperation::Bucket(number), |id| s3_command(id, signed)),
                Err(reason) => {
                    self.link.log.complete(number, ObjectOutcome::Failed(reason.clone()).into(), clock.now())
                }
            }
        }
    }
}
