//! Says why a handshake failed.
use std::{io, sync::Arc};

use rustls::{CertificateError, Error, InvalidMessage, OtherError};

/// Returns the rustls error for a certificate that fails one of this crate's own checks.
pub fn rejected(reason: String) -> Error {
    CertificateError::Other(OtherError(Arc::new(io::Error::other(reason)))).into()
}

/// Describes a failed handshake. If a certificate was rejected, the text begins with `rejection`.
pub fn describe(error: &io::Error, rejection: &str) -> String {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        // Use etcd's message for the most common mistake, which is a plaintext connection where TLS is expected.
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            "tls: first record does not look like a TLS handshake; the other side must use https".into()
        }
        // Print the reason directly, because rustls would print it in `Debug` format.
        Some(Error::InvalidCertificate(CertificateError::Other(OtherError(reason)))) => {
            format!("{rejection}: {reason}")
        }
        _ => error.to_string(),
    }
}
