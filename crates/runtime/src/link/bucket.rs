//! The link to a bucket, whose requests become signed `fetch` commands.

use dayfly_bucket_log::{BucketLink, BucketLog, LogLimits, ObjectOutcome, ObjectRequest, S3Location};

use crate::clock::Clock;
use crate::credentials::{CredentialSource, Lookup, RoleCredentials};
use crate::output::{CommandQueue, PendingOperation, s3_command};
use crate::settings::RuntimeSettings;
use crate::wit::Outcome;

pub struct BucketAccess {
    pub link: BucketLink,
    pub location: S3Location,
    credentials: CredentialSource,
    role: RoleCredentials,
    /// The requests that wait for credentials.
    unsigned: Vec<(u64, ObjectRequest)>,
}

impl BucketAccess {
    pub fn new(settings: &RuntimeSettings, url: &str, seed: u64) -> Result<Self, String> {
        let (location, credentials) = settings.locate_bucket(url)?;
        Ok(Self {
            link: BucketLink::new(BucketLog::new(LogLimits::default(), None, seed)),
            location,
            credentials,
            role: RoleCredentials::default(),
            unsigned: Vec::new(),
        })
    }

    pub fn send(&mut self, number: u64, request: ObjectRequest, commands: &mut CommandQueue, clock: &Clock) {
        self.unsigned.push((number, request));
        if self.unsigned.len() == 1 {
            self.sign(None, commands, clock);
        }
    }

    /// Looks up the AWS credentials, and then sends the requests that wait for them. `outcome` is
    /// that of the lookup's previous step.
    pub fn sign(&mut self, outcome: Option<Outcome>, commands: &mut CommandQueue, clock: &Clock) {
        let found = match self.role.look_up(&self.credentials, outcome, clock.wall_ms()) {
            Lookup::Needs(command) => return commands.begin(PendingOperation::BucketCredentials, command),
            Lookup::Done(found) => found,
        };
        for (number, request) in self.unsigned.drain(..) {
            match found.as_ref().map(|credentials| self.location.request(request, credentials, clock.wall_ms())) {
                Ok(signed) => commands.begin(PendingOperation::Bucket(number), |id| s3_command(id, signed)),
                Err(reason) => {
                    self.link.log.complete(number, ObjectOutcome::Failed(reason.clone()).into(), clock.now())
                }
            }
        }
    }
}
