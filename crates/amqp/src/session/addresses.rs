//! The addresses of a broker's nodes, and the choice of the one to connect to.

use super::BrokerAddress;
use crate::{DIFFERENT_VHOSTS, split_urls};

/// The parsed URLs in the setting `broker`. There is at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerAddresses {
    all: Vec<BrokerAddress>,
    current: usize,
}

impl BrokerAddresses {
    /// Parses a list of URLs with `read`. `random` selects the first address to use, so that
    /// replicas spread over the broker's nodes.
    ///
    /// # Errors
    /// Fails if `read` does, or if the URLs name different virtual hosts.
    pub fn read(list: &str, random: u64, read: fn(&str) -> Result<BrokerAddress, String>) -> Result<Self, String> {
        let all = split_urls(list).into_iter().map(read).collect::<Result<Vec<_>, _>>()?;
        if all.iter().any(|address| address.vhost != all[0].vhost) {
            return Err(DIFFERENT_VHOSTS.to_owned());
        }
        Ok(Self { current: usize::try_from(random % all.len() as u64).unwrap_or_default(), all })
    }

    /// Returns the address to connect to.
    pub fn current(&self) -> &BrokerAddress {
        &self.all[self.current]
    }

    /// Returns the number of addresses.
    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// Moves to the next address after a failure.
    pub fn advance(&mut self) {
        self.current = (self.current + 1) % self.all.len();
    }
}

impl From<BrokerAddress> for BrokerAddresses {
    fn from(address: BrokerAddress) -> Self {
        Self { all: vec![address], current: 0 }
    }
}
