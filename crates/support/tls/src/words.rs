//! Error texts of failed handshakes as in Go, for tools and users that search for them.

use std::io;

use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::{
    AlertDescription, CertificateError, Error as Rustls, InvalidMessage, PeerMisbehaved,
};
use x509_parser::time::ASN1Time;

use crate::verify;

const OUT_OF_DATE: &str = "x509: certificate has expired or is not yet valid";

/// The error text for a failed handshake.
pub(crate) fn of(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Rustls>()) {
        Some(error) => of_rustls(error),
        None if error.kind() == io::ErrorKind::UnexpectedEof => "EOF".to_owned(),
        None => error.to_string(),
    }
}

/// The alert by which the other side ended a connection, in Go's words; `None` if the connection failed
/// otherwise.
#[must_use]
pub fn alert(error: &io::Error) -> Option<String> {
    match error.get_ref()?.downcast_ref::<Rustls>()? {
        error @ Rustls::AlertReceived(_) => Some(of_rustls(error)),
        _ => None,
    }
}

fn of_rustls(error: &Rustls) -> String {
    match error {
        Rustls::NoCertificatesPresented => "tls: client didn't provide a certificate".to_owned(),
        Rustls::InvalidMessage(
            InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
        ) => "tls: first record does not look like a TLS handshake".to_owned(),
        Rustls::AlertReceived(alert) => format!("remote error: tls: {}", of_alert(*alert)),
        Rustls::InvalidCertificate(CertificateError::Other(other)) => other.0.to_string(),
        Rustls::InvalidCertificate(CertificateError::Revoked | CertificateError::NotValidForName) => verify::reason(),
        Rustls::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName) => {
            "tls: the client sent a server name that is not supported, for example with a number as its last label"
                .to_owned()
        }
        Rustls::InvalidCertificate(error) => {
            format!("tls: failed to verify certificate: {}", of_certificate(error))
        }
        error => format!("tls: {error}"),
    }
}

fn of_certificate(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer => "x509: certificate signed by unknown authority".to_owned(),
        CertificateError::Expired | CertificateError::NotValidYet => OUT_OF_DATE.to_owned(),
        CertificateError::ExpiredContext { time, not_after } => out_of_date(*time, "after", *not_after),
        CertificateError::NotValidYetContext { time, not_before } => {
            out_of_date(*time, "before", *not_before)
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "x509: certificate specifies an incompatible key usage".to_owned()
        }
        error => format!("x509: {error}"),
    }
}

fn out_of_date(now: UnixTime, side: &str, bound: UnixTime) -> String {
    let [now, bound] = [now, bound].map(|time| date(time.as_secs().cast_signed()));
    format!("{OUT_OF_DATE}: current time {now} is {side} {bound}")
}

/// Formats seconds since 1970 as in RFC 3339.
#[must_use]
pub fn date(seconds: i64) -> String {
    let Ok(time) = ASN1Time::from_timestamp(seconds) else { return format!("{seconds} s since 1970") };
    let time = time.to_datetime();
    format!("{}T{:02}:{:02}:{:02}Z", time.date(), time.hour(), time.minute(), time.second())
}

fn of_alert(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::CloseNotify => "close notify",
        AlertDescription::UnexpectedMessage => "unexpected message",
        AlertDescription::BadRecordMac => "bad record MAC",
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::UnsupportedCertificate => "unsupported certificate",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateUnknown => "unknown certificate",
        AlertDescription::IllegalParameter => "illegal parameter",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::AccessDenied => "access denied",
        AlertDescription::DecodeError => "error decoding message",
        AlertDescription::DecryptError => "error decrypting message",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::InsufficientSecurity => "insufficient security level",
        AlertDescription::InternalError => "internal error",
        AlertDescription::UserCanceled => "user canceled",
        AlertDescription::UnrecognisedName => "unrecognized name",
        AlertDescription::CertificateRequired => "certificate required",
        AlertDescription::NoApplicationProtocol => "no application protocol",
        alert => return format!("{alert:?}"),
    }
    .to_owned()
}
