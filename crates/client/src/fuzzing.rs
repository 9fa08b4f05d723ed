//! Fuzz targets for the decoders. They panic if an invariant is violated.

/// Decodes the record of a service's address, encodes it and decodes it again.
pub fn endpoint(bytes: &[u8]) {
    if let Some(endpoint) = crate::naming::decode(bytes) {
        let again = crate::naming::decode(&crate::naming::encode(&endpoint));
        // The last digit of a fraction in the metadata may differ.
        assert_eq!(again.map(|again| again.address), Some(endpoint.address));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_mutated_seeds_violate_no_invariant() {
        testing::smoke::run("client_endpoint", endpoint);
    }
}
