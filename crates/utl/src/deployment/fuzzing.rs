//! The fuzz target for what the deployment commands read from users and hosts.

use super::{deploy, hosts, restore, switch};

/// Reads the bytes as the input of `init`, and as what a host says of its units, of their logs, of its cluster and of a restore or a switch.
pub fn init(bytes: &[u8]) {
    super::init::fuzzing::decode_arguments_and_files(bytes);
    deploy::problem::decode_problems(bytes);
    restore::decode_record(bytes);
    switch::decode_state_and_unit(bytes);
    let text = String::from_utf8_lossy(bytes);
    hosts::log_line::readable(&text);
    hosts::Process::parse(&text);
}
