#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| diagnosis::fuzzing::facts(bytes));
