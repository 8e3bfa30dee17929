//! Fuzzes the Spin guest's DNS messages. A result must not depend on bytes after the message.

#![no_main]

#[path = "../../../../hosts/spin/src/dns.rs"]
mod dns;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: (&str, &[u8])| {
    let (name, received) = input;
    for family in [dns::DnsFamily::Ipv4, dns::DnsFamily::Ipv6] {
        if let Ok(query) = dns::query(0, name, family) {
            assert!(matches!(dns::addresses(0, &query), Some(Err(_))), "a query is not a response");
        }
    }
    if let Some(found) = dns::addresses(0, received) {
        assert_eq!(dns::addresses(0, &[received, &[0xff]].concat()), Some(found));
    }
});
