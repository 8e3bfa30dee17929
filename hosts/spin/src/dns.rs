//! DNS queries and responses for looking up the broker, framed for TCP (RFC 1035, section 4.2.2).
//! Spin disables WASI's name lookup, and allows UDP only with a further rule for the local port.

use std::net::IpAddr;

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};

/// The kind of address that a query requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DnsFamily {
    /// A records.
    Ipv4,
    /// AAAA records.
    Ipv6,
}

/// Encodes a recursive query for the addresses of `name`, which is taken as fully qualified.
///
/// # Errors
/// Fails if `name` is not a valid domain name.
pub fn query(id: u16, name: &str, family: DnsFamily) -> Result<Vec<u8>, String> {
    let invalid = |_| "it is not a valid domain name".to_owned();
    let record_type = match family {
        DnsFamily::Ipv4 => TYPE::A,
        DnsFamily::Ipv6 => TYPE::AAAA,
    };
    let mut packet = Packet::new_query(id);
    packet.set_flags(PacketFlag::RECURSION_DESIRED);
    packet.questions.push(Question::new(
        Name::new(name).map_err(invalid)?,
        record_type.into(),
        CLASS::IN.into(),
        false,
    ));
    let message = packet.build_bytes_vec().map_err(invalid)?;
    // A name has at most 255 bytes, so the length fits.
    Ok([&(message.len() as u16).to_be_bytes(), &message[..]].concat())
}

/// Decodes the response to the query `id` from the bytes received so far. Returns `None` until they
/// hold a whole message.
///
/// # Errors
/// Fails if the message is malformed or reports an error.
pub fn addresses(id: u16, received: &[u8]) -> Option<Result<Vec<IpAddr>, String>> {
    let (length, rest) = received.split_first_chunk()?;
    let message = rest.get(..usize::from(u16::from_be_bytes(*length)))?;
    let is_response = |packet: &Packet<'_>| packet.id() == id && packet.has_flags(PacketFlag::RESPONSE);
    let Some(packet) = Packet::parse(message).ok().filter(is_response) else {
        return Some(Err("the server did not send a valid DNS response".to_owned()));
    };
    // The server follows aliases (CNAME), so every address in the answer belongs to the name.
    let found = packet.answers.iter().filter_map(|record| match &record.rdata {
        RData::A(record) => Some(IpAddr::V4(record.address.into())),
        RData::AAAA(record) => Some(IpAddr::V6(record.address.into())),
        _ => None,
    });
    Some(match packet.rcode() {
        RCODE::NoError => Ok(found.collect()),
        RCODE::NameError => Err("no such name exists".to_owned()),
        code => Err(format!("the server responded with {code:?}")),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const QUESTION: &[u8] = b"\x02mq\x04test\0\0\x01\0\x01";

    /// A response with id 7: `mq.test` is an alias of `a.test`, which has the address 10.0.0.5.
    fn response(code: u8) -> Vec<u8> {
        let alias = b"\xc0\x0c\0\x05\0\x01\0\0\0\x1e\0\x04\x01a\xc0\x0f";
        let address = b"\xc0\x25\0\x01\0\x01\0\0\0\x1e\0\x04\x0a\0\0\x05";
        let message = [&[0, 7, 0x81, 0x80 | code, 0, 1, 0, 2, 0, 0, 0, 0], QUESTION, alias, address].concat();
        [&[0, message.len() as u8], &message[..]].concat()
    }

    #[test]
    fn query_is_recursive_and_has_its_length_in_front() {
        let expected = [&[0, 25, 0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0], QUESTION].concat();
        assert_eq!(query(7, "mq.test", DnsFamily::Ipv4), Ok(expected.clone()));
        assert_eq!(query(7, "mq.test.", DnsFamily::Ipv4), Ok(expected));
        assert!(query(7, &"x".repeat(64), DnsFamily::Ipv6).is_err());
    }

    #[test]
    fn response_is_decoded_once_it_is_whole() {
        let whole = response(0);
        assert!((0..whole.len()).all(|length| addresses(7, &whole[..length]).is_none()));
        assert_eq!(addresses(7, &whole), Some(Ok(vec![IpAddr::from([10, 0, 0, 5])])));
    }

    #[test]
    fn errors_and_responses_to_other_queries_are_rejected() {
        for (id, code, reason) in [(7, 3, "no such name"), (7, 5, "Refused"), (8, 0, "valid DNS response")] {
            let error = addresses(id, &response(code)).expect("whole").expect_err(reason);
            assert!(error.contains(reason), "{error}");
        }
    }

    proptest! {
        #[test]
        fn damaged_response_is_decoded_or_rejected(changes in prop::collection::vec((2..59_usize, any::<u8>()), 1..8)) {
            let mut bytes = response(0);
            changes.into_iter().for_each(|(at, byte)| bytes[at] = byte);
            prop_assert!(addresses(7, &bytes).is_some());
        }
    }
}
