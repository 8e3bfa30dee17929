//! TLS for the broker connection. Spin offers no TLS for raw sockets, so rustls runs in the guest.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use dayfly_runtime::wasi::{random, wall_ms};
use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::time_provider::TimeProvider;
use rustls::unbuffered::{ConnectionState, UnbufferedStatus};
use rustls::{CertificateError, ClientConfig, RootCertStore};

/// Maximum plaintext size of a TLS record (RFC 8446, section 5.1). `RECORD_BYTES` adds room for the
/// overhead that rustls writes.
const PLAIN_BYTES: usize = 16 << 10;
const RECORD_BYTES: usize = PLAIN_BYTES + 2_048;

/// The custom backend of `getrandom`, from which the TLS provider takes its randomness.
#[unsafe(no_mangle)]
unsafe extern "Rust" fn __getrandom_v03_custom(destination: *mut u8, length: usize) -> Result<(), getrandom::Error> {
    let bytes = std::iter::repeat_with(random).flat_map(u64::to_le_bytes);
    for (offset, byte) in bytes.take(length).enumerate() {
        // SAFETY: `getrandom` passes a buffer of `length` bytes, which may be uninitialised.
        unsafe { destination.add(offset).write(byte) };
    }
    Ok(())
}

#[derive(Debug)]
struct WasiClock;

impl TimeProvider for WasiClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_millis(wall_ms())))
    }
}

/// The client side of a TLS connection. It does no I/O itself.
pub struct Tls {
    connection: UnbufferedClientConnection,
    /// Received bytes that do not form a complete record yet.
    incoming: Vec<u8>,
    /// Plaintext that is queued until the handshake completes.
    waiting: Vec<u8>,
    /// Encrypted bytes to write to the socket.
    pub outgoing: Vec<u8>,
}

impl Tls {
    /// Creates a client for `host` that trusts the public root CAs and any PEM certificates in
    /// `authorities`.
    pub fn new(host: &str, authorities: Option<&str>) -> Result<Self, String> {
        let mut roots = RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() };
        if let Some(pem) = authorities {
            let certificates = CertificateDer::pem_slice_iter(pem.trim_start_matches('\u{feff}').as_bytes());
            if roots.add_parsable_certificates(certificates.map_while(Result::ok)).0 == 0 {
                return Err("the variable broker_ca contains no PEM certificate".to_owned());
            }
        }
        let config = ClientConfig::builder_with_details(Arc::new(rustls_rustcrypto::provider()), Arc::new(WasiClock));
        let config = config.with_safe_default_protocol_versions().map_err(failed)?;
        let config = config.with_root_certificates(roots).with_no_client_auth();
        let name = ServerName::try_from(host.to_owned()).map_err(failed)?;
        let connection = UnbufferedClientConnection::new(Arc::new(config), name).map_err(failed)?;
        Ok(Self { connection, incoming: Vec::new(), waiting: Vec::new(), outgoing: Vec::new() })
    }

    /// Processes bytes `received` from the socket and encrypts `to_send` into `outgoing`. Returns
    /// the decrypted plaintext.
    pub fn exchange(&mut self, received: &[u8], to_send: &[u8]) -> Result<Vec<u8>, String> {
        self.incoming.extend_from_slice(received);
        self.waiting.extend_from_slice(to_send);
        let (mut plain, mut record, mut is_done) = (Vec::new(), [0; RECORD_BYTES], false);
        while !is_done {
            let UnbufferedStatus { mut discard, state } = self.connection.process_tls_records(&mut self.incoming);
            match state.map_err(rejected)? {
                ConnectionState::ReadTraffic(mut traffic) => {
                    while let Some(record) = traffic.next_record().transpose().map_err(failed)? {
                        discard += record.discard;
                        plain.extend_from_slice(record.payload);
                    }
                }
                ConnectionState::EncodeTlsData(mut data) => {
                    let length = data.encode(&mut record).map_err(failed)?;
                    self.outgoing.extend_from_slice(&record[..length]);
                }
                ConnectionState::TransmitTlsData(data) => data.done(),
                ConnectionState::WriteTraffic(mut traffic) => {
                    for chunk in std::mem::take(&mut self.waiting).chunks(PLAIN_BYTES) {
                        let length = traffic.encrypt(chunk, &mut record).map_err(failed)?;
                        self.outgoing.extend_from_slice(&record[..length]);
                    }
                    is_done = true;
                }
                // More data from the server is needed, or the server has closed the connection,
                // which the next socket read reports.
                _ => is_done = true,
            }
            self.incoming.drain(..discard);
        }
        Ok(plain)
    }
}

/// Describes an error in the data that the broker sent.
fn rejected(error: rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext { presented, .. }) => format!(
            "the broker's certificate is not valid for the host in the variable broker; it is valid for {}",
            presented.join(", ")
        ),
        other => failed(other),
    }
}

fn failed(error: impl Display) -> String {
    format!(
        "TLS with the broker failed: {error}; if it uses a private certificate authority, put that authority's \
         certificate in the variable broker_ca"
    )
}
