//! Sockets and connections: listeners, TLS, connection limits, and connections to other members. This module
//! knows HTTP, but nothing of etcd.

pub(crate) mod access;
pub(crate) mod dial;
pub(crate) mod listener;
pub(crate) mod security;
pub(crate) mod serve;

pub(crate) use ::serve::{CertificateUri, CommonName, Encrypted};
pub(crate) use access::Access;
